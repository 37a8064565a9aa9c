//! Checks that executors answer at the addresses that they have given.
//!
//! An executor can renew its lease although nobody can reach it, and then all calls to its shards fail. An answer to a
//! push shows that the address works. A dialled executor that has not shown this for a whole lease is *looked for*: the
//! leader calls its address.

use super::{Effect, Leader, Note};
use crate::ids::ExecutorId;
use crate::time::Tick;
use std::collections::BTreeMap;

/// How many executors are looked for at a time. Each may need a new connection, and may be slow to fail.
const AT_ONCE: usize = 32;

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Search {
    /// The executors that are being looked for, and since when.
    sought: BTreeMap<ExecutorId, Tick>,
    /// The last executor that was looked for, if others had to wait. The next search continues after it.
    up_to: Option<ExecutorId>,
}

impl Search {
    pub fn forget(&mut self, id: ExecutorId) {
        self.sought.remove(&id);
    }
}

impl Leader {
    /// Looks for the executors that renew, but were not found at their address within the last lease.
    pub(super) fn check_addresses(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let fleet = self.fleet(now);
        let lease = self.settings.lease.as_duration();
        let mut due = Vec::new();
        for (id, record) in self.records.dialled() {
            let was_found_lately = record.reached.is_some_and(|(found, at)| found && now.since(at) < lease);
            if !was_found_lately && fleet.renews(id) && !self.search.sought.contains_key(&id) {
                due.push(id);
            }
        }

        // Continue where the last search stopped, so that every executor gets its turn.
        let next = due.partition_point(|id| Some(*id) <= self.search.up_to);
        due.rotate_left(next);

        let room = AT_ONCE.saturating_sub(self.search.sought.len());
        let all_fit = due.len() <= room;
        for id in due.into_iter().take(room) {
            self.search.sought.insert(id, now);
            self.search.up_to = if all_fit { None } else { Some(id) };
            if let Some(row) = self.state.executor(id) {
                out.push(Effect::Look(id, row.address.clone()));
            }
        }
    }

    /// Records whether `id` was found at its address.
    pub(super) fn on_looked(&mut self, now: Tick, id: ExecutorId, found: bool, out: &mut Vec<Effect>) {
        let renews = self.fleet(now).renews(id);
        let sought_since = self.search.sought.remove(&id);
        let Some(record) = self.records.get_mut(id) else { return };

        // A failure says nothing about the address if the executor has answered a push meanwhile, or has gone silent.
        let has_answered = record.reached.is_some_and(|(found, at)| found && Some(at) >= sought_since);
        if !found && (has_answered || !renews) {
            return;
        }

        if !found && record.is_found() != Some(false) {
            out.push(Effect::Note(Note::NotFound(id)));
        }
        record.reached = Some((found, now));
        self.planner.wake(id);
    }
}
