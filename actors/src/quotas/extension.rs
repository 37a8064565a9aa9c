//! Methods of [`Quotas`] for Leasehold's own crates. They are in a trait, so that they stay out of a service's API.

use super::lane::Lanes;
use super::state::Shared;
use super::{QuotaError, Quotas, Reservation};
use crate::clock::SharedClock;
use leasehold_model::quota::Limit;
use prometheus_client::registry::Registry;
use std::sync::Arc;

/// More methods of [`Quotas`].
pub trait QuotasExt {
    /// A handle that refuses everything until a `LeaseHolder` with the same `clock` has a lease for it.
    #[must_use]
    fn new(clock: SharedClock) -> Self;

    /// The limit of the resource `name`, if this process knows that resource.
    fn limit(&self, name: &str) -> Option<Limit>;

    /// The error that a waiting reservation would get if its time ran out now. It changes nothing.
    fn exhausted(&self, name: &str, amount: u64) -> QuotaError;

    /// Whether `amount` can never be reserved, because the capacity `name` is spent and does not renew.
    fn is_spent(&self, name: &str, amount: u64) -> bool;

    /// Whether this process knows any resource.
    fn has_any(&self) -> bool;

    /// Like [`Quotas::reserve`], but fails if the budget is spent, and does not wait for it to renew. This is for tasks
    /// of an application in another language.
    fn reserve_unless_spent(
        &self,
        name: &str,
        amount: u64,
    ) -> impl Future<Output = Result<Reservation, QuotaError>> + Send;

    /// Shows the metrics in `registry`.
    fn register_metrics(&self, registry: &mut Registry);
}

impl QuotasExt for Quotas {
    fn new(clock: SharedClock) -> Self {
        Self { shared: Arc::new(Shared::new(Arc::clone(&clock))), lanes: Arc::new(Lanes::new()), clock }
    }

    fn limit(&self, name: &str) -> Option<Limit> {
        let (state, _) = self.shared.lock();
        state.accounts.get(name).map(|account| account.definition().limit)
    }

    fn exhausted(&self, name: &str, amount: u64) -> QuotaError {
        let (mut state, now) = self.shared.lock();
        match state.accounts.find(now, name) {
            Ok(account) => account.exhausted(now, amount),
            Err(error) => error,
        }
    }

    fn is_spent(&self, name: &str, amount: u64) -> bool {
        let (state, now) = self.shared.lock();
        state.accounts.get(name).is_some_and(|account| account.retry_after(now, amount).is_none())
    }

    fn has_any(&self) -> bool {
        let (mut state, _) = self.shared.lock();
        state.accounts.iter_mut().next().is_some()
    }

    async fn reserve_unless_spent(&self, name: &str, amount: u64) -> Result<Reservation, QuotaError> {
        self.wait_unless_spent(name, amount).await.inspect_err(|error| self.count(error))
    }

    fn register_metrics(&self, registry: &mut Registry) {
        self.add_metrics(registry);
    }
}
