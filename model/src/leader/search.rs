//! Checks that executors answer at their addresses, where callers look for them.

use super::{Effect, Leader, Note};
use crate::ids::ExecutorId;
use crate::time::Tick;
use std::collections::BTreeMap;

/// How many executors are looked for at a time: each may take a connection, and its time.
const AT_ONCE: usize = 32;

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Search {
    /// Those that are being looked for, and since when.
    sought: BTreeMap<ExecutorId, Tick>,
    /// Where the search goes on, if there were too many to look for at once.
    up_to: Option<ExecutorId>,
}

impl Search {
    pub fn forget(&mut self, id: ExecutorId) {
        self.sought.remove(&id);
    }
}

impl Leader {
    /// Looks for those that renew and were not found at their address for a lease, in turn.
    pub(super) fn look_around(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let (fleet, search, lease) = (self.fleet(now), &self.search, self.settings.lease.as_duration());
        let is_missing = |id, reached: Option<(bool, Tick)>| {
            reached.is_none_or(|(found, at)| !found || now.since(at) >= lease)
                && fleet.renews(id)
                && !search.sought.contains_key(&id)
        };
        let missing = self.records.dialled().filter(|(id, record)| is_missing(*id, record.reached));
        let mut missing: Vec<_> = missing.map(|(id, _)| id).collect();
        let next = missing.partition_point(|id| Some(*id) <= search.up_to);
        missing.rotate_left(next);
        let room = AT_ONCE.saturating_sub(search.sought.len());
        let all = missing.len() <= room;
        for id in missing.into_iter().take(room) {
            self.search.sought.insert(id, now);
            self.search.up_to = Some(id).filter(|_| !all);
            out.extend(self.state.executor(id).map(|row| Effect::Look(id, row.address.clone())));
        }
    }

    pub(super) fn on_looked(&mut self, now: Tick, id: ExecutorId, found: bool, out: &mut Vec<Effect>) {
        let (renews, since) = (self.fleet(now).renews(id), self.search.sought.remove(&id));
        let Some(record) = self.records.get_mut(id) else { return };
        // One that has answered a push meanwhile is there. Not finding a silent one says nothing new.
        let answered = record.reached.is_some_and(|(found, at)| found && Some(at) >= since);
        if found || (renews && !answered) {
            let before = record.reached.replace((found, now));
            if !found && before.is_none_or(|(found, _)| found) {
                out.push(Effect::Note(Note::NotFound(id)));
            }
            self.planner.wake(id);
        }
    }
}
