//! Connects the `LeaseHolder` to [`Quotas`]: it passes grants to the accounts, and collects their reports for renewals.

use super::Quotas;
use super::state::Shared;
use crate::holder::lease_holder::nap;
use futures::Stream;
use leasehold_model::Tick;
use leasehold_model::quota::account::{Accounts, Receipt};
use leasehold_model::quota::{Kind, QuotaGrant, QuotaReport};
use std::sync::Arc;

/// The `LeaseHolder`'s handle on the accounts. Dropping it ends their lease.
pub(crate) struct QuotaKeeper(Arc<Shared>);

impl QuotaKeeper {
    pub(crate) fn new(quotas: &Quotas) -> Self {
        Self(Arc::clone(&quotas.shared))
    }

    /// Applies the answer to a registration or a renewal.
    pub(crate) fn hear(&self, receipt: &Receipt, grant: Option<&QuotaGrant>) {
        self.0.change_all(|accounts, now| {
            let slots = accounts.iter_mut().filter(|account| account.kind() == Kind::Concurrency);
            let before: Vec<_> =
                slots.map(|it| (it.name().clone(), it.ticket(1), it.held_until(it.ticket(1)))).collect();

            accounts.hear(now, receipt, grant);

            // A slot is one unit of a concurrency limit. Wake the callers that wait for the loss of their slots only if
            // this grant brings that loss forward. Most grants only extend the lease.
            let is_shortened = before.into_iter().any(|(name, ticket, until)| {
                accounts.get(name.as_str()).is_some_and(|account| account.held_until(ticket) < until)
            });
            if is_shortened {
                self.0.lease_changed.notify_waiters();
            }
        });
    }

    /// Moves the accounts' deadline after witnesses have extended the lease.
    pub(crate) fn extend_lease(&self, deadline: Tick) {
        self.0.change_all(|accounts, now| accounts.set_deadline(now, deadline));
    }

    pub(crate) fn end_lease(&self) {
        self.0.change_all(|accounts, now| accounts.set_deadline(now, Tick::ZERO));
        self.0.lease_changed.notify_waiters();
    }

    /// Resets the accounts for a new registration of the executor.
    pub(crate) fn begin_life(&self) {
        self.end_lease();
        self.0.change_all(Accounts::begin_life);
    }

    pub(crate) fn report(&self) -> QuotaReport {
        self.0.change_all(Accounts::report)
    }

    pub(crate) fn final_report(&self) -> QuotaReport {
        self.end_lease();
        self.0.change_all(Accounts::final_report)
    }

    /// Yields whenever an early renewal is due. The stream also drives the timer that serves callers who wait for a
    /// rate limit, so it must be polled all the time.
    pub(crate) fn early_renewals(&self) -> impl Stream<Item = ()> + Send + use<> {
        futures::stream::unfold(Arc::clone(&self.0), |shared| async {
            renewal_due(&shared).await;
            shared.counters.early_renewals.inc();
            Some(((), shared))
        })
    }
}

/// Serves waiting reservations as their time comes, and returns when an account needs an early renewal.
async fn renewal_due(shared: &Shared) {
    loop {
        let (now, at) = {
            let (mut state, now) = shared.lock();
            state.advance(now);
            if state.accounts.start_renewal(now) {
                return;
            }
            (now, state.arm(now))
        };

        if at == Tick::NEVER {
            shared.timer.notified().await;
        } else {
            tokio::time::timeout(nap(now, at), shared.timer.notified()).await.ok();
        }
    }
}

impl Drop for QuotaKeeper {
    fn drop(&mut self) {
        self.end_lease();
    }
}
