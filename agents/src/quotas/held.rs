//! The reservations of one call, settled together.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_actors::quotas::Reservation;
use std::collections::BTreeMap;

/// Reservations, each with the amount used so far. Dropping it settles them; what is not used goes back.
#[derive(Default)]
pub(crate) struct Held(Vec<(Reservation, u64)>);

impl Held {
    pub(super) fn push(&mut self, reservation: Reservation) {
        self.0.push((reservation, 0));
    }

    pub(super) fn into_single(mut self) -> Reservation {
        self.0.pop().expect("one cost was reserved").0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn amounts(&self) -> BTreeMap<String, u64> {
        self.0.iter().map(|(held, _)| (held.resource().to_owned(), held.amount())).collect()
    }

    /// The amount used so far, by quota. Unused quotas are left out.
    pub(super) fn used(&self) -> BTreeMap<String, u64> {
        let used = self.0.iter().filter(|(_, used)| *used > 0);
        used.map(|(held, used)| (held.resource().to_owned(), *used)).collect()
    }

    /// Counts everything as used, or nothing.
    pub(crate) fn set_spent(&mut self, spent: bool) {
        for (held, used) in &mut self.0 {
            *used = if spent { held.amount() } else { 0 };
        }
    }

    /// Counts `amount` of `resource` as used. Returns whether that resource is held.
    pub(crate) fn set_used(&mut self, resource: &str, amount: u64) -> bool {
        let Some((_, used)) = self.0.iter_mut().find(|(held, _)| held.resource() == resource) else { return false };
        *used = amount;
        true
    }

    pub(super) fn is_current(&self) -> bool {
        self.0.iter().all(|(held, _)| held.is_current())
    }

    /// Whether a slot was lost with the lease.
    pub(crate) fn is_lost(&self) -> bool {
        self.0.iter().any(|(held, _)| held.is_lost())
    }

    /// Resolves when a slot is lost with the lease.
    pub(super) fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut losses: FuturesUnordered<_> = self.0.iter().map(|(held, _)| held.lost()).collect();
        async move {
            if losses.next().await.is_none() {
                std::future::pending().await
            }
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        for (held, used) in self.0.drain(..) {
            if used == 0 { held.cancel() } else { held.used(used) }
        }
    }
}
