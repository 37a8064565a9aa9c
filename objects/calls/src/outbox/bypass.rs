//! Lets work that falls due now pass a method's backlog.
//!
//! While a method's queue is full, new work would wait in the database behind all older work. It goes into this short
//! second queue instead, and deliveries alternate between the two queues. Each sender gets only a few places in the
//! second queue, so no single object can fill it.

use leasehold_objects_storage::ObjectId;
use leasehold_persistence::objects::messages::{MessageId, Waiting};
use std::collections::{BTreeMap, HashMap};

const MAX_WAITING: usize = 512;
const MAX_OF_ONE_OBJECT: u32 = 16;

#[derive(Default)]
pub(super) struct Bypass {
    waiting: BTreeMap<(i64, MessageId), Waiting>,
    /// How many places each sender has.
    counts: HashMap<ObjectId, u32>,
    took_latest: bool,
}

impl Bypass {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds `row`. Returns a row that must join the backlog instead: `row` itself if its sender has no place left, or
    /// the oldest row if the queue is full.
    pub fn push(&mut self, row: Waiting) -> Option<Waiting> {
        let count = self.counts.entry(row.pair.from.clone()).or_default();
        if *count >= MAX_OF_ONE_OBJECT {
            return Some(row);
        }

        *count += 1;
        self.waiting.insert((row.due, row.id), row);
        if self.waiting.len() <= MAX_WAITING {
            return None;
        }
        self.take(false)
    }

    /// Takes the latest and the oldest row in turn, so that a stream of new work cannot keep older work waiting for
    /// ever.
    pub fn pop(&mut self) -> Option<Waiting> {
        self.took_latest = !self.took_latest;
        self.take(self.took_latest)
    }

    fn take(&mut self, latest: bool) -> Option<Waiting> {
        let (_, row) = if latest { self.waiting.pop_last() } else { self.waiting.pop_first() }?;
        match self.counts.get_mut(&row.pair.from) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(self.counts.remove(&row.pair.from)),
        }
        Some(row)
    }
}
