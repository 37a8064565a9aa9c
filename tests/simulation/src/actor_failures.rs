//! The seeds in which actors panic, beside all other faults.
//!
//! A panic is planted in a drawn kind of actor on a drawn machine. The shipped supervisors handle it, or the panic hook in
//! `panics` ends the process. A *series* plants the same kind several times, to reach the pauses and limits of restarts.

use crate::cluster::Cluster;
use crate::witnesses;
use crate::world::{LEASE, lock};
use leasehold_actors::supervision::{Kind, Policy, planted};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Actors fail in the second half of each million seeds. The other seeds keep their mix of faults, which finds the planted bugs.
pub const FIRST_SEED: u64 = witnesses::FIRST_SEED / 2;

/// A process was ended because its third leadership failed.
pub const THIRD_LEADERSHIP: &str = "abort: the third leadership has failed";
/// A process was ended because an actor that is never restarted failed.
pub const VITAL_ACTOR: &str = "abort: an actor without a restart has failed";

/// What the seeds must reach.
pub const REQUIRED: &[&str] = &[
    "log: an actor failed and is restarted [executor_session]",
    "log: an actor failed and is restarted [agent]",
    "log: an actor failed and is restarted [leader]",
    "log: an actor failed and is restarted [persistence]",
    "log: an actor failed and is not restarted [election]",
    "log: an actor failed and is not restarted [lease_holder]",
    "log: an actor failed and is not restarted [agent_host]",
    // The election's line above also follows a third failed leadership.
    "panic planted: election",
    "panic during a write: agent",
    "panic during a write: leader",
    "panic during a write: persistence",
    "caller hears APP_FAULT",
    THIRD_LEADERSHIP,
    VITAL_ACTOR,
];

/// Each kind with its weight. Those that end a process are rare, because the other faults need processes that run.
const KINDS: [(Kind, u32); 7] = [
    (Kind::ExecutorSession, 3),
    (Kind::Agent, 6),
    (Kind::Leader, 2),
    (Kind::Persistence, 2),
    (Kind::Election, 1),
    (Kind::LeaseHolder, 1),
    (Kind::AgentHost, 1),
];

/// The time from the start of one series to the next.
const BETWEEN_SERIES: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(5);
/// The time between two panics of a series.
const BETWEEN_PANICS: Range<Duration> = Duration::from_millis(10)..Duration::from_millis(300);
/// How many panics a long series has. With five, one of two managers that take turns loses three leaderships.
const LONG_SERIES: Range<u32> = 2..8;
/// How long a series waits for its actors and their writes.
const SERIES_LASTS: Duration = LEASE.saturating_mul(2);

/// Whether actors fail in `seed`.
pub const fn in_seed(seed: u64) -> bool {
    seed % witnesses::FIRST_SEED >= FIRST_SEED
}

/// The actor failures of one seed.
pub struct ActorFailures {
    rng: StdRng,
    next_series: Duration,
    series: Vec<Series>,
}

/// Panics that are still to be planted in one kind of actor.
struct Series {
    kind: Kind,
    /// Each panic goes to the first of these hosts that runs such an actor.
    hosts: Vec<String>,
    /// Whether each panic waits until its host has sent a write to a store.
    is_during_write: bool,
    left: u32,
    next_panic: Duration,
    ends: Duration,
}

impl ActorFailures {
    /// Drawn from `seed`.
    pub fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed ^ 6), next_series: Duration::ZERO, series: Vec::new() }
    }

    /// Plants the panics that are due. They strike in the next step, unless their machine stands still.
    pub fn plant_due(&mut self, cluster: &Cluster<'_>) {
        let now = cluster.now();
        if now >= self.next_series {
            let series = self.draw_series(cluster);
            self.series.push(series);
            self.next_series = now + self.rng.random_range(BETWEEN_SERIES);
        }

        let writers = cluster.storage.take_writers();
        for series in &mut self.series {
            if now >= series.next_panic && series.plant(cluster, &writers) {
                series.left -= 1;
                series.next_panic = now + self.rng.random_range(BETWEEN_PANICS);
            }
        }

        self.series.retain(|series| series.left > 0 && now < series.ends);
    }

    fn draw_series(&mut self, cluster: &Cluster<'_>) -> Series {
        let (kind, _) = *KINDS.choose_weighted(&mut self.rng, |(_, weight)| *weight).expect("the weights are positive");
        let is_long = kind.policy() != Policy::EndProcess && self.rng.random_bool(0.4);

        Series {
            kind,
            hosts: self.draw_hosts(cluster, kind),
            is_during_write: self.rng.random_bool(0.5),
            left: if is_long { self.rng.random_range(LONG_SERIES) } else { 1 },
            next_panic: cluster.now(),
            ends: cluster.now() + SERIES_LASTS,
        }
    }

    /// One host, or all managers for the actors of a leadership: such a series follows the leadership.
    fn draw_hosts(&mut self, cluster: &Cluster<'_>, kind: Kind) -> Vec<String> {
        let mut hosts = match kind {
            Kind::Agent | Kind::LeaseHolder | Kind::AgentHost => cluster.executors(),
            Kind::ExecutorSession | Kind::Leader | Kind::Persistence | Kind::Election => {
                cluster.managers().iter().map(ToString::to_string).collect()
            }
        };
        hosts.shuffle(&mut self.rng);

        if !matches!(kind, Kind::ExecutorSession | Kind::Leader | Kind::Persistence) {
            hosts.truncate(1);
        }
        hosts
    }
}

impl Series {
    /// Returns whether a panic was planted. `writers` are the hosts that sent a write in the last step.
    fn plant(&self, cluster: &Cluster<'_>, writers: &BTreeSet<String>) -> bool {
        let kind = self.kind.as_str();

        for host in &self.hosts {
            let is_writing = writers.contains(host);
            if self.is_during_write && !is_writing {
                continue;
            }

            let actors = self.plant_on(cluster, host);
            if actors == 0 {
                continue;
            }

            cluster.trace.say(&format!("a panic is planted in {actors} {kind} on {host}; it writes: {is_writing}"));
            cluster.world.reach(format!("panic planted: {kind}"));
            if is_writing {
                cluster.world.reach(format!("panic during a write: {kind}"));
            }
            return true;
        }
        false
    }

    /// Returns how many actors on `host` will panic.
    fn plant_on(&self, cluster: &Cluster<'_>, host: &str) -> usize {
        let Some(machine) = cluster.machine(host) else { return 0 };
        let Some(runtime) = lock(&machine.runtime).clone() else { return 0 };
        let _entered = runtime.enter();

        // A panic goes to the oldest actor that has none yet. To hit the agent that writes, all agents get one.
        let most = if self.kind == Kind::Agent && self.is_during_write { usize::MAX } else { 1 };
        let mut actors = 0;
        while actors < most && planted::plant(self.kind) {
            actors += 1;
        }
        actors
    }
}
