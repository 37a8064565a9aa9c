//! Turns commits into entries, and measures how long shards were not served.
//!
//! An entry is stored in the same write as the changes that it describes. [`Recorder::prepare`] builds it before the
//! write, and [`Recorder::commit`] takes it in once the write has succeeded. A shard's *loss* of its owner is
//! remembered until the shard has a new one, so that one transfer can name both owners.

use super::awaited::Awaited;
use super::{Entry, KEPT, LastWord, MAX_RUNS, MAX_TRANSFERS, Motive, Remark, Run, Transfer};
use crate::command::{Cause, Changes, Move};
use crate::ids::{ExecutorId, ExecutorName, Revision, ShardEpoch, ShardId};
use crate::leader::millis;
use crate::state::ClusterState;
use crate::time::Tick;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The most earlier entries that one write updates, and the most that it deletes.
const CATCH_UP: usize = 4;

/// The cause that is recorded when an owner did not serve its shards because its lease had lapsed by its own clock.
const LAPSED: &str = "its owner had no answer from a manager";
/// The cause when an owner was asked to stop.
pub(super) const STOPPED: &str = "stopped";
/// The causes after a failure.
pub(super) const LEASE_LAPSED: &str = "lease lapsed";
pub(super) const RESTARTED: &str = "restarted";
pub(super) const UNFIT: &str = "unfit";

/// What a write changes of the stored history. No revision appears twice.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryWrite {
    /// Entries to add or to replace.
    pub put: Vec<Arc<Entry>>,
    /// Entries to delete.
    pub delete: Vec<Revision>,
}

/// How a shard lost its owner.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    from: ExecutorName,
    cause: String,
    asked_by: Option<String>,
    /// When the shard was last served, if that is known.
    since: Option<Tick>,
}

/// What is known of one shard that loses its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Known<'a> {
    refused: bool,
    motive: Option<&'a Motive>,
    /// If this owner never served the shard: when the owner before it last did.
    unserved_since: Option<Tick>,
}

/// The history's part of a write whose outcome is not known yet.
#[derive(Debug, Default)]
pub struct Prepared {
    /// What to store.
    pub write: HistoryWrite,
    /// The changes to `History::losses`. `None` means that the shard has an owner again.
    losses: BTreeMap<ShardId, Option<Arc<Loss>>>,
    awaited: Vec<(ExecutorId, Awaited)>,
    removed: BTreeSet<ExecutorId>,
    /// The shards that leave an owner before it has served them.
    abandoned: BTreeMap<ExecutorId, BTreeSet<ShardId>>,
    now: Tick,
}

/// Shards with their epochs, grouped by how they lost the last owner and by their new owner. A group becomes a
/// transfer.
type Groups = BTreeMap<(Option<Arc<Loss>>, Option<ExecutorId>), Vec<(ShardId, ShardEpoch)>>;

/// The history at one moment. A copy shares all of it.
#[derive(Debug, Clone, Default)]
pub struct History {
    entries: OrdMap<Revision, Arc<Entry>>,
    /// The shards that are not served now.
    losses: OrdMap<ShardId, Arc<Loss>>,
    version: u64,
}

/// Writes the history of one leadership.
#[derive(Debug, Default)]
pub struct Recorder {
    history: History,
    /// Entries that changed after they were stored.
    unsaved: BTreeSet<Revision>,
    awaited: BTreeMap<ExecutorId, Vec<Awaited>>,
    last_words: BTreeMap<ExecutorId, LastWord>,
    requesters: BTreeMap<ExecutorId, Option<String>>,
    remarks: Vec<Remark>,
}

impl History {
    /// All entries, oldest first.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Arc<Entry>> {
        self.entries.values()
    }

    /// Rises whenever an entry changes.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Since when `shard` has not been served. `None` if it has an owner, or if this leader does not know when the gap
    /// began.
    #[must_use]
    pub fn not_served_since(&self, shard: ShardId) -> Option<Tick> {
        self.losses.get(&shard)?.since
    }
}

impl Recorder {
    /// What is recorded so far.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }

    /// Takes in stored entries.
    pub fn restore(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            self.history.entries.entry(entry.revision).or_insert_with(|| Arc::new(entry));
        }
        self.history.version += 1;
    }

    /// Notes what the leader knows of executors that the next write takes shards from.
    pub fn hear(&mut self, words: BTreeMap<ExecutorId, LastWord>) {
        self.last_words.extend(words);
    }

    /// Sets the remarks that the next write adds to the history: operators' requests, and lapses of leases.
    pub fn set_remarks(&mut self, remarks: Vec<Remark>) {
        self.remarks = remarks;
    }

    /// Notes who asked to drain a registered executor.
    pub fn drain_asked(&mut self, executor: ExecutorId, by: Option<String>) {
        self.requesters.insert(executor, by);
    }

    /// What to store with `changes`, which apply to the state `before`. The recorder changes only in [`Self::commit`].
    #[must_use]
    pub fn prepare(&self, now: Tick, at_ms: i64, before: &ClusterState, changes: &Changes) -> Prepared {
        let mut prepared = Prepared { removed: changes.removed.clone(), now, ..Prepared::default() };
        let revision = before.revision.next();
        let name = |id| changes.executors.get(&id).or_else(|| before.executor(id)).map(|row| row.name.clone());
        let mut groups = self.group(now, before, changes, &mut prepared).into_iter();

        let mut transfers = Vec::new();
        let mut room = MAX_RUNS;
        for ((loss, to), shards) in groups.by_ref().take(MAX_TRANSFERS) {
            let since = loss.as_ref().and_then(|loss| loss.since);
            if let Some(since) = since
                && let Some(to) = to
            {
                prepared.awaited.push((to, Awaited::new(revision, transfers.len(), since, shards.clone())));
            }
            transfers.push(Transfer {
                from: loss.as_ref().map(|loss| loss.from.clone()),
                to: to.and_then(name),
                asked_by: loss.as_ref().and_then(|loss| loss.asked_by.clone()),
                since_ms: since.map(|since| at_ms.saturating_sub_unsigned(millis(now.since(since)))),
                ..transfer(&shards, loss.as_ref().map_or("had no owner", |loss| &loss.cause), &mut room)
            });
        }

        let mut rest: Vec<_> = groups.flat_map(|(_, shards)| shards).collect();
        if !rest.is_empty() {
            rest.sort_unstable();
            transfers.push(transfer(&rest, "further moves, with too many owners to list", &mut room));
        }

        let remarks = self.remarks.iter().take(MAX_TRANSFERS);
        transfers.extend(remarks.map(|remark| remarked(remark, now, at_ms, before, &mut room)));

        let gone = changes.removed.iter().filter_map(|id| before.executor(*id)).filter(|row| !row.superseded);
        let left: Vec<_> = gone.map(|row| row.name.clone()).take(MAX_TRANSFERS).collect();
        let HistoryWrite { put, delete } = &mut prepared.write;
        if transfers.len() + left.len() > 0 {
            put.push(Arc::new(Entry { revision, at_ms, transfers, left }));
        }

        // Delete the oldest entries beyond `KEPT`, and store the entries again that have changed since they were
        // written. One write does only a few of each.
        let surplus = (self.history.entries.len() + put.len()).saturating_sub(KEPT);
        delete.extend(self.history.entries.keys().take(surplus.min(CATCH_UP)));
        let unsaved = self.unsaved.iter().filter(|revision| !delete.contains(revision));
        put.extend(unsaved.filter_map(|revision| self.history.entries.get(revision)).take(CATCH_UP).cloned());
        prepared
    }

    /// Groups the shards whose executor or epoch changes, and notes in `prepared` which are left without an owner.
    fn group(&self, now: Tick, before: &ClusterState, changes: &Changes, prepared: &mut Prepared) -> Groups {
        // Find the new losses. Shards that are lost in the same way share one `Loss`.
        let mut shared = BTreeMap::new();
        let mut new = BTreeMap::new();
        for step in changes.moves.iter().filter(|step| !self.history.losses.contains_key(&step.shard)) {
            let Some(id) = step.from.state.executor() else { continue };
            let word = self.last_words.get(&id);
            let unserved_since =
                self.awaited.get(&id).and_then(|all| Some(all.iter().find(|it| it.awaits(step.shard))?.since));
            if unserved_since.is_some() {
                prepared.abandoned.entry(id).or_default().insert(step.shard);
            }

            let known = Known {
                refused: word.is_some_and(|word| word.refused.contains(&step.shard)),
                motive: word.and_then(|word| word.motives.get(&step.shard)),
                unserved_since,
            };
            let key = (id, step.cause, known, step.from.state.owner().is_some());
            if let Some(loss) = shared.entry(key).or_insert_with(|| self.loss(now, before, step, known)) {
                new.entry(step.shard).or_insert_with(|| Arc::clone(loss));
            }
        }

        let mut groups = Groups::new();
        for (shard, row) in &changes.shards {
            let loss = self.history.losses.get(shard).or_else(|| new.get(shard)).cloned();
            let owner = row.state.owner();
            if loss.is_some() {
                let open_loss = if owner.is_none() { loss.clone() } else { None };
                prepared.losses.insert(*shard, open_loss);
            }
            // A release that has only begun is recorded when it ends.
            if owner.is_some() || before.shard(*shard).and_then(|old| old.state.executor()) != row.state.executor() {
                groups.entry((loss, owner)).or_default().push((*shard, row.epoch));
            }
        }
        groups
    }

    /// Why and since when the shard of `step` is not served by its last owner.
    fn loss(&self, now: Tick, before: &ClusterState, step: &Move, known: Known<'_>) -> Option<Arc<Loss>> {
        let id = step.from.state.executor()?;
        let row = before.executor(id)?;
        let word = self.last_words.get(&id);
        let heard_at = word.and_then(|word| word.heard_at);
        let lapsed_at = word.and_then(|word| word.lapsed_at);
        let stopping = word.and_then(|word| word.stopping);
        let Motive { cause: planned, mut asked_by, cold } = known.motive.cloned().unwrap_or_default();

        let (cause, since) = match step.cause {
            Cause::Reaped => (LEASE_LAPSED.to_owned(), heard_at),
            Cause::Replaced => (RESTARTED.to_owned(), heard_at),
            Cause::Deregistered if stopping == Some(false) => (RESTARTED.to_owned(), heard_at),
            Cause::Deregistered => (STOPPED.to_owned(), Some(now)),
            Cause::EpochFloor if lapsed_at.is_some() => (LAPSED.to_owned(), None),
            Cause::EpochFloor => ("its owner needed a higher epoch".to_owned(), None),
            Cause::Assign | Cause::Rebalance | Cause::Released => {
                let cause = match (word.and_then(|word| word.unfit.as_ref()), planned) {
                    (Some(why), _) => format!("{UNFIT}: {why}"),
                    _ if row.superseded => "superseded".to_owned(),
                    (_, Some(cause)) => cause.to_owned(),
                    _ if row.draining => {
                        asked_by = self.requesters.get(&id).cloned().flatten();
                        "drained".to_owned()
                    }
                    _ if stopping == Some(true) => STOPPED.to_owned(),
                    _ if known.refused => "refused".to_owned(),
                    _ => "rebalanced".to_owned(),
                };
                let since = word.and_then(|word| word.failed_at).unwrap_or(now);
                (if cold { format!("{cause}, cold: preparing took too long") } else { cause }, Some(since))
            }
        };

        let since = match step.from.state.owner() {
            Some(_) => known.unserved_since.or(lapsed_at).or(since),
            // An earlier leader began this release, at an unknown time.
            None => None,
        };
        Some(Arc::new(Loss { from: row.name.clone(), cause, asked_by, since }))
    }

    /// Takes in what was prepared, once its write is stored.
    pub fn commit(&mut self, prepared: Prepared) {
        let Prepared { write, losses, awaited, removed, abandoned, now } = prepared;

        for entry in write.put {
            self.history.version += 1;
            // An entry that has changed again during the write stays unsaved.
            let current = self.history.entries.entry(entry.revision).or_insert_with(|| Arc::clone(&entry));
            if *current == entry {
                self.unsaved.remove(&entry.revision);
            }
        }
        for revision in &write.delete {
            self.history.entries.remove(revision);
            self.unsaved.remove(revision);
        }

        for (shard, loss) in losses {
            match loss {
                Some(loss) => self.history.losses.insert(shard, loss),
                None => self.history.losses.remove(&shard),
            };
        }

        for (owner, shards) in abandoned {
            self.end_waits(now, owner, Revision::MAX, |shard| shards.contains(&shard));
        }
        for (owner, awaited) in awaited {
            self.awaited.entry(owner).or_default().push(awaited);
        }

        for id in &removed {
            self.awaited.remove(id);
            self.last_words.remove(id);
            self.requesters.remove(id);
        }
    }

    /// Records that `owner` serves all that it was granted up to the revision `applied`, except the shards in
    /// `loading`, which must be ascending. Returns the gaps that this ends, each with the former owner and its length.
    pub fn served(
        &mut self,
        now: Tick,
        owner: ExecutorId,
        applied: Revision,
        loading: &[ShardId],
    ) -> Vec<(ExecutorName, Duration)> {
        self.end_waits(now, owner, applied, |shard| loading.binary_search(&shard).is_err())
    }

    fn end_waits(
        &mut self,
        now: Tick,
        owner: ExecutorId,
        applied: Revision,
        ended: impl Fn(ShardId) -> bool,
    ) -> Vec<(ExecutorName, Duration)> {
        let Some(awaited) = self.awaited.get_mut(&owner) else { return Vec::new() };
        let mut gaps = Vec::new();
        awaited.retain_mut(|wait| {
            if wait.revision > applied || !wait.concerns(&ended) {
                return true;
            }
            let Some(entry) = self.history.entries.get_mut(&wait.revision).map(Arc::make_mut) else { return false };

            let transfer = wait.end(now, entry, &ended);
            if let Some(from) = &transfer.from {
                gaps.push((from.clone(), now.since(wait.since)));
            }
            self.unsaved.insert(wait.revision);
            self.history.version += 1;
            !wait.is_over()
        });
        gaps
    }
}

/// The transfer that represents `remark` in the history. `now` and `at_ms` are the same instant.
fn remarked(remark: &Remark, now: Tick, at_ms: i64, state: &ClusterState, room: &mut usize) -> Transfer {
    match remark {
        Remark::Request(request) => request.remark(state),
        Remark::Lapse(lapse) => {
            let name = state.executor(lapse.executor).map(|row| row.name.clone());
            let shards: Vec<_> = lapse.shards.iter().filter_map(|it| Some((*it, state.shard(*it)?.epoch))).collect();
            Transfer {
                from: name.clone(),
                to: name,
                since_ms: Some(at_ms.saturating_sub_unsigned(millis(now.since(lapse.since)))),
                not_served_ms: Some(millis(lapse.until.since(lapse.since))),
                ..transfer(&shards, LAPSED, room)
            }
        }
    }
}

/// The ascending `shards` as runs.
pub(super) fn runs(shards: &[(ShardId, ShardEpoch)]) -> impl Iterator<Item = Run> {
    let runs = shards.chunk_by(|(one, epoch), (next, next_epoch)| one.0 + 1 == next.0 && epoch == next_epoch);
    runs.map(|run| {
        let (first, epoch) = run[0];
        let (last, _) = run[run.len() - 1];
        Run(first.0, last.0, epoch.get())
    })
}

/// A transfer of the ascending `shards`. It lists at most `room` runs, and subtracts those from `room`.
fn transfer(shards: &[(ShardId, ShardEpoch)], cause: &str, room: &mut usize) -> Transfer {
    let runs: Vec<_> = runs(shards).take(*room).collect();
    *room -= runs.len();
    let count = u32::try_from(shards.len()).expect("at most 65,536 shards");
    Transfer { count, shards: runs, cause: cause.to_owned(), ..Transfer::default() }
}
