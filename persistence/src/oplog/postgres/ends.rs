//! Remembers where the oplogs that this process writes end, so that an append can use a cheaper statement.
//!
//! An append normally checks that the previous entry exists, to rule out a gap. It can skip that check if it begins
//! at the index that the server last reported as the oplog's next one. That is safe because only the record's writer
//! can extend an oplog, and nothing shortens an oplog within a life. Every append still checks that the record names
//! the same writer.
//!
//! A known end is valid only until the server restarts or is replaced, because a restored or promoted server may have
//! lost entries.

use super::writes::Done;
use crate::oplog::call::Call;
use crate::oplog::{Append, EntryIndex, Writer};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::{AgentId, ExecutorId};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

/// The most oplogs that are remembered. Beyond that all are forgotten, and each one's next append uses the full check.
const MAX_KNOWN: usize = 1 << 16;

/// The end of one oplog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct End {
    oplog: i64,
    next: EntryIndex,
    writer: Writer,
    /// The server that reported this end, identified by its start time (see
    /// [`crate::postgres::backend::Backend::started`]).
    server: i64,
}

/// Appends of one executor, each with the number of its oplog.
pub(super) struct Continued<'a> {
    pub executor: ExecutorId,
    pub appends: Vec<(i64, &'a Append)>,
}

/// The known end of each agent's oplog.
#[derive(Debug, Default)]
pub(super) struct Ends(Mutex<HashMap<AgentId, End>>);

impl Ends {
    /// Locks the map. A poisoned lock is safe to use, because no change here can panic halfway.
    fn known(&self) -> MutexGuard<'_, HashMap<AgentId, End>> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    /// Remembers where the oplog ends after `call` was written at `server`.
    pub fn learn(&self, call: &Call, done: &Done, server: i64) {
        let writer = match call {
            Call::Claim { writer, .. } => *writer,
            Call::Append(append) | Call::AppendChunk { stubs: append, .. } => append.writer,
            Call::Delete { .. } | Call::Suspend { .. } | Call::MoveOut { .. } => return,
        };
        let end = End { oplog: done.oplog, next: done.claimed.next, writer, server };

        let mut known = self.known();
        if let Some(known) = known.get_mut(call.agent()) {
            *known = end;
            return;
        }
        if known.len() >= MAX_KNOWN {
            known.clear();
        }
        known.insert(call.agent().clone(), end);
    }

    /// Forgets the ends of the oplogs of `calls`, whose outcome is unknown.
    pub fn forget<'a>(&self, calls: impl Iterator<Item = &'a Call>) {
        let mut known = self.known();
        for call in calls {
            known.remove(call.agent());
        }
    }

    /// Returns the calls as appends if they can use the cheaper statement. They must all be appends of one executor,
    /// and each must begin at the end that `server` last reported for its oplog.
    pub fn continued_by<'a>(&self, calls: &[&'a Call], server: i64) -> Option<Continued<'a>> {
        let known = self.known();
        let continued = |call: &&'a Call| {
            let Call::Append(append) = *call else { return None };
            let end = known.get(&append.agent)?;
            let continues = end.next == append.expected && end.writer == append.writer && end.server == server;
            continues.then_some((end.oplog, append))
        };
        let appends: Vec<_> = calls.iter().map(continued).collect::<Option<_>>()?;
        let executor = appends.first()?.1.writer.executor;
        appends.iter().all(|(_, append)| append.writer.executor == executor).then_some(Continued { executor, appends })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oplog::{Claimed, EntryKind, NewEntry};
    use leasehold_model::{ShardEpoch, ShardId};

    fn agent(name: &str) -> AgentId {
        AgentId::new(format!("counter/{name}")).unwrap()
    }

    fn writer(epoch: u64) -> Writer {
        Writer { epoch: ShardEpoch::owned(epoch).unwrap(), executor: ExecutorId::from_u128(u128::from(epoch)) }
    }

    fn append(name: &str, epoch: u64, expected: u64) -> Call {
        let entries = vec![NewEntry { kind: EntryKind::Invocation, key: None, body: Vec::new() }];
        Call::Append(Append { agent: agent(name), writer: writer(epoch), expected: EntryIndex(expected), entries })
    }

    fn went_on_at(next: u64) -> Done {
        Done { claimed: Claimed { next: EntryIndex(next), snapshot: None }, oplog: 7, leftovers: false }
    }

    #[test]
    fn an_end_is_known_of_the_same_writer_at_the_same_server_alone() {
        let ends = Ends::default();
        let known = |calls: &[&Call], server| ends.continued_by(calls, server).is_some();
        let claim = Call::Claim { agent: agent("a"), shard: ShardId(1), writer: writer(5) };
        ends.learn(&claim, &went_on_at(4), 1);
        for (call, server, sure, why) in [
            (append("a", 5, 4), 1, true, "it was told"),
            (append("a", 5, 5), 1, false, "another index"),
            (append("a", 6, 4), 1, false, "another writer"),
            (append("a", 5, 4), 2, false, "another server"),
            (append("b", 5, 4), 1, false, "another oplog"),
            (claim, 1, false, "no append"),
        ] {
            assert_eq!(known(&[&call], server), sure, "{why}");
        }
        ends.learn(&append("a", 5, 4), &went_on_at(5), 1);
        let (past, next) = (append("a", 5, 4), append("a", 5, 5));
        assert_eq!(ends.continued_by(&[&next], 1).unwrap().appends[0].0, 7);
        assert!(!known(&[&past], 1) && !known(&[&next, &past], 1), "all or none");
        ends.learn(&Call::Suspend { agent: agent("a"), writer: writer(5) }, &went_on_at(1), 1);
        assert!(known(&[&next], 1), "a suspension says nothing of it");
        ends.forget([&next].into_iter());
        assert!(!known(&[&next], 1), "its outcome was unknown");
    }

    #[test]
    fn appends_of_two_executors_do_not_go_on_together() {
        let ends = Ends::default();
        ends.learn(&append("a", 5, 1), &went_on_at(2), 1);
        ends.learn(&append("b", 6, 1), &went_on_at(2), 1);
        let (one, other) = (append("a", 5, 2), append("b", 6, 2));
        assert_eq!(ends.continued_by(&[&other], 1).unwrap().executor, writer(6).executor);
        assert!(ends.continued_by(&[&one, &other], 1).is_none());
    }

    #[test]
    fn what_is_known_is_bounded() {
        let ends = Ends::default();
        for number in 0..=MAX_KNOWN {
            ends.learn(&append(&number.to_string(), 5, 1), &went_on_at(2), 1);
        }
        assert_eq!(ends.known().len(), 1);
        ends.learn(&append(&MAX_KNOWN.to_string(), 5, 2), &went_on_at(3), 1);
        assert_eq!(ends.known().len(), 1);
    }
}
