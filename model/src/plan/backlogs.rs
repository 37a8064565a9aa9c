//! Which hosts have shards that wait for their turn to load.
//!
//! Loads queue inside the application, at a lock or a pool, where no report shows them. But loads that run side by side
//! end together, and queued ones end one after the other.

use crate::ids::ExecutorId;
use crate::time::Tick;
use std::collections::BTreeMap;
use std::time::Duration;

/// The least time for which loads must have been ending, before their pace counts.
const OBSERVED: Duration = Duration::from_millis(500);
/// An idle host takes about this much work at a time, so that some is left for hosts that come later.
const BATCH: Duration = Duration::from_secs(2);

/// The loads of one host since it last had none.
#[derive(Debug, Clone, Copy)]
struct Series {
    first_ended: Tick,
    first_took: Duration,
    ended_since: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Backlogs {
    series: BTreeMap<ExecutorId, Series>,
    /// The hosts with more than a batch to load, and how many shards make one.
    batches: BTreeMap<ExecutorId, usize>,
}

impl Backlogs {
    /// `id` has `ended` so many loads, of which the first began at `since`, and has so many `left`.
    pub fn note(&mut self, now: Tick, id: ExecutorId, since: Tick, (ended, left): (usize, usize)) {
        let first = Series { first_ended: now, first_took: now.since(since), ended_since: 0 };
        let series = self.series.entry(id).and_modify(|it| it.ended_since += ended).or_insert(first);
        let observed = now.since(series.first_ended);
        let batch =
            (series.ended_since as f64 * BATCH.max(series.first_took).div_duration_f64(observed)).ceil() as usize;
        if observed >= OBSERVED.max(series.first_took) && left > batch {
            self.batches.insert(id, batch);
        } else {
            self.dismiss(id);
        }
    }

    pub fn contains(&self, id: ExecutorId) -> bool {
        self.batches.contains_key(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ExecutorId, usize)> {
        self.batches.iter().map(|(id, batch)| (*id, *batch))
    }

    /// `id` has no backlog, until its next load ends.
    pub fn dismiss(&mut self, id: ExecutorId) {
        self.batches.remove(&id);
    }

    /// `id` loads nothing.
    pub fn forget(&mut self, id: ExecutorId) {
        self.series.remove(&id);
        self.dismiss(id);
    }
}
