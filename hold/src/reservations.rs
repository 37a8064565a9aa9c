//! The application's reservations, by the line that asked for each.

use crate::protocol::{Claim, Reply, Reserve, Settle, millis};
use leasehold_actors::quotas::QuotasExt;
use leasehold_model::quota::Limit;
use leasehold_shards::{QuotaError, Quotas, Reservation};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// Reservations that may be held or waited for.
pub(crate) const MAX_OPEN: usize = 65_536;

#[derive(Default)]
pub(crate) struct Reservations {
    held: BTreeMap<u64, Reservation>,
    waiting: BTreeMap<u64, AbortHandle>,
    waits: JoinSet<(u64, Result<Reservation, QuotaError>)>,
}

impl Reservations {
    /// Begins to reserve. Returns a refusal if it cannot; else [`Self::next`] gives the reply.
    pub(crate) fn reserve(
        &mut self,
        quotas: &Quotas,
        Reserve { line, quota, amount, wait_ms, task }: Reserve,
    ) -> Option<Reply> {
        if self.held.contains_key(&line) || self.waiting.contains_key(&line) {
            return Some(Reply::refusal(line, "INVALID_FIELD", "line: another reservation has this number"));
        }
        if self.held.len() + self.waiting.len() >= MAX_OPEN {
            return Some(Reply::refusal(line, "OVERLOADED", format!("{MAX_OPEN} reservations are open; end some")));
        }
        let (quotas, patience) = (quotas.clone(), wait_ms.map_or(Duration::MAX, Duration::from_millis));
        let wait = self.waits.spawn(async move {
            match task && wait_ms.is_none() {
                true => (line, quotas.reserve_unless_spent(&quota, amount).await),
                false => (line, quotas.reserve_within(&quota, amount, patience).await),
            }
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
                    let (code, retry_after_ms) = (error.code(), error.retry_after().map(millis));
                    return Reply::Error { to: Some(line), code, message: error.to_string(), retry_after_ms };
                }
                (None, outcome) => outcome.into_iter().for_each(Reservation::cancel),
            }
        }
    }

    pub(crate) fn settle(&mut self, Settle { reservation, used }: Settle) {
        self.waiting.remove(&reservation).inspect(|wait| wait.abort());
        if let (Some(reservation), Some(used)) = (self.held.remove(&reservation), used) {
            reservation.used(used);
        }
    }

    /// Ends what `claim` does not list. Its `settle` was lost with a connection.
    pub(crate) fn hear(&mut self, claim: &Claim) {
        self.held.retain(|line, _| claim.reservations.contains(line));
        let unlisted = self.waiting.extract_if(.., |line, _| !claim.reservations.contains(line));
        unlisted.for_each(|(_, wait)| wait.abort());
    }

    /// Ends every wait. Its connection has ended.
    pub(crate) fn stop_waiting(&mut self) {
        std::mem::take(&mut self.waiting).values().for_each(AbortHandle::abort);
    }

    /// Frees the slots of an application that has been `silent` for longer than they linger.
    pub(crate) fn expire(&mut self, quotas: &Quotas, silent: Duration) {
        let linger = |reservation: &Reservation| quotas.limit(reservation.resource()).map(Limit::linger);
        self.held.retain(|_, reservation| !reservation.holds_slots() || linger(reservation) > Some(silent));
    }

    pub(crate) fn lost(&self) -> Vec<u64> {
        self.held.iter().filter(|(_, reservation)| reservation.is_lost()).map(|(line, _)| *line).collect()
    }
}
