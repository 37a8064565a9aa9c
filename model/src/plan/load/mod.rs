//! Load by shard (P7): running totals from hosts become estimates, round by round. Nothing of it is stored.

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

/// Takes no memory until a host has counted a call.
#[derive(Debug, Clone, Default)]
pub(super) struct Loads {
    meters: Vec<Meter>,
    pub estimates: Arc<Estimates>,
    last_round: Tick,
}

impl Loads {
    /// Notes the total of a shard from the host that serves it.
    pub fn read(&mut self, now: Tick, count: ShardCount, shard: ShardId, total: u64) {
        if self.meters.is_empty() && total > 0 {
            (self.meters, self.last_round) = (vec![Meter::default(); count.get() as usize], now);
        }
        let Some(meter) = self.meters.get_mut(shard.index()) else { return };
        let reading = Reading { total, at: now };
        if meter.last.at == Tick::ZERO || total < meter.last.total {
            meter.first = reading;
        }
        meter.last = reading;
    }

    /// The shard has another owner, with totals of its own. The estimate stays: load belongs to the shard.
    pub fn restart(&mut self, shard: ShardId) {
        if let Some(meter) = self.meters.get_mut(shard.index()) {
            *meter = Meter::default();
        }
    }

    pub fn next_round(&self, length: Duration) -> Tick {
        if self.meters.is_empty() { Tick::NEVER } else { self.last_round.plus(length) }
    }

    /// Updates the estimates if a round of this `length` is over. Returns whether it was.
    pub fn end_round(&mut self, now: Tick, length: Duration) -> bool {
        if now < self.next_round(length) {
            return false;
        }
        self.last_round = now;
        // A short span says little, so it is left to the next round.
        let rate = |meter: &mut Meter| {
            let span = meter.last.at.since(meter.first.at);
            let calls = meter.last.total - meter.first.total;
            (!span.is_zero() && span >= length / 4).then(|| {
                meter.first = meter.last;
                (calls as f64 / span.as_secs_f64()) as f32
            })
        };
        let rates: Vec<_> = self.meters.iter_mut().map(rate).collect();
        Arc::make_mut(&mut self.estimates).update(&rates, length);
        true
    }
}
