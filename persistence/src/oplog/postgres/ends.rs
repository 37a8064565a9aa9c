//! Where oplogs end, as far as this process knows: what the server told it last of those that it writes.
//!
//! Nobody but the record's writer can make an oplog longer, and nothing makes it shorter within a life. So while the record is still the writer's,
//! which an append finds out under its lock, there is no gap before an index that the server once called the next. That holds for the server
//! that said so, as long as it runs: one that was restored, or took over, may have lost it.

use super::writes::Done;
use crate::oplog::call::Call;
use crate::oplog::{Append, EntryIndex, Writer};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::{AgentId, ExecutorId};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

/// Oplogs that are known; beyond it all are forgotten, which costs each a look.
const MAX_KNOWN: usize = 1 << 16;

/// The end of one oplog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct End {
    oplog: i64,
    next: EntryIndex,
    writer: Writer,
    /// Which server said so, see [`crate::postgres::backend::Backend::started`].
    server: i64,
}

/// Appends of one executor, each with the number of its oplog.
pub(super) struct Continued<'a> {
    pub executor: ExecutorId,
    pub appends: Vec<(i64, &'a Append)>,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Ends(Mutex<HashMap<AgentId, End>>);

impl Ends {
    /// Nothing is left half changed by a panic here.
    fn known(&self) -> MutexGuard<'_, HashMap<AgentId, End>> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    /// Takes note of what a call came to at `server`.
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

    /// Nobody knows what became of `calls`, and so where their oplogs end.
    pub fn forget<'a>(&self, calls: impl Iterator<Item = &'a Call>) {
        let mut known = self.known();
        for call in calls {
            known.remove(call.agent());
        }
    }

    /// The calls, if all are appends of one executor that go on where `server` said that their oplogs end.
    pub fn continued_by<'a>(&self, calls: &[&'a Call], server: i64) -> Option<Continued<'a>> {
        let known = self.known();
        let continued = |call: &&'a Call| {
            let Call::Append(append) = *call else { return None };
            let end = known.get(&append.agent)?;
            let here = (end.next, end.writer, end.server) == (append.expected, append.writer, server);
            here.then_some((end.oplog, append))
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
