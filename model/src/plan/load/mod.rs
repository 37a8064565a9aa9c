//! Measures the load of each shard, for placement by load.
//!
//! With each renewal, a host reports a running total of calls for each of its shards. At the end of each *round*, the
//! differences between these readings become rates, which update the [`Estimates`]. [`Spread`] places shards by those
//! estimates. Nothing of this is stored.

mod estimates;
mod spread;

pub(crate) use estimates::Estimates;
pub(super) use spread::{Bin, Spread};

use crate::ids::{ShardCount, ShardId};
use crate::time::Tick;
use std::sync::Arc;
use std::time::Duration;

/// A running total, and when it was heard.
#[derive(Debug, Clone, Copy, Default)]
struct Reading {
    total: u64,
    /// [`Tick::ZERO`] if there is no reading.
    at: Tick,
}

/// The readings of one shard that no round has used yet.
#[derive(Debug, Clone, Copy, Default)]
struct Meter {
    first: Reading,
    last: Reading,
}

impl Meter {
    /// Uses up the readings, and returns the calls per second between them.
    ///
    /// Readings that span less than a quarter of a `round` say little, so they are left for the next round.
    fn take_rate(&mut self, round: Duration) -> Option<f32> {
        let span = self.last.at.since(self.first.at);
        let calls = self.last.total - self.first.total;
        if span.is_zero() || span < round / 4 {
            return None;
        }

        self.first = self.last;
        Some((calls as f64 / span.as_secs_f64()) as f32)
    }
}

/// The readings and estimates of all shards. It allocates nothing until a host has counted a call.
#[derive(Debug, Clone, Default)]
pub(super) struct Loads {
    meters: Vec<Meter>,
    pub estimates: Arc<Estimates>,
    last_round: Tick,
}

impl Loads {
    /// Notes the running total of a shard, as the host that serves it reports it.
    pub fn read(&mut self, now: Tick, count: ShardCount, shard: ShardId, total: u64) {
        if self.meters.is_empty() && total > 0 {
            self.meters = vec![Meter::default(); count.get() as usize];
            self.last_round = now;
        }

        let Some(meter) = self.meters.get_mut(shard.index()) else { return };
        let reading = Reading { total, at: now };
        // A total that has fallen belongs to a counter that has started again.
        if meter.last.at == Tick::ZERO || total < meter.last.total {
            meter.first = reading;
        }
        meter.last = reading;
    }

    /// Drops the readings of a shard whose owner changes, since the next owner counts anew. The shard keeps its
    /// estimate.
    pub fn restart(&mut self, shard: ShardId) {
        if let Some(meter) = self.meters.get_mut(shard.index()) {
            *meter = Meter::default();
        }
    }

    /// When the present round ends, if rounds have this `length`.
    pub fn next_round(&self, length: Duration) -> Tick {
        if self.meters.is_empty() { Tick::NEVER } else { self.last_round.plus(length) }
    }

    /// Updates the estimates if a round of this `length` is over. Returns whether it was.
    pub fn end_round(&mut self, now: Tick, length: Duration) -> bool {
        if now < self.next_round(length) {
            return false;
        }
        self.last_round = now;

        let rates: Vec<_> = self.meters.iter_mut().map(|meter| meter.take_rate(length)).collect();
        Arc::make_mut(&mut self.estimates).update(&rates, length);
        true
    }
}
