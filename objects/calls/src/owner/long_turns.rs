//! Shows operators the turns that keep an object for long, since all other turns of its key wait for them.
//!
//! The application reports its long turns once a second. `objects show` asks for them, and `status` lists those that
//! are *stuck*: they have run for so long that callers give up.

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
/// The most long turns in one report. The longest are chosen.
pub const MAX_LONG_TURNS: usize = 32;
/// A turn is stuck from this age on. It is the default timeout of a call.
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
    /// Its age, its method and its queue.
    #[serde(flatten)]
    pub turn: RunningTurn,
}

struct Known {
    turn: RunningTurn,
    /// When the application reported it.
    heard: Instant,
    problem: Option<Shown>,
}

/// The last reported turns, by object and epoch.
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
            let object = &place.0;
            let Some(lease) = self.shards.lease(self.shards.shard_of(&object.key)) else { continue };
            // Skip turns of another epoch, and objects with invalid names. Problems are sent to the leader with the
            // lease's renewal, and an invalid name would make the leader refuse the whole renewal.
            if lease.epoch() != epoch || !is_valid(object) {
                continue;
            }

            let shown = earlier.remove(&place).and_then(|known| known.problem);
            let is_stuck = Duration::from_millis(turn.ms) >= STUCK;
            let problem =
                if is_stuck { Some(shown.unwrap_or_else(|| show_stuck(&lease, object, &turn))) } else { None };
            all.insert(place, Known { turn, heard: Instant::now(), problem });
        }
    }
}

fn is_valid(id: &ObjectId) -> bool {
    limits::check_name("kind", &id.kind).and(limits::check_keys(id, None)).is_ok()
}

fn show_stuck(lease: &Lease, id: &ObjectId, turn: &RunningTurn) -> Shown {
    let method = turn.method.as_deref();
    tracing::warn!(kind = &*id.kind, key = &*id.key, method, after = ?STUCK, "a turn is stuck");

    let advice = format!(
        "{} has run for over {STUCK:?}, and the key's other turns wait for it. Give its waits a timeout; \
         draining or restarting the executor cancels it",
        method.map_or_else(|| "a block".to_owned(), |name| format!("the method {name}"))
    );
    problems::show(lease, Problem::new("turn stuck", Some(problems::name(id)), &advice, false))
}
