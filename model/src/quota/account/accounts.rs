//! All quota accounts of one executor. This module also decides which grants are applied to them, since grants can
//! arrive late or from a former leader.

use super::{Account, QuotaError};
use crate::ids::{GrantSeq, ManagerId};
use crate::lease::Allowance;
use crate::quota::{Catalog, QuotaGrant, QuotaReport, ResourceName, Usage};
use crate::time::Tick;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An unknown name is cut to this many characters before it is compared or shown. No valid name is as long.
const SHOWN_NAME: usize = 80;

/// What the lease holder knows about a grant to its present life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Receipt {
    /// Who granted.
    pub manager: ManagerId,
    /// Whether the executor follows that manager. `false` for a late answer of another one.
    pub followed: bool,
    /// The grant's number.
    pub seq: GrantSeq,
    /// The instant before the request was sent.
    pub noted: Tick,
    /// When the lease of this grant ends.
    pub expires: Tick,
    /// When the executor's lease ends, with this grant taken into account.
    pub deadline: Tick,
    /// What clock rates may differ by.
    pub allowance: Allowance,
}

/// One executor's accounts. An account, once made, stays: its reservations may still be open.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Accounts {
    accounts: BTreeMap<ResourceName, Account>,
    /// The catalog's version, and the catalog.
    catalog: Option<(u64, Arc<Catalog>)>,
    /// The newest grant that was applied.
    heard: Option<(ManagerId, GrantSeq)>,
    deadline: Tick,
    last_report: QuotaReport,
    /// Whether a renewal was asked for or sent, and no grant has come since. The lease holder retries it if it fails.
    renewing: bool,
}

impl Accounts {
    /// The account to reserve from.
    ///
    /// # Errors
    /// There is no lease, or no such resource.
    pub fn find(&mut self, now: Tick, name: &str) -> Result<&mut Account, QuotaError> {
        let resource = || name.chars().take(SHOWN_NAME).collect::<String>();
        if now >= self.deadline {
            return Err(QuotaError::NoLease { resource: resource() });
        }
        let Some((_, catalog)) = &self.catalog else { return Err(QuotaError::NoQuotas { resource: resource() }) };
        if catalog.removed.contains(name) {
            return Err(QuotaError::Removed { resource: resource() });
        }
        self.accounts.get_mut(name).filter(|account| !account.terms.removed).ok_or_else(|| catalog.unknown(&resource()))
    }

    /// The account of a resource that is or was defined.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Account> {
        self.accounts.get(name)
    }

    /// Like [`Accounts::get`], to settle a reservation or give one up.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Account> {
        self.accounts.get_mut(name)
    }

    /// Every account, by name.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Account> {
        self.accounts.values_mut()
    }

    /// Applies a grant. Only the newest grant of the manager that is followed changes an allotment.
    pub fn hear(&mut self, now: Tick, receipt: &Receipt, grant: Option<&QuotaGrant>) {
        if !receipt.followed {
            return;
        }

        self.renewing = false;
        match self.heard.filter(|(manager, _)| *manager == receipt.manager) {
            Some((_, seq)) if receipt.seq <= seq => return self.set_deadline(now, receipt.deadline),
            Some(_) => {}
            None => {
                for account in self.iter_mut() {
                    account.follow_another_manager();
                }
            }
        }

        self.heard = Some((receipt.manager, receipt.seq));
        self.deadline = receipt.deadline;
        self.take_catalog(grant);
        for (name, account) in &mut self.accounts {
            let definition = self.catalog.as_ref().and_then(|(_, catalog)| catalog.resources.get(name)).copied();
            let allotment = grant.and_then(|grant| grant.allotments.get(name)).copied().unwrap_or_default();
            account.hear(now, receipt, definition, &allotment);
        }
    }

    fn take_catalog(&mut self, grant: Option<&QuotaGrant>) {
        match grant {
            None => self.catalog = None,
            Some(QuotaGrant { catalog: None, .. }) => {}
            Some(QuotaGrant { catalog: Some(catalog), catalog_version, .. }) => {
                for (name, definition) in &catalog.resources {
                    self.accounts.entry(name.clone()).or_insert_with(|| Account::new(name.clone(), *definition));
                }
                self.catalog = Some((*catalog_version, Arc::clone(catalog)));
            }
        }
    }

    /// Sets the end of the lease. A `deadline` that has passed ends the lease now.
    pub fn set_deadline(&mut self, now: Tick, deadline: Tick) {
        self.deadline = deadline;
        for account in self.iter_mut() {
            account.move_deadline(now, deadline);
            account.advance(now);
        }
    }

    /// Forgets every allotment, because the registration is gone.
    pub fn begin_life(&mut self, now: Tick) {
        self.set_deadline(now, Tick::ZERO);
        self.heard = None;
        for account in self.iter_mut() {
            account.begin_life(now);
        }
    }

    /// The report for a renewal that is sent now.
    pub fn report(&mut self, now: Tick) -> QuotaReport {
        self.renewing = true;
        let all = self.accounts.iter_mut().map(|(name, account)| (name.clone(), account.report(now)));
        let usage: BTreeMap<_, _> = all.filter(|(_, usage)| *usage != Usage::default()).collect();
        self.last_report = QuotaReport {
            number: self.last_report.number + u64::from(usage != self.last_report.usage),
            catalog_version: self.catalog.as_ref().map_or(0, |(version, _)| *version),
            usage,
        };
        self.last_report.clone()
    }

    /// Ends the lease, and returns the report for `Deregister`.
    pub fn final_report(&mut self, now: Tick) -> QuotaReport {
        self.set_deadline(now, Tick::ZERO);
        self.report(now)
    }

    /// Whether an early renewal may start. Only one runs at a time, however many resources want one, and none starts
    /// without a lease.
    #[must_use]
    pub fn may_renew(&self, now: Tick) -> bool {
        !self.renewing && now < self.deadline
    }

    /// Returns whether the caller should renew early now. After returning `true` once, it returns `false` until the
    /// next grant arrives.
    pub fn start_renewal(&mut self, now: Tick) -> bool {
        let due = self.may_renew(now) && self.accounts.values().any(|account| account.renew_at() <= now);
        self.renewing |= due;
        due
    }
}
