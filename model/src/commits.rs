//! Group commit: which commands a write carries, and what their senders are told once its outcome is known.
//!
//! A *batch* is the commands of one sender. While one write is in flight, batches queue up. The next write starts
//! without delay and carries all of them, in their order of arrival.
//!
//! No batch is answered before the outcome of its write is known. If the store's answer leaves that open, the outcome
//! is looked up first. If the lookup fails, or another process turns out to own the store, the leadership is *lost*:
//! this batch and all later ones fail.

use crate::command::{Changes, Command, Draft, Outcome};
use crate::error::Refusal;
use crate::ids::Revision;
use crate::leader::{BatchId, CommitFailure, Committed};
use crate::oplog_store::OplogStoreRef;
use crate::records::RecordChanges;
use crate::state::ClusterState;
use std::sync::Arc;

/// The store's answer to a write.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Said {
    /// It is stored.
    Stored,
    /// Nothing is stored; the same may succeed later.
    NotStored(String),
    /// Nothing is stored: this process does not own the store, or cannot use it.
    NotOurs(String),
    /// It may or may not be stored.
    Unknown(String),
}

/// How a write ended, once that is known.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum WriteEnd {
    /// It is stored.
    Applied,
    /// Nothing is stored.
    Refused(String),
    /// This process can make no more writes, and may not know whether this one is stored.
    Lost(String),
}

impl Said {
    /// How the write ended.
    ///
    /// # Errors
    /// The store's message, if the outcome is unknown. Look the write up then, and pass the result to [`looked_up`].
    pub fn end(self) -> Result<WriteEnd, String> {
        match self {
            Self::Stored => Ok(WriteEnd::Applied),
            Self::NotStored(why) => Ok(WriteEnd::Refused(why)),
            Self::NotOurs(why) => Ok(WriteEnd::Lost(why)),
            Self::Unknown(why) => Err(why),
        }
    }
}

/// How a write ended whose outcome had to be looked up.
///
/// `unknown` is the store's message about the write. `found` says whether the write is stored, or why the lookup
/// failed.
#[must_use]
pub fn looked_up(unknown: &str, found: Result<bool, String>) -> WriteEnd {
    match found {
        Ok(true) => WriteEnd::Applied,
        Ok(false) => WriteEnd::Refused(format!("{unknown}; looked up since: nothing was written")),
        Err(why) => WriteEnd::Lost(format!("the outcome of a write could not be learnt: {why}")),
    }
}

/// One write, as a store is asked for it: all or nothing, and only if the store is at `expected`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Due {
    /// The revision that it builds on.
    pub expected: Revision,
    /// The revision that it makes.
    pub next: Revision,
    /// What it changes.
    pub changes: Arc<Changes>,
    /// The oplog store to remember, if the write changes it.
    pub oplog_store: Option<OplogStoreRef>,
    /// The records that it changes.
    pub records: RecordChanges,
    /// What the write adds to the history, besides the moves of shards.
    pub remarks: Vec<crate::history::Remark>,
}

/// The answer to a batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Ended<W> {
    /// Who waits for the answer.
    pub to: W,
    /// Which batch.
    pub batch: BatchId,
    /// The committed state, or why the batch failed.
    pub result: Result<Committed, CommitFailure>,
}

/// The result of [`Commits::begin`].
#[derive(Debug)]
pub enum Begun<W> {
    /// Nothing waits, or a write is in flight.
    Nothing,
    /// The waiting batches change nothing, so they need no write. These are their answers.
    Unchanged(Vec<Ended<W>>),
    /// Write this, then call [`Commits::end`].
    Write(Due),
}

#[derive(Debug, Clone, Hash)]
struct Batch<W> {
    id: BatchId,
    commands: Vec<Command>,
    to: W,
}

/// A batch in a write, with the result of each of its commands.
#[derive(Debug, Clone, Hash)]
struct Applied<W> {
    id: BatchId,
    results: Vec<Result<Outcome, Refusal>>,
    to: W,
}

/// A write whose outcome is not known yet.
#[derive(Debug, Clone, Hash)]
struct Flight<W> {
    batches: Vec<Applied<W>>,
    state: Arc<ClusterState>,
    changes: Arc<Changes>,
}

/// The writes of one leadership. A `W` identifies the sender that waits for a batch's answer.
#[derive(Debug, Clone, Hash)]
pub struct Commits<W> {
    committed: Arc<ClusterState>,
    waiting: Vec<Batch<W>>,
    flight: Option<Flight<W>>,
    lost: Option<String>,
    store_keeps_records: bool,
}

impl<W> Commits<W> {
    /// Creates an empty queue. `committed` is the state that is stored now, on which the first write builds.
    #[must_use]
    pub const fn new(committed: Arc<ClusterState>) -> Self {
        Self { committed, waiting: Vec::new(), flight: None, lost: None, store_keeps_records: true }
    }

    /// Sets whether the store persists records. If it does not, the commands that need records are refused.
    #[must_use]
    pub fn store_keeps_records(self, store_keeps_records: bool) -> Self {
        Self { store_keeps_records, ..self }
    }

    /// What is known to be stored.
    #[must_use]
    pub const fn committed(&self) -> &Arc<ClusterState> {
        &self.committed
    }

    /// How many batches wait for the next write.
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether there is a write whose outcome is not known yet.
    #[must_use]
    pub const fn in_flight(&self) -> bool {
        self.flight.is_some()
    }

    /// How many commands the write in flight carries.
    #[must_use]
    pub fn commands(&self) -> usize {
        self.flight.iter().flat_map(|flight| &flight.batches).map(|batch| batch.results.len()).sum()
    }

    /// Why nothing can be written any more, if so.
    #[must_use]
    pub fn lost(&self) -> Option<&str> {
        self.lost.as_deref()
    }

    /// Queues a batch for the next write. If the leadership is lost, returns the batch's failure instead.
    #[must_use]
    pub fn add(&mut self, id: BatchId, commands: Vec<Command>, to: W) -> Vec<Ended<W>> {
        self.waiting.push(Batch { id, commands, to });
        self.refuse_if_lost()
    }

    /// Makes one write of everything that waits.
    pub fn begin(&mut self) -> Begun<W> {
        if self.flight.is_some() || self.waiting.is_empty() {
            return Begun::Nothing;
        }

        let mut draft = Draft::on(&self.committed);
        draft.store_keeps_records = self.store_keeps_records;
        let mut batches = Vec::new();
        for Batch { id, commands, to } in self.waiting.drain(..) {
            let results = commands.iter().map(|command| draft.apply(command)).collect();
            batches.push(Applied { id, results, to });
        }

        let remarks = draft.remarks().to_vec();
        let (state, changes) = draft.finish();
        let state = Arc::new(state);
        let changes = Arc::new(changes);

        let due = Due {
            expected: self.committed.revision,
            next: state.revision,
            changes: Arc::clone(&changes),
            oplog_store: state.oplog_store().filter(|store| Some(*store) != self.committed.oplog_store()).cloned(),
            records: state.record_changes_since(&self.committed),
            remarks,
        };
        self.flight = Some(Flight { batches, state, changes });

        if due.next == due.expected { Begun::Unchanged(self.end(&WriteEnd::Applied)) } else { Begun::Write(due) }
    }

    /// Takes the outcome of the write in flight, and returns the answers to its batches.
    #[must_use]
    pub fn end(&mut self, end: &WriteEnd) -> Vec<Ended<W>> {
        let Some(Flight { batches, state, changes }) = self.flight.take() else { return Vec::new() };
        match end {
            WriteEnd::Applied => self.committed = Arc::clone(&state),
            WriteEnd::Refused(_) => {}
            WriteEnd::Lost(why) => self.lost = Some(why.clone()),
        }

        let answers = batches.into_iter().map(|Applied { id, results, to }| {
            let result = match end {
                WriteEnd::Applied => {
                    Ok(Committed { state: Arc::clone(&state), changes: Arc::clone(&changes), results })
                }
                WriteEnd::Refused(why) => Err(CommitFailure::Unavailable(why.clone())),
                WriteEnd::Lost(why) => Err(CommitFailure::Lost(why.clone())),
            };
            Ended { to, batch: id, result }
        });
        let mut answers: Vec<Ended<W>> = answers.collect();

        answers.extend(self.refuse_if_lost());
        answers
    }

    fn refuse_if_lost(&mut self) -> Vec<Ended<W>> {
        let Some(why) = self.lost.clone() else { return Vec::new() };
        let lost = |Batch { id, to, .. }| Ended { to, batch: id, result: Err(CommitFailure::Lost(why.clone())) };
        self.waiting.drain(..).map(lost).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterName, ShardCount, ShardEpoch, ShardId};

    fn commits() -> Commits<&'static str> {
        let (name, count) = (ClusterName::new("test").unwrap(), ShardCount::new(8).unwrap());
        Commits::new(Arc::new(ClusterState::empty(name, count)))
    }

    /// A command that changes something, the first time.
    fn raise(shard: u32) -> Vec<Command> {
        vec![Command::RaiseEpoch { shard: ShardId(shard), above: ShardEpoch::new(7).unwrap() }]
    }

    fn begun(commits: &mut Commits<&'static str>) -> Due {
        let Begun::Write(due) = commits.begin() else { panic!("no write began") };
        due
    }

    fn told<'a>(ended: &[Ended<&'a str>]) -> Vec<(&'a str, BatchId)> {
        ended.iter().map(|ended| (ended.to, ended.batch)).collect()
    }

    #[test]
    fn what_waits_is_written_together_and_told_in_its_order_once_it_is_stored() {
        let mut commits = commits();
        assert!(commits.add(BatchId(1), raise(0), "a").is_empty() && commits.add(BatchId(2), raise(1), "b").is_empty());
        let due = begun(&mut commits);
        assert_eq!((due.expected, due.next, commits.commands()), (Revision(0), Revision(1), 2));
        assert_eq!((commits.waiting(), commits.in_flight()), (0, true));
        assert!(commits.add(BatchId(3), raise(2), "c").is_empty(), "it waits for the next write");
        assert!(matches!(commits.begin(), Begun::Nothing), "one at a time");
        let ended = commits.end(&WriteEnd::Applied);
        assert_eq!(told(&ended), [("a", BatchId(1)), ("b", BatchId(2))]);
        assert!(ended.iter().all(|ended| ended.result.as_ref().is_ok_and(|done| done.state.revision == Revision(1))));
        assert_eq!((commits.committed().revision, commits.waiting()), (Revision(1), 1));
    }

    #[test]
    fn a_refused_write_leaves_what_is_stored_and_its_callers_may_ask_again() {
        let mut commits = commits();
        assert!(commits.add(BatchId(1), raise(0), "a").is_empty());
        begun(&mut commits);
        let ended = commits.end(&WriteEnd::Refused("full".into()));
        assert_eq!(ended[0].result, Err(CommitFailure::Unavailable("full".into())));
        assert_eq!((commits.committed().revision, commits.lost()), (Revision(0), None));
        assert!(commits.add(BatchId(2), raise(0), "a").is_empty());
        assert_eq!(begun(&mut commits).expected, Revision(0));
    }

    #[test]
    fn once_all_is_lost_everybody_is_told_so_at_once() {
        let mut commits = commits();
        assert!(commits.add(BatchId(1), raise(0), "a").is_empty());
        begun(&mut commits);
        assert!(commits.add(BatchId(2), raise(1), "b").is_empty());
        let lost = Err(CommitFailure::Lost("foreign".into()));
        let ended = commits.end(&WriteEnd::Lost("foreign".into()));
        assert_eq!(told(&ended), [("a", BatchId(1)), ("b", BatchId(2))]);
        assert!(ended.iter().all(|ended| ended.result == lost));
        let later = commits.add(BatchId(3), raise(2), "c");
        assert_eq!((told(&later), &later[0].result, commits.lost()), (vec![("c", BatchId(3))], &lost, Some("foreign")));
        assert!(matches!(commits.begin(), Begun::Nothing));
    }

    /// R32
    #[test]
    fn what_changes_nothing_is_not_written() {
        let mut commits = commits();
        assert!(commits.add(BatchId(1), raise(0), "a").is_empty());
        begun(&mut commits);
        assert_eq!(commits.end(&WriteEnd::Applied).len(), 1);
        assert!(commits.add(BatchId(2), raise(0), "b").is_empty());
        let Begun::Unchanged(ended) = commits.begin() else { panic!("it was written") };
        assert_eq!((told(&ended), commits.in_flight()), (vec![("b", BatchId(2))], false));
        assert_eq!(commits.committed().revision, Revision(1));
    }

    /// An outcome in doubt is neither: it is looked up.
    #[test]
    fn only_what_is_known_of_a_write_ends_it() {
        let why = || "why".to_owned();
        assert_eq!(Said::Stored.end(), Ok(WriteEnd::Applied));
        assert_eq!(Said::NotStored(why()).end(), Ok(WriteEnd::Refused(why())));
        assert_eq!(Said::NotOurs(why()).end(), Ok(WriteEnd::Lost(why())));
        assert_eq!(Said::Unknown(why()).end(), Err(why()));
        assert_eq!(looked_up("why", Ok(true)), WriteEnd::Applied);
        assert!(matches!(looked_up("why", Ok(false)), WriteEnd::Refused(told) if told.starts_with("why")));
        assert!(matches!(looked_up("why", Err("away".into())), WriteEnd::Lost(told) if told.ends_with("away")));
    }
}
