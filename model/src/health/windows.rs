//! Starts the moves to a host slowly, so that a broken host harms few shards.
//!
//! A host's *window* is how many shards may be out of service on their way to it. It starts at one, and grows with each
//! shard that the host serves. After a failure, moves to the host pause, and the window starts at one again.

use crate::backoff::doubled;
use crate::deadlines::Deadlines;
use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::time::Tick;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a host's failures are remembered after its pause has ended. A shard that it failed to load also counts
/// against its window for at most this long.
const REMEMBERED: Duration = Duration::from_secs(600);
/// How often the time for preparing is doubled at most.
const MAX_DOUBLINGS: u32 = 6;

/// The recent failures of one name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Failures {
    pub paused_until: Tick,
    /// The reason of the last failure, for people.
    pub why: String,
    /// How many pauses they have caused.
    pub pauses: u32,
    /// How often preparing took too long.
    timeouts: u32,
    /// The failed shards that nobody serves yet, and until when each counts against the window.
    unserved: BTreeMap<ShardId, Tick>,
}

/// The windows and failures of all hosts. A window belongs to a process. Failures belong to a name, and outlast a
/// restart.
#[derive(Debug, Clone, Default)]
pub(super) struct Windows {
    /// By how much a window has grown in the present series of moves.
    grown: OrdMap<ExecutorId, usize>,
    pub failures: OrdMap<ExecutorName, Failures>,
    forgotten_at: Arc<Deadlines<ExecutorName>>,
    /// For each shard that is not served yet, the hosts that have failed to load it.
    failed_by: OrdMap<ShardId, BTreeSet<ExecutorName>>,
}

impl Windows {
    pub fn size(&self, id: ExecutorId) -> usize {
        1 + self.grown.get(&id).unwrap_or(&0)
    }

    /// Grows the window by one for each shard that has been `served`. That shard also frees its own place in the
    /// window, so the window doubles with each round of moves.
    pub fn grow(&mut self, id: ExecutorId, served: usize) {
        *self.grown.entry(id).or_default() += served;
    }

    pub fn reset(&mut self, id: ExecutorId) {
        self.grown.remove(&id);
    }

    /// Notes a failure. Moves to the host then pause. A failure during a pause counts as part of the same incident, and
    /// does not extend the pause.
    pub fn fail(&mut self, now: Tick, lease: Duration, name: &ExecutorName, why: String) {
        let failures = self.failures.entry(name.clone()).or_default();
        if failures.paused_until <= now {
            failures.paused_until = now.plus(doubled(lease / 6, failures.pauses, lease * 2));
            failures.pauses = failures.pauses.saturating_add(1);
        }
        failures.why = why;
        Arc::make_mut(&mut self.forgotten_at).set(name.clone(), failures.paused_until.plus(REMEMBERED));
    }

    /// Whether `name` has failed `shard` since it was last served.
    pub fn has_failed(&self, name: &ExecutorName, shard: ShardId) -> bool {
        self.failed_by.get(&shard).is_some_and(|names| names.contains(name))
    }

    /// Counts `shard`, which `name` has just failed to load, against that host's window until somebody serves it.
    pub fn charge(&mut self, now: Tick, name: &ExecutorName, shard: ShardId) {
        self.failed_by.entry(shard).or_default().insert(name.clone());
        self.failures.entry(name.clone()).or_default().unserved.insert(shard, now.plus(REMEMBERED));
    }

    /// Somebody serves `shard`. Returns the names whose windows have more room.
    pub fn discharge(&mut self, shard: ShardId) -> BTreeSet<ExecutorName> {
        let names = self.failed_by.remove(&shard).unwrap_or_default();
        for name in &names {
            if let Some(failures) = self.failures.get_mut(name) {
                failures.unserved.remove(&shard);
            }
        }
        names
    }

    /// Records that `shard` itself is to blame for its failed loads. This ends the pauses of the hosts that failed to
    /// load it. Returns their names.
    pub fn excuse(&mut self, shard: ShardId) -> BTreeSet<ExecutorName> {
        let names = self.discharge(shard);
        for name in &names {
            if let Some(failures) = self.failures.get_mut(name) {
                failures.paused_until = Tick::ZERO;
                failures.pauses = failures.pauses.saturating_sub(1);
            }
        }
        names
    }

    pub fn charged(&self, now: Tick, name: &ExecutorName) -> usize {
        self.failures.get(name).map_or(0, |it| it.unserved.values().filter(|until| now < **until).count())
    }

    pub fn is_paused(&self, now: Tick, name: &ExecutorName) -> bool {
        self.failures.get(name).is_some_and(|it| now < it.paused_until)
    }

    /// The next preparation at `name` gets twice the time.
    pub fn note_timeout(&mut self, name: &ExecutorName) {
        self.failures.entry(name.clone()).or_default().timeouts += 1;
    }

    pub fn time_to_prepare(&self, name: &ExecutorName, first: Duration) -> Duration {
        doubled(first, self.failures.get(name).map_or(0, |it| it.timeouts.min(MAX_DOUBLINGS)), Duration::MAX)
    }

    /// When the passing of time changes something for `name`.
    pub fn changes_at(&self, name: &ExecutorName) -> impl Iterator<Item = Tick> {
        self.failures.get(name).into_iter().flat_map(|it| it.unserved.values().copied().chain([it.paused_until]))
    }

    pub fn forget_old(&mut self, now: Tick) {
        for name in Vec::from_iter(self.forgotten_at.due(now).cloned()) {
            Arc::make_mut(&mut self.forgotten_at).remove(&name);
            self.failures.remove(&name);
        }
    }
}
