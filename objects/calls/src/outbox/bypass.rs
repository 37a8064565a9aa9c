//! A short queue beside a method's backlog, for what has fallen due since. No single object can fill it.

use leasehold_objects_storage::ObjectId;
use leasehold_persistence::objects::messages::{MessageId, Waiting};
use std::collections::{BTreeMap, HashMap};

const MAX_WAITING: usize = 512;
const MAX_OF_ONE_OBJECT: u32 = 16;

#[derive(Default)]
pub(super) struct Bypass {
    waiting: BTreeMap<(i64, MessageId), Waiting>,
    /// By sender.
    counts: HashMap<ObjectId, u32>,
    took_latest: bool,
}

impl Bypass {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns what must join the backlog instead: `row` if its object has its share, or else the oldest if it is full.
    pub fn push(&mut self, row: Waiting) -> Option<Waiting> {
        let count = self.counts.entry(row.pair.from.clone()).or_default();
        if *count >= MAX_OF_ONE_OBJECT {
            return Some(row);
        }
        *count += 1;
        self.waiting.insert((row.due, row.id), row);
        (self.waiting.len() > MAX_WAITING).then(|| self.take(false))?
    }

    /// Takes the latest and the oldest in turn, so that later work buries nothing.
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
