//! Remembers the parts of the index of times that the reads of due work have jumped over.
//!
//! A shard may have any number of overdue rows. If its reads went through them in order, work that falls due now would
//! be found only after them all. So the reads jump towards the present, and leave the times between to a *pass*, which
//! reads them page by page, in turns with the present.
//!
//! Nothing here does I/O or awaits.

use super::timed::{FIRST_PAGE, MAX_ROWS, next_page};
use leasehold_persistence::objects::messages::TimedRead;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The times of one shard that are yet to be read.
struct Pass {
    /// What is left of the range that is being read. It never grows, so that the pass ends.
    times: RangeInclusive<i64>,
    /// How many rows to read next.
    page: u32,
    /// The range to read after that. It covers all that were added meanwhile.
    next: Option<RangeInclusive<i64>>,
}

impl Pass {
    const fn new(times: RangeInclusive<i64>) -> Self {
        Self { times, page: FIRST_PAGE, next: None }
    }
}

/// The passes that are under way, by shard.
#[derive(Default)]
pub(super) struct Passes {
    all: BTreeMap<u32, Pass>,
    /// The shards take turns. This one is first in the next read.
    next_shard: u32,
}

impl Passes {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn contains(&self, shard: u32) -> bool {
        self.all.contains_key(&shard)
    }

    /// Notes that the rows of `shard` with these `times` must still be read.
    pub fn add(&mut self, shard: u32, times: RangeInclusive<i64>) {
        let Some(pass) = self.all.get_mut(&shard) else {
            self.all.insert(shard, Pass::new(times));
            return;
        };

        pass.next = Some(match pass.next.take() {
            Some(next) => *next.start().min(times.start())..=*next.end().max(times.end()),
            None => times,
        });
    }

    /// The next page of each shard whose turn it is. A page is offered again until [`Self::read_on`] or
    /// [`Self::end_range`] moves its pass on.
    pub fn next_reads(&mut self) -> Vec<TimedRead> {
        let in_turn = self.all.range(self.next_shard..).chain(self.all.range(..self.next_shard));

        let mut reads = Vec::new();
        let mut rows = 0;
        for (shard, pass) in in_turn {
            if rows >= MAX_ROWS {
                break;
            }
            reads.push(TimedRead { shard: *shard, times: pass.times.clone(), only: None, limit: pass.page });
            rows += pass.page;
        }

        self.next_shard = reads.last().map_or(0, |read| read.shard + 1);
        reads
    }

    /// Continues the pass of `shard` at `time`, after a full page.
    pub fn read_on(&mut self, shard: u32, time: i64) {
        if let Some(pass) = self.all.get_mut(&shard) {
            pass.times = time..=*pass.times.end();
            pass.page = next_page(pass.page);
        }
    }

    /// Notes that the current range of `shard` has no more rows.
    pub fn end_range(&mut self, shard: u32) {
        if let Some(Pass { next: Some(times), .. }) = self.all.remove(&shard) {
            self.all.insert(shard, Pass::new(times));
        }
    }

    /// Gives up the passes of the shards for which `is_served` is false.
    pub fn retain(&mut self, is_served: impl Fn(u32) -> bool) {
        self.all.retain(|shard, _| is_served(*shard));
    }
}
