//! A stand-in for the manager and the lease holder, to test code that uses [`Quotas`].

use super::QuotasExt;
use super::{QuotaKeeper, Quotas};
use crate::clock::VirtualClock;
use futures::StreamExt;
use leasehold_model::lease::Allowance;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::quota::account::Receipt;
use leasehold_model::quota::{Allotment, Catalog, Definition, Limit, QuotaGrant, ResourceName, Share, Supply, Usage};
use leasehold_model::{GrantSeq, ManagerId, Tick};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::task::JoinHandle;

/// Grants every limit in full to one process. It runs on tokio's clock, which may be paused. Capacities do not renew.
pub struct TestManager {
    quotas: Quotas,
    granter: Arc<Mutex<Granter>>,
    task: JoinHandle<()>,
}

struct Granter {
    keeper: QuotaKeeper,
    catalog: Catalog,
    seq: u64,
    deadline: Tick,
}

impl TestManager {
    /// Starts with a live lease and no resources.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn start() -> Self {
        let quotas = Quotas::new(Arc::new(VirtualClock::start()));
        let keeper = QuotaKeeper::new(&quotas);
        let renewals = keeper.early_renewals();

        let granter =
            Arc::new(Mutex::new(Granter { keeper, catalog: Catalog::default(), seq: 0, deadline: Tick::NEVER }));
        lock(&granter).grant(None);

        let renewed = Arc::clone(&granter);
        let task = tokio::spawn(renewals.for_each(move |()| {
            lock(&renewed).grant(None);
            std::future::ready(())
        }));
        Self { quotas, granter, task }
    }

    /// The handle to give to the code under test.
    #[must_use]
    pub fn quotas(&self) -> Quotas {
        self.quotas.clone()
    }

    /// Defines or redefines a resource. A new rate starts with a full burst.
    ///
    /// # Panics
    /// If `name` is not a valid name.
    pub fn define(&self, name: &str, definition: Definition) {
        let name = ResourceName::new(name).unwrap_or_else(|error| panic!("{error}"));
        let mut granter = lock(&self.granter);
        let is_new = granter.catalog.resources.insert(name.clone(), definition).is_none();
        granter.grant(is_new.then_some(&name));
    }

    /// Ends the lease: slots are lost, and nothing is reserved until [`register`](Self::register).
    pub fn end_lease(&self) {
        let mut granter = lock(&self.granter);
        granter.deadline = Tick::ZERO;
        granter.keeper.end_lease();
    }

    /// Grants a lease again. What was spent stays spent, and a lost slot is free once its reservation is dropped.
    pub fn register(&self) {
        let mut granter = lock(&self.granter);
        granter.deadline = Tick::NEVER;
        granter.grant(None);
    }
}

impl Granter {
    /// Answers one renewal. `new` names a resource that was just defined.
    fn grant(&mut self, new: Option<&ResourceName>) {
        self.seq += 1;
        let report = self.keeper.report();
        let allotments = self.catalog.resources.iter().map(|(name, definition)| {
            let usage = report.usage.get(name).copied().unwrap_or_default();
            (name.clone(), whole(definition.limit, &usage, new == Some(name)))
        });

        let catalog = Some(Arc::new(self.catalog.clone()));
        let grant = QuotaGrant { catalog_version: self.seq, catalog, allotments: allotments.collect() };
        let receipt = Receipt {
            manager: ManagerId::from_u128(1),
            followed: true,
            seq: GrantSeq(self.seq),
            noted: Tick::ZERO,
            expires: self.deadline,
            deadline: self.deadline,
            allowance: Allowance::default(),
        };
        self.keeper.hear(&receipt, Some(&grant));
    }
}

/// An allotment of the whole `limit`. If a reservation still waits, the supply is reported as exhausted.
fn whole(limit: Limit, usage: &Usage, is_new: bool) -> Allotment {
    let supply =
        if usage.demand.total > 0 { Supply::Exhausted { available: 0, retry_after: None } } else { Supply::Open };

    match limit {
        Limit::Rate { rate, burst } => Allotment {
            share: Share { rate: rate.nanos_per_second(), burst },
            tokens: if is_new { burst } else { 0 },
            used: burst.saturating_sub(usage.demand.tokens),
            supply,
            ..Allotment::default()
        },
        Limit::Concurrency { slots: most, .. } | Limit::Capacity { amount: most, .. } => Allotment {
            number: 1,
            granted: most.saturating_add(usage.returned),
            keep: Some(most.saturating_sub(usage.spent)),
            used: usage.spent + usage.in_use,
            supply,
            ..Allotment::default()
        },
    }
}

fn lock(granter: &Mutex<Granter>) -> MutexGuard<'_, Granter> {
    granter.lock().unwrap_or_else(abort_or_recover)
}

impl Drop for TestManager {
    fn drop(&mut self) {
        self.end_lease();
        self.task.abort();
    }
}

impl fmt::Debug for TestManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestManager").finish_non_exhaustive()
    }
}
