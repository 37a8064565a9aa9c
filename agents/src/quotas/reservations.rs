//! The reservations that this executor holds for callers while the cluster has a gateway or a manager of version 0.1.0.
//! They are in memory only.

use super::reserver::lock;
use super::{Held, Reserver};
use leasehold_model::compat::reservation::{ReservationId, ReservationState};
use leasehold_model::error::Refusal;
use leasehold_model::quota::MAX_TTL;
use leasehold_model::uses::Cost;
use leasehold_model::{ExecutorId, ExecutorName, InvalidValue, Tick};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_128;

/// The most reservations that are open at once.
const MAX_OPEN: usize = 65_536;
/// How many ended reservations are remembered, so that a repeated request gets the same answer.
const MAX_ENDED: usize = 16_384;

enum State {
    Open { held: Held, until: Tick, expiry: AbortHandle },
    Ended(ReservationState),
}

struct Entry {
    id: ReservationId,
    cost: Cost,
    state: State,
}

#[derive(Default)]
struct Table {
    by_key: HashMap<u128, Entry>,
    /// The oldest first.
    ended: VecDeque<u128>,
    last_serial: u64,
}

impl Table {
    /// The answer to a request whose idempotency key has been used.
    fn repeat(&self, key: u128, amount: u64, now: Tick) -> Option<Result<ReservationState, Refusal>> {
        let entry = self.by_key.get(&key)?;
        if entry.cost.amount != amount {
            let accepted = format!("{}, as in the first request with this idempotency key", entry.cost.amount);
            return Some(Err(Refusal::InvalidField(InvalidValue::new("amount", amount, accepted))));
        }
        Some(Ok(match &entry.state {
            State::Open { held, until, .. } if held.is_lost() || *until <= now => ReservationState::Gone,
            State::Open { until, .. } => ReservationState::Open { id: entry.id, ttl: until.since(now) },
            State::Ended(state) => *state,
        }))
    }

    /// Settles a reservation, once. Without `used`, all of it counts as used.
    fn end(&mut self, resource: &str, id: ReservationId, used: Option<u64>) -> ReservationState {
        let entry = self.by_key.get_mut(&id.key).filter(|entry| entry.id == id && entry.cost.resource == resource);
        let Some(entry) = entry else { return ReservationState::Gone };

        let state = match &mut entry.state {
            State::Ended(state) => return *state,
            State::Open { held, expiry, .. } => {
                expiry.abort();
                let used = if held.is_lost() { None } else { used };
                held.set_used(resource, used.unwrap_or(entry.cost.amount));
                used.map_or(ReservationState::Gone, |used| ReservationState::Closed { used })
            }
        };
        entry.state = State::Ended(state);

        if self.ended.len() >= MAX_ENDED
            && let Some(oldest) = self.ended.pop_front()
        {
            self.by_key.remove(&oldest);
        }
        self.ended.push_back(id.key);
        state
    }
}

/// A request to open a reservation.
pub(crate) struct Opening<'a> {
    pub(crate) cost: Cost,
    pub(crate) ttl: Duration,
    pub(crate) idempotency_key: &'a str,
    /// When the caller stops waiting.
    pub(crate) deadline: Tick,
}

/// The open reservations of one executor, and those that ended lately.
pub struct Reservations {
    reserver: Reserver,
    table: Arc<Mutex<Table>>,
}

impl Reservations {
    /// An empty table that reserves through `reserver`.
    #[must_use]
    pub fn new(reserver: Reserver) -> Self {
        Self { reserver, table: Arc::default() }
    }

    /// Reserves, once for each idempotency key. `admit` is called after the wait, and returns the executor's present id.
    pub(crate) async fn open(
        &self,
        Opening { cost, ttl, idempotency_key, deadline }: Opening<'_>,
        name: &ExecutorName,
        admit: impl FnOnce() -> Result<ExecutorId, Refusal>,
    ) -> Result<ReservationState, Refusal> {
        let clock = &self.reserver.clock;
        let ttl = ttl.min(MAX_TTL);
        let who = format!("{}\n{idempotency_key}", cost.resource);
        let key = xxh3_128(who.as_bytes());
        if let Some(answer) = lock(&self.table).repeat(key, cost.amount, clock.now()) {
            return answer;
        }

        let deadline = watch::Sender::new(deadline);
        let reserved = self.reserver.reserve(who, [cost.clone()].into(), deadline.subscribe()).await;

        let mut table = lock(&self.table);
        // Another attempt may have been served meanwhile.
        if let Some(answer) = table.repeat(key, cost.amount, clock.now()) {
            return answer;
        }

        let mut held = reserved.map_err(|failed| failed.refusal(name))?;
        if table.by_key.len() - table.ended.len() >= MAX_OPEN {
            let limit = MAX_OPEN as u64;
            return Err(Refusal::Overloaded { resource: "open reservations".to_owned(), used: limit, limit });
        }

        table.last_serial += 1;
        let id = ReservationId { executor: admit()?, key, serial: table.last_serial };
        held.set_spent(true);
        let expiry = self.expire(cost.resource.clone(), id, timeout(ttl, held.lost()));
        table.by_key.insert(key, Entry { id, cost, state: State::Open { held, until: clock.now().plus(ttl), expiry } });
        Ok(ReservationState::Open { id, ttl })
    }

    /// Reports what was used. Only the first report counts.
    pub(crate) fn close(&self, resource: &str, id: ReservationId, used: u64) -> ReservationState {
        lock(&self.table).end(resource, id, Some(used))
    }

    fn expire(&self, resource: String, id: ReservationId, when: impl Future + Send + 'static) -> AbortHandle {
        let table = Arc::downgrade(&self.table);
        let expiry = tokio::spawn(async move {
            when.await;
            if let Some(table) = table.upgrade() {
                lock(&table).end(&resource, id, None);
            }
        });
        expiry.abort_handle()
    }
}
