//! Turns commits into entries, and measures how long shards were not served.

use super::{Entry, KEPT, MAX_RUNS, MAX_TRANSFERS, Run, Transfer};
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

/// What a write changes of the stored history. No revision appears twice.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryWrite {
    /// Entries to add or to replace.
    pub put: Vec<Arc<Entry>>,
    /// Entries to delete.
    pub delete: Vec<Revision>,
}

/// What only the leader knows of an executor that is about to lose shards.
#[derive(Debug, Clone, Default)]
pub struct LastWord {
    /// When it was last heard.
    pub heard_at: Option<Tick>,
    /// Why it is unfit, if it is.
    pub unfit: Option<String>,
    /// The shards that it has refused.
    pub refused: BTreeSet<ShardId>,
}

/// How a shard lost its owner.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    from: ExecutorName,
    cause: String,
    asked_by: Option<String>,
    since: Option<Tick>,
}

/// A transfer that its new owner has not acknowledged.
#[derive(Debug)]
struct Awaited {
    revision: Revision,
    transfer: usize,
    since: Tick,
}

/// The history's part of a write whose outcome is not known yet.
#[derive(Debug, Default)]
pub struct Prepared {
    /// What to store.
    pub write: HistoryWrite,
    /// `None`: the shard has an owner again.
    losses: BTreeMap<ShardId, Option<Arc<Loss>>>,
    awaited: Vec<(ExecutorId, Awaited)>,
    removed: BTreeSet<ExecutorId>,
}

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

    /// Since when `shard` has not been served, if that is so and this leader saw it begin.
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

    /// Notes who asked to drain a registered executor.
    pub fn drain_asked(&mut self, executor: ExecutorId, by: Option<String>) {
        self.requesters.insert(executor, by);
    }

    /// What to store with `changes`, which follow `before`. Nothing changes here until [`Self::commit`].
    #[must_use]
    pub fn prepare(&self, now: Tick, at_ms: i64, before: &ClusterState, changes: &Changes) -> Prepared {
        let mut prepared = Prepared { removed: changes.removed.clone(), ..Prepared::default() };
        let revision = before.revision.next();
        let name = |id| changes.executors.get(&id).or_else(|| before.executor(id)).map(|row| row.name.clone());
        let mut groups = self.group(now, before, changes, &mut prepared).into_iter();
        let (mut transfers, mut room) = (Vec::new(), MAX_RUNS);
        for ((loss, to), shards) in groups.by_ref().take(MAX_TRANSFERS) {
            let since = loss.as_ref().and_then(|loss| loss.since);
            prepared.awaited.extend(to.zip(since.map(|since| Awaited { revision, transfer: transfers.len(), since })));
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
        let gone = changes.removed.iter().filter_map(|id| before.executor(*id)).filter(|row| !row.superseded);
        let left: Vec<_> = gone.map(|row| row.name.clone()).take(MAX_TRANSFERS).collect();
        let HistoryWrite { put, delete } = &mut prepared.write;
        if transfers.len() + left.len() > 0 {
            put.push(Arc::new(Entry { revision, at_ms, transfers, left }));
        }
        delete.extend(
            self.history
                .entries
                .keys()
                .take((self.history.entries.len() + put.len()).saturating_sub(KEPT).min(CATCH_UP)),
        );
        let unsaved = self.unsaved.iter().filter(|revision| !delete.contains(revision));
        put.extend(unsaved.filter_map(|revision| self.history.entries.get(revision)).take(CATCH_UP).cloned());
        prepared
    }

    /// Groups the shards whose holder or epoch changes, and notes in `prepared` which are left without an owner.
    fn group(&self, now: Tick, before: &ClusterState, changes: &Changes, prepared: &mut Prepared) -> Groups {
        let (mut shared, mut new) = (BTreeMap::new(), BTreeMap::new());
        for step in changes.moves.iter().filter(|step| !self.history.losses.contains_key(&step.shard)) {
            let Some(id) = step.from.state.executor() else { continue };
            let refused = self.last_words.get(&id).is_some_and(|word| word.refused.contains(&step.shard));
            let key = (id, step.cause, refused, step.from.state.owner().is_some());
            if let Some(loss) = shared.entry(key).or_insert_with(|| self.loss(now, before, step, refused)) {
                new.entry(step.shard).or_insert_with(|| Arc::clone(loss));
            }
        }
        let mut groups = Groups::new();
        for (shard, row) in &changes.shards {
            let (loss, owner) = (self.history.losses.get(shard).or_else(|| new.get(shard)).cloned(), row.state.owner());
            if loss.is_some() {
                prepared.losses.insert(*shard, loss.clone().filter(|_| owner.is_none()));
            }
            // A release that has only begun is recorded when it ends.
            if owner.is_some() || before.shard(*shard).and_then(|old| old.state.executor()) != row.state.executor() {
                groups.entry((loss, owner)).or_default().push((*shard, row.epoch));
            }
        }
        groups
    }

    fn loss(&self, now: Tick, before: &ClusterState, step: &Move, refused: bool) -> Option<Arc<Loss>> {
        let id = step.from.state.executor()?;
        let (row, word) = (before.executor(id)?, self.last_words.get(&id));
        let (heard_at, mut asked_by) = (word.and_then(|word| word.heard_at), None);
        let (cause, since) = match step.cause {
            Cause::Reaped => ("lease lapsed".to_owned(), heard_at),
            Cause::Replaced => ("restarted".to_owned(), heard_at),
            Cause::Deregistered => ("stopped".to_owned(), Some(now)),
            Cause::EpochFloor => ("its owner needed a higher epoch".to_owned(), None),
            Cause::Assign | Cause::Rebalance | Cause::Released => {
                let cause = match word.and_then(|word| word.unfit.as_ref()) {
                    Some(why) => format!("unfit: {why}"),
                    None if row.superseded => "superseded".to_owned(),
                    None if row.draining => {
                        asked_by = self.requesters.get(&id).cloned().flatten();
                        "drained".to_owned()
                    }
                    None if refused => "refused".to_owned(),
                    None => "rebalanced".to_owned(),
                };
                (cause, Some(now))
            }
        };
        // The start of a release that an earlier leader began is unknown.
        let since = step.from.state.owner().and(since);
        Some(Arc::new(Loss { from: row.name.clone(), cause, asked_by, since }))
    }

    /// The write is stored.
    pub fn commit(&mut self, Prepared { write, losses, awaited, removed }: Prepared) {
        for entry in write.put {
            self.history.version += 1;
            // It may have changed again during the write.
            if *self.history.entries.entry(entry.revision).or_insert_with(|| Arc::clone(&entry)) == entry {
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
        for (owner, awaited) in awaited {
            self.awaited.entry(owner).or_default().push(awaited);
        }
        for id in &removed {
            self.awaited.remove(id);
            self.last_words.remove(id);
            self.requesters.remove(id);
        }
    }

    /// `owner` has acknowledged its set of revision `applied`. Returns whose shards are served again, and after how long.
    pub fn acknowledge(&mut self, now: Tick, owner: ExecutorId, applied: Revision) -> Vec<(ExecutorName, Duration)> {
        let Some(awaited) = self.awaited.get_mut(&owner) else { return Vec::new() };
        let mut gaps = Vec::new();
        for Awaited { revision, transfer, since } in awaited.extract_if(.., |it| it.revision <= applied) {
            let entry = self.history.entries.get_mut(&revision).map(Arc::make_mut);
            let Some(transfer) = entry.and_then(|entry| entry.transfers.get_mut(transfer)) else { continue };
            transfer.not_served_ms = Some(millis(now.since(since)));
            gaps.extend(transfer.from.clone().map(|from| (from, now.since(since))));
            self.unsaved.insert(revision);
            self.history.version += 1;
        }
        gaps
    }
}

/// Lists at most `room` runs of the ascending `shards`, and takes them off `room`.
fn transfer(shards: &[(ShardId, ShardEpoch)], cause: &str, room: &mut usize) -> Transfer {
    let runs = shards.chunk_by(|(one, epoch), (next, next_epoch)| one.0 + 1 == next.0 && epoch == next_epoch);
    let runs: Vec<_> = runs.take(*room).map(|run| Run(run[0].0.0, run[run.len() - 1].0.0, run[0].1.get())).collect();
    *room -= runs.len();
    let count = u32::try_from(shards.len()).expect("at most 65,536 shards");
    Transfer { count, shards: runs, cause: cause.to_owned(), ..Transfer::default() }
}
