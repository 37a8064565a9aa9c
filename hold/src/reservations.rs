//! Keeps the application's reservations of quotas. Each is known by the number of the line that asked for it.

use crate::protocol::{Claim, Reply, Reserve, Settle, millis};
use leasehold_actors::quotas::QuotasExt;
use leasehold_model::quota::Limit;
use leasehold_objects_storage::error::Facts;
use leasehold_shards::{QuotaError, Quotas, Reservation};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// The most reservations that are held or waited for.
pub(crate) const MAX_OPEN: usize = 65_536;

#[derive(Default)]
pub(crate) struct Reservations {
    held: BTreeMap<u64, Reservation>,
    waiting: BTreeMap<u64, AbortHandle>,
    waits: JoinSet<(u64, Result<Reservation, QuotaError>)>,
}

impl Reservations {
    /// Starts a reservation in the background. [`Self::next`] later returns its reply. If the reservation cannot be
    /// started, this returns the refusal at once.
    pub(crate) fn reserve(&mut self, quotas: &Quotas, request: Reserve) -> Option<Reply> {
        let Reserve { line, quota, amount, wait_ms, task } = request;
        if self.held.contains_key(&line) || self.waiting.contains_key(&line) {
            return Some(Reply::refusal(line, "INVALID_FIELD", "line: another reservation has this number"));
        }
        if self.held.len() + self.waiting.len() >= MAX_OPEN {
            return Some(Reply::refusal(line, "OVERLOADED", format!("{MAX_OPEN} reservations are open; end some")));
        }

        let quotas = quotas.clone();
        let patience = wait_ms.map_or(Duration::MAX, Duration::from_millis);
        let wait = self.waits.spawn(async move {
            let outcome = if task && wait_ms.is_none() {
                quotas.reserve_unless_spent(&quota, amount).await
            } else {
                quotas.reserve_within(&quota, amount, patience).await
            };
            (line, outcome)
        });
        self.waiting.insert(line, wait);
        None
    }

    /// The reply to the next wait that ends. Cancel safe.
    pub(crate) async fn next(&mut self) -> Reply {
        loop {
            let Some(ended) = self.waits.join_next().await else { return std::future::pending().await };
            // An error is a wait that was aborted.
            let Ok((line, outcome)) = ended else { continue };
            match (self.waiting.remove(&line), outcome) {
                (Some(_), Ok(reservation)) => {
                    let slots = reservation.holds_slots();
                    self.held.insert(line, reservation);
                    return Reply::Reserved { to: line, slots };
                }
                (Some(_), Err(error)) => {
                    let code = error.code();
                    let retry_after_ms = error.retry_after().map(millis);
                    let message = error.to_string();
                    return Reply::Error { to: Some(line), code, message, retry_after_ms, facts: Facts::default() };
                }
                // The application no longer waits for it.
                (None, Ok(reservation)) => reservation.cancel(),
                (None, Err(_)) => {}
            }
        }
    }

    /// Ends a reservation, or the wait for it.
    pub(crate) fn settle(&mut self, request: Settle) {
        if let Some(wait) = self.waiting.remove(&request.reservation) {
            wait.abort();
        }
        if let Some(reservation) = self.held.remove(&request.reservation)
            && let Some(used) = request.used
        {
            reservation.used(used);
        }
    }

    /// Ends the reservations that `claim` does not list. Their `settle` lines were lost with a connection.
    pub(crate) fn hear(&mut self, claim: &Claim) {
        self.held.retain(|line, _| claim.reservations.contains(line));
        let unlisted = self.waiting.extract_if(.., |line, _| !claim.reservations.contains(line));
        for (_, wait) in unlisted {
            wait.abort();
        }
    }

    /// Ends every wait, because the connection that asked has ended.
    pub(crate) fn stop_waiting(&mut self) {
        for wait in std::mem::take(&mut self.waiting).into_values() {
            wait.abort();
        }
    }

    /// Frees the concurrency slots of a silent application. `silent` is how long it has been silent. A reservation
    /// keeps its slots only while that is less than its quota's `linger`.
    pub(crate) fn expire(&mut self, quotas: &Quotas, silent: Duration) {
        let linger = |reservation: &Reservation| quotas.limit(reservation.resource()).map(Limit::linger);
        self.held.retain(|_, reservation| !reservation.holds_slots() || linger(reservation) > Some(silent));
    }

    pub(crate) fn lost(&self) -> Vec<u64> {
        self.held.iter().filter(|(_, reservation)| reservation.is_lost()).map(|(line, _)| *line).collect()
    }
}
