//! Decides for `deliver` and `advance` whether due work must still be awaited, and moves the clock if not.
//!
//! Work of a shard that the test has not assigned is not awaited, because only the test can let it go on.

use super::protocol::{Outcome, Step};
use leasehold_objects_calls::Calls;
use leasehold_objects_calls::testkit::{Failures, TestDatabase};
use leasehold_objects_storage::{AnyShards, ObjectId, Storage};
use leasehold_persistence::objects::MemoryObjectStore;
use leasehold_persistence::objects::messages::Waiting;
use leasehold_persistence::objects::tasks::task_of;
use std::collections::HashSet;
use std::sync::Arc;

pub(super) struct Steps {
    pub rows: Arc<MemoryObjectStore>,
    pub database: TestDatabase,
    pub storage: Arc<Storage>,
    pub calls: Arc<Calls>,
    pub shards: AnyShards,
    pub exact_time: bool,
}

impl Steps {
    /// Takes one step. `None` means that all due work has run, and the clock is where the step wants it.
    pub fn take(&self, step: &Step) -> Option<Outcome> {
        if let Some(work) = self.unfinished_work(step) {
            return Some(Outcome::Busy(work));
        }
        if let Some(failure) = self.failure() {
            return Some(failure);
        }

        let now_ms = self.storage.now_ms();
        let left_ms = step.until_ms?.saturating_sub(now_ms);
        if left_ms <= 0 {
            return None;
        }

        let stopwatches = step.paused.iter().filter_map(|number| self.calls.tasks().stopwatch(*number));
        let _pauses = Vec::from_iter(stopwatches.map(|it| it.pause()));
        Some(Outcome::MovedMs(self.database.move_clock(now_ms + 1, left_ms, self.exact_time)))
    }

    pub fn failure(&self) -> Option<Outcome> {
        self.database.take_failure(Failures::OfCode).map(Outcome::Failure)
    }

    /// Whether the holder is still acquiring `shard`, or has yet to find the timers and alarms that are due.
    pub fn is_taking_over(&self, shard: u32) -> bool {
        let now_ms = self.storage.now_ms();
        let is_due = |time: Option<i64>| time.is_some_and(|time| time <= now_ms);
        self.storage.served(shard).is_none() || is_due(self.rows.next_timer(0)) || is_due(self.rows.next_alarm(0))
    }

    fn unfinished_work(&self, step: &Step) -> Option<String> {
        if self.calls.has_due_messages() && !self.awaits_only_shards() {
            return Some("the due messages, timers and tasks".to_owned());
        }
        if step.until_ms.is_some() && self.storage.has_due_alarms() {
            return Some("the due alarms".to_owned());
        }
        if !step.wait_for_tasks {
            return None;
        }

        let can_go_on = |object: &ObjectId, is_paused: bool| !is_paused || self.is_served(object);
        let (object, routine) = self.calls.tasks().find_running(can_go_on)?;
        let task = routine.method.as_deref().and_then(task_of).unwrap_or_default();
        Some(format!("the task {}.{task} of {:?}", object.kind, object.key))
    }

    /// Whether some due work waits for a shard, and all other messages and timers are done.
    fn awaits_only_shards(&self) -> bool {
        if (0..self.shards.shard_count()).all(|shard| self.shards.check(shard).is_ok()) {
            return false;
        }

        let now_ms = self.storage.now_ms();
        let mut pairs = HashSet::new();
        let mut awaits_shard = false;
        for message in self.rows.waiting_messages() {
            let Waiting { pair, due, retry_at, is_timer, .. } = &message;
            // Only the first message of a pair can run.
            let is_next = *is_timer || pairs.insert(pair.clone());
            if !is_next || *due > now_ms || retry_at.is_some_and(|time| time > now_ms) {
                continue;
            }
            if self.is_served(&pair.from) && self.is_served(&pair.to) {
                if !message.is_task() {
                    return false;
                }
            } else {
                awaits_shard = true;
            }
        }
        awaits_shard
    }

    fn is_served(&self, object: &ObjectId) -> bool {
        self.shards.check(self.shards.shard_of(&object.key)).is_ok()
    }
}
