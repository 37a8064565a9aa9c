//! Warns the operator of errors that the gateway answers itself, which the service's own log cannot show.

use super::access_log::{Description, Visit};
use crate::problem::Problem;
use leasehold_rpc::server::{LogBudget, Peer};
use std::collections::BTreeMap;
use std::sync::{Mutex, Once, PoisonError};
use tokio::time::Instant;

/// The most warnings per minute. Each reason has its own limit, so that a flood of bad requests hides no outage.
pub(super) const LINES_PER_MINUTE: u32 = 10;

/// The warnings of one gateway.
pub(super) struct ErrorLog {
    budgets: Mutex<BTreeMap<&'static str, LogBudget<LINES_PER_MINUTE>>>,
    untrusted_proxy: Once,
}

impl ErrorLog {
    pub(super) const fn new() -> Self {
        Self { budgets: Mutex::new(BTreeMap::new()), untrusted_proxy: Once::new() }
    }

    /// Logs an error that the gateway answers itself, with the names and addresses that its caller is not told.
    pub(super) fn failed(&self, problem: &Problem, visit: &Visit, describe: impl FnOnce() -> Description) {
        let mut budgets = self.budgets.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(skipped) = budgets.entry(problem.reason()).or_default().take(Instant::now()) else { return };
        drop(budgets);

        let request = describe();
        tracing::warn!(
            caller = request.caller.map(display),
            method = %request.method,
            path = request.path,
            status = problem.status().as_u16(),
            error = problem.reason(),
            detail = problem.detail(),
            cause = visit.cause,
            shard = visit.shard.map(|shard| shard.0),
            owner = visit.owner.as_ref().map(|owner| display(&owner.name)),
            address = visit.owner.as_ref().map(|owner| display(&owner.address)),
            request_id = request.id,
            skipped = (skipped > 0).then_some(skipped),
            "the gateway answered a request with an error"
        );
    }

    /// Warns once that forwarding headers were dropped.
    pub(super) fn dropped_forwarding_headers(&self, peer: &Peer) {
        self.untrusted_proxy.call_once(|| {
            tracing::warn!(
                from = peer.host().map(display),
                "forwarding headers such as X-Forwarded-For and X-Forwarded-Proto were dropped; if this address is your \
                 load balancer, list it in route.trusted_proxies"
            );
        });
    }
}
