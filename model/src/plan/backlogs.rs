//! Finds the hosts with a *backlog*: shards that wait for their turn to load, and that an idle host could load sooner.
//!
//! Loads queue inside the application, at a lock or a connection pool, where no report shows them. But concurrent loads
//! end together, while queued ones end one after the other. So the planner measures the pace at which a host's loads
//! end. A *batch* is the number of shards that the host loads in [`BATCH`], and a host with more than that left has a
//! backlog.

use crate::ids::ExecutorId;
use crate::time::Tick;
use std::collections::BTreeMap;
use std::time::Duration;

/// A host's pace counts only after it has been measured for this long.
const OBSERVED: Duration = Duration::from_millis(500);
/// An idle host takes about this much work at a time, so that some is left for hosts that come later.
const BATCH: Duration = Duration::from_secs(2);

/// The loads that one host has finished since it last had nothing to load.
#[derive(Debug, Clone, Copy)]
struct Series {
    /// When the first load ended, which is when the measurement began.
    first_ended: Tick,
    /// How long the first load took.
    first_took: Duration,
    /// How many loads have ended since the first.
    ended_since: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Backlogs {
    series: BTreeMap<ExecutorId, Series>,
    /// The hosts with a backlog, each with the number of shards in its batch.
    batches: BTreeMap<ExecutorId, usize>,
}

impl Backlogs {
    /// Notes that the host `id` has finished `ended` loads, of which the earliest began at `since`. It has `left` more
    /// to do.
    pub fn note(&mut self, now: Tick, id: ExecutorId, since: Tick, ended: usize, left: usize) {
        let first = Series { first_ended: now, first_took: now.since(since), ended_since: 0 };
        let series = self.series.entry(id).and_modify(|it| it.ended_since += ended).or_insert(first);

        // If the first load took longer than `BATCH` or `OBSERVED`, use its duration instead of that constant.
        let observed = now.since(series.first_ended);
        let batch_time = BATCH.max(series.first_took);
        let batch = (series.ended_since as f64 * batch_time.div_duration_f64(observed)).ceil() as usize;
        if observed >= OBSERVED.max(series.first_took) && left > batch {
            self.batches.insert(id, batch);
        } else {
            self.dismiss(id);
        }
    }

    pub fn contains(&self, id: ExecutorId) -> bool {
        self.batches.contains_key(&id)
    }

    /// The hosts with a backlog, each with the size of its batch.
    pub fn iter(&self) -> impl Iterator<Item = (ExecutorId, usize)> {
        self.batches.iter().map(|(id, batch)| (*id, *batch))
    }

    /// Treats `id` as having no backlog, until its next load ends.
    pub fn dismiss(&mut self, id: ExecutorId) {
        self.batches.remove(&id);
    }

    /// Forgets the pace of `id`, which has nothing left to load.
    pub fn forget(&mut self, id: ExecutorId) {
        self.series.remove(&id);
        self.dismiss(id);
    }
}
