//! The turns that have run for long. `objects show` gives them, and `status` those that are stuck (U9).

use super::Owner;
use crate::wire::RunningTurn;
use leasehold_model::problem::Problem;
use leasehold_objects_storage::problems::{self, Shown};
use leasehold_objects_storage::{ObjectId, limits, lock};
use leasehold_shards::Lease;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// A turn is long from this age on, and long turns are reported this often.
pub const LONG_TURN: Duration = Duration::from_secs(1);
/// How many of the longest are reported.
pub const MAX_LONG_TURNS: usize = 32;
/// A call gives up after this long by default.
const STUCK: Duration = Duration::from_secs(30);

/// What the application reports of a long turn.
#[derive(Debug, Clone, Deserialize)]
pub struct LongTurn {
    /// The object's kind.
    pub kind: Arc<str>,
    /// The object's key.
    pub key: Arc<str>,
    /// The epoch under which it runs.
    pub epoch: u64,
    /// The rest.
    #[serde(flatten)]
    pub turn: RunningTurn,
}

struct Known {
    turn: RunningTurn,
    heard: Instant,
    problem: Option<Shown>,
}

/// By object and epoch.
#[derive(Default)]
pub(super) struct LongTurns(Mutex<HashMap<(ObjectId, u64), Known>>);

impl LongTurns {
    pub fn of(&self, object: &ObjectId, lease: &Lease) -> Option<RunningTurn> {
        let all = lock(&self.0);
        let Known { turn, heard, .. } = all.get(&(object.clone(), lease.epoch()))?;
        let since = heard.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        Some(RunningTurn { ms: turn.ms.saturating_add(since), ..turn.clone() })
    }
}

impl Owner {
    pub fn note_long_turns(&self, turns: Vec<LongTurn>) {
        let mut all = lock(&self.long_turns.0);
        let mut earlier = std::mem::take(&mut *all);
        for LongTurn { kind, key, epoch, turn } in turns.into_iter().take(MAX_LONG_TURNS) {
            let place = (ObjectId { kind, key }, epoch);
            let lease = self.shards.lease(self.shards.shard_of(&place.0.key)).filter(|lease| lease.epoch() == epoch);
            // The leader would refuse a renewal that names an invalid object.
            let Some(lease) = lease.filter(|_| is_valid(&place.0)) else { continue };
            let shown = earlier.remove(&place).and_then(|known| known.problem);
            let is_stuck = Duration::from_millis(turn.ms) >= STUCK;
            let problem = is_stuck.then(|| shown.unwrap_or_else(|| show_stuck(&lease, &place.0, &turn)));
            all.insert(place, Known { turn, heard: Instant::now(), problem });
        }
    }
}

fn is_valid(id: &ObjectId) -> bool {
    limits::check_name("kind", &id.kind).and(limits::check_keys(id, None)).is_ok()
}

fn show_stuck(lease: &Lease, id: &ObjectId, turn: &RunningTurn) -> Shown {
    let (kind, key, method) = (&*id.kind, &*id.key, turn.method.as_deref());
    tracing::warn!(kind, key, method, after = ?STUCK, "a turn is stuck");
    let advice = format!(
        "{} has run for over {STUCK:?}, and the key's other turns wait for it. Give its waits a timeout; \
         draining or restarting the executor cancels it",
        method.map_or_else(|| "a block".to_owned(), |name| format!("the method {name}"))
    );
    problems::show(lease, Problem::new("turn stuck", Some(problems::name(id)), &advice, false))
}
