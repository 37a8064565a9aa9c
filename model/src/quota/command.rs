//! The only ways to change the [`Ledger`]. Each checks the limit against the state that it is applied to, so a decision
//! that was made on an older state does no harm.

use super::{
    Definition, Holding, Kind, Ledger, Lingering, MAX_RESOURCES, Options, QuotaReport, ReservationCommand, Resource,
    ResourceName, Share, Usage, sum,
};
use crate::ids::{ExecutorId, ExecutorName, InvalidValue, Revision};
use crate::leader::millis;
use crate::state::{ClusterState, Executor};
use std::fmt;

/// How many credits of one resource are remembered.
const REMEMBERED_CREDITS: usize = 64;

/// Names one credit, so that it can be repeated after an unknown outcome.
pub type CreditId = uuid::Uuid;

/// What an operator asks for. Each can be repeated safely.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum QuotaChange {
    /// Defines or redefines a resource.
    Set(ResourceName, Definition),
    /// Makes a resource refuse all reservations.
    Remove(ResourceName),
    /// Gives back this much of the capacity that was written off, or forgives up to this much of a rate's debt.
    Credit(ResourceName, u64, CreditId),
    /// Frees the lingering slots of this executor, or of all.
    Free(ResourceName, Option<ExecutorName>),
}

impl fmt::Display for QuotaChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(name, to) => write!(f, "{name}: {}, {} when exhausted", to.limit, to.when_exhausted),
            Self::Remove(name) => write!(f, "{name}"),
            Self::Credit(name, amount, id) => write!(f, "{name}: {amount} ({id})"),
            Self::Free(name, None) => write!(f, "{name}"),
            Self::Free(name, Some(executor)) => write!(f, "{name}: {executor}"),
        }
    }
}

/// A change of one allotment of slots or capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct HoldingUpdate {
    /// The executor that has the allotment.
    pub executor: ExecutorId,
    /// The totals that it reported.
    pub usage: Usage,
    /// How much more it gets, if that much is free.
    pub more: u64,
}

/// A change of the ledger. Times are the leader's UTC clock in Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum QuotaCommand {
    /// An operator's change at this time.
    Change(QuotaChange, i64),
    /// Applies a configured definition at this time, unless it is the one that was applied last.
    Configure(ResourceName, Definition, i64),
    /// Stores totals, then grants more.
    Allot(ResourceName, Vec<HoldingUpdate>),
    /// Stores shares. A share is raised only as far as the rate is free.
    SetShares(ResourceName, Vec<(ExecutorId, Share)>),
    /// Stores what the next leader's bucket begins with.
    SaveBucket {
        /// The rate.
        resource: ResourceName,
        /// See [`Resource::saved_tokens`].
        tokens: u64,
        /// See [`Resource::debt`].
        debt: u64,
    },
    /// Changes the reservations of callers.
    Reservations(ResourceName, ReservationCommand),
    /// Returns all that a stopping executor has not spent. Its removal follows in the same batch.
    Close(ExecutorId, QuotaReport),
    /// Begins the period that contains this time, unless that is the stored one.
    NextPeriod(ResourceName, i64),
    /// Frees slots that have lingered long enough.
    EndLinger(ResourceName, Lingering),
}

impl QuotaCommand {
    /// Applies the command in the write of revision `next`. An error leaves `state` as it was.
    pub(crate) fn apply(&self, state: &mut ClusterState, next: Revision) -> Result<(), InvalidValue> {
        let ledger = &mut state.records.quotas;
        let executors = &state.executors;
        match self {
            Self::Change(QuotaChange::Set(name, definition), at_ms) => ledger.define(name, *definition, *at_ms)?,
            Self::Change(QuotaChange::Remove(name), _) => ledger.row(name)?.removed = true,
            Self::Change(QuotaChange::Credit(name, amount, id), _) => ledger.row(name)?.credit(*amount, *id)?,
            Self::Change(QuotaChange::Free(name, executor), _) => {
                ledger.row(name)?.lingering.retain(|it| executor.as_ref().is_some_and(|freed| *freed != it.name));
            }
            Self::Configure(name, definition, at_ms) => {
                if !ledger.is_configured(name, *definition) {
                    ledger.define(name, *definition, *at_ms).map_err(|it| it.within(&format!("quota.{name}")))?;
                    ledger.row(name)?.configured = Some(*definition);
                }
            }
            Self::Allot(name, updates) => {
                ledger.allot(name, updates.iter().filter(|it| executors.contains(it.executor)), next);
            }
            Self::SetShares(name, shares) => {
                ledger.set_shares(name, shares.iter().filter(|(id, _)| executors.contains(*id)));
            }
            Self::SaveBucket { resource, tokens, debt } => {
                let row = ledger.row(resource)?;
                row.saved_tokens = (*tokens).min(row.limit());
                row.debt = *debt;
            }
            Self::Reservations(name, command) => ledger.change_reservations(name, command, next),
            Self::Close(executor, report) => ledger.close(*executor, report),
            Self::NextPeriod(name, at_ms) => ledger.next_period(name, *at_ms),
            Self::EndLinger(name, over) => ledger.row(name)?.lingering.retain(|it| it != over),
        }
        Ok(())
    }
}

impl Holding {
    /// The part of `usage` that applies to this allotment. If `usage` reports on another allotment, its totals are
    /// ignored and only its demand is kept.
    pub(super) fn own(&self, usage: &Usage) -> Usage {
        if usage.number == self.number && self.number != 0 {
            *usage
        } else {
            Usage { demand: usage.demand, ..Usage::default() }
        }
    }

    /// This holding with the totals in `usage` merged in. Of each total, the greater counts.
    ///
    /// An executor can report a greater total granted than is stored: after it has used more than it held, and after
    /// the store was restored from a backup.
    pub(super) fn with_totals(mut self, usage: &Usage) -> Self {
        let usage = self.own(usage);
        self.granted = self.granted.max(usage.granted);
        self.spent = self.spent.max(usage.spent).min(self.out());
        self.returned = self.returned.max(usage.returned).min(self.granted - self.spent);
        self
    }
}

impl Resource {
    const fn new(definition: Definition) -> Self {
        Self {
            definition,
            configured: None,
            removed: false,
            period: 0,
            period_ends_ms: None,
            spent: 0,
            written_off: 0,
            lingering: Vec::new(),
            saved_tokens: 0,
            debt: 0,
            credits: Vec::new(),
        }
    }

    /// What can still be granted while `out` counts against the limit.
    pub(super) fn free(&self, out: u64) -> u64 {
        self.limit().saturating_sub(out)
    }

    fn credit(&mut self, amount: u64, id: CreditId) -> Result<(), InvalidValue> {
        match self.credits.iter().find(|(known, _)| *known == id) {
            Some((_, earlier)) if *earlier == amount => return Ok(()),
            Some((_, earlier)) => {
                return Err(InvalidValue::new("id", id, format!("a new id; this one credited {earlier}")));
            }
            None => {}
        }

        if self.definition.limit.kind() == Kind::Rate {
            if self.debt == 0 {
                let accepted = "a rate that the manager has a debt of; it takes over an executor's when that stops";
                return Err(InvalidValue::new("amount", amount, accepted));
            }
            self.debt = self.debt.saturating_sub(amount);
        } else if amount > self.written_off {
            let accepted = format!("at most the {} that is written off; `quota set` raises a limit", self.written_off);
            return Err(InvalidValue::new("amount", amount, accepted));
        } else {
            self.written_off -= amount;
        }

        self.credits.push((id, amount));
        if self.credits.len() > REMEMBERED_CREDITS {
            self.credits.remove(0);
        }
        Ok(())
    }
}

impl Ledger {
    fn row(&mut self, name: &ResourceName) -> Result<&mut Resource, InvalidValue> {
        let unknown = self.unknown(name);
        self.resources.get_mut(name).ok_or(unknown)
    }

    fn keys(&self, name: &ResourceName) -> Vec<(ResourceName, ExecutorId)> {
        self.holdings(name).map(|(executor, _)| (name.clone(), executor)).collect()
    }

    fn held_by(&self, executor: ExecutorId) -> Vec<(ResourceName, Kind, Holding)> {
        let held = |(name, row): (&ResourceName, &Resource)| {
            Some((name.clone(), row.definition.limit.kind(), *self.holding(name, executor)?))
        };
        self.resources().filter_map(held).collect()
    }

    pub(super) fn is_configured(&self, name: &ResourceName, definition: Definition) -> bool {
        self.resource(name).is_some_and(|row| row.configured == Some(definition))
    }

    /// Defines or redefines a resource. What is spent and held stays, so a redefinition refills nothing.
    fn define(&mut self, name: &ResourceName, definition: Definition, at_ms: i64) -> Result<(), InvalidValue> {
        let limit = Options::from(definition).definition()?.limit;
        if self.resource(name).is_none() {
            self.make_room(name)?;
            self.resources.insert(name.clone(), Resource::new(definition));
        }

        let row = self.row(name)?;
        let before = row.definition.limit;
        if before.kind() != limit.kind() {
            let accepted = format!("a {}, as {name} is one; another kind needs another name", before.kind());
            return Err(InvalidValue::new(limit.kind().as_str(), limit, accepted));
        }

        if before.renews() != limit.renews() || row.period_ends_ms.is_none() {
            row.period_ends_ms = limit.renews().map(|renews| renews.period_end(at_ms));
        }
        row.saved_tokens = row.saved_tokens.min(row.limit()).min(limit.most_at_once());
        row.definition = definition;
        row.removed = false;

        for key in self.keys(name) {
            let holding = self.holdings.get_mut(&key).expect("the key was just listed");
            holding.linger_ms = holding.linger_ms.max(millis(limit.linger()));
        }
        Ok(())
    }

    /// Makes room for a new resource. A full ledger forgets a removed resource of which nothing is held.
    fn make_room(&mut self, name: &ResourceName) -> Result<(), InvalidValue> {
        if self.resources.len() < MAX_RESOURCES {
            return Ok(());
        }
        let unused = |name| {
            self.holdings(name).all(|(_, row)| row.unspent() == 0 && row.share == Share::default())
                && self.reservations.of(name).next().is_none()
        };
        let forgotten = self.resources().find(|(name, row)| row.removed && row.lingering.is_empty() && unused(name));
        let full =
            || InvalidValue::new("resource", name, format!("at most {MAX_RESOURCES} resources; remove one first"));
        let forgotten = forgotten.ok_or_else(full)?.0.clone();
        self.drop_holdings(&forgotten);
        self.resources.remove(&forgotten);
        Ok(())
    }

    fn drop_holdings(&mut self, name: &ResourceName) {
        for key in self.keys(name) {
            self.holdings.remove(&key);
        }
    }

    fn next_period(&mut self, name: &ResourceName, at_ms: i64) {
        let Some(row) = self.resources.get_mut(name) else { return };
        let end = row.definition.limit.renews().map(|renews| renews.period_end(at_ms));
        if row.period_ends_ms != end {
            row.period_ends_ms = end;
            row.period += 1;
            row.spent = 0;
            row.written_off = 0;
            self.drop_holdings(name);
            self.reservations.begin_period(name);
        }
    }

    /// Stores the reported totals first, so that what was returned is free. Then grants each increase that fits.
    fn allot<'a>(
        &mut self,
        name: &ResourceName,
        updates: impl Iterator<Item = &'a HoldingUpdate> + Clone,
        next: Revision,
    ) {
        for update in updates.clone() {
            if let Some(row) = self.holdings.get_mut(&(name.clone(), update.executor)) {
                *row = row.with_totals(&update.usage);
            }
        }

        let Some(resource) = self.resource(name) else { return };
        let mut free = resource.free(self.out(name));
        let linger = resource.definition.limit.linger();
        for &HoldingUpdate { executor, more, .. } in updates {
            if more == 0 || more > free {
                continue;
            }
            let mut row =
                self.holding(name, executor).copied().unwrap_or(Holding { number: next.0, ..Holding::default() });
            if row.out() == 0 {
                row.linger_ms = millis(linger);
            }
            row.granted = row.granted.saturating_add(more);
            free -= more;
            self.holdings.insert((name.clone(), executor), row);
        }
    }

    /// Lowers shares first. Then raises the others as far as the rate is free.
    fn set_shares<'a>(&mut self, name: &ResourceName, shares: impl Iterator<Item = &'a (ExecutorId, Share)> + Clone) {
        for (executor, share) in shares.clone() {
            if let Some(row) = self.holdings.get_mut(&(name.clone(), *executor)) {
                row.share = row.share.at_most(*share);
            }
        }

        let Some(resource) = self.resource(name) else { return };
        let mut free = resource.whole_rate().minus(self.shared(name));
        for (executor, share) in shares {
            let key = (name.clone(), *executor);
            let mut row = self.holdings.remove(&key).unwrap_or_default();
            let more = share.minus(row.share).at_most(free);
            row.share = row.share.plus(more);
            free = free.minus(more);
            if row.share != Share::default() {
                self.holdings.insert(key, row);
            }
        }
    }

    /// Returns all that a stopping executor is not using. Capacity that is in use counts as spent.
    ///
    /// If the report has another allotment's number, the executor never heard of this one and has used none of it.
    fn close(&mut self, executor: ExecutorId, report: &QuotaReport) {
        for (name, kind, row) in self.held_by(executor) {
            let usage = report.usage.get(&name).map(|usage| row.own(usage)).unwrap_or_default();
            let mut row = row.with_totals(&usage);
            row.returned += row.unspent().saturating_sub(usage.in_use);
            if kind == Kind::Capacity {
                row.spent = row.out();
            }
            self.holdings.insert((name, executor), row);
        }
    }

    /// Ends the allotments of an executor that is removed. Its shares become free, its slots become free or linger, and
    /// its unspent capacity is written off.
    pub(crate) fn remove_executor(&mut self, executor: ExecutorId, gone: &Executor, since: Revision) {
        for (name, kind, row) in self.held_by(executor) {
            let resource = self.resources.get_mut(&name).expect("the resource was just listed");
            match kind {
                Kind::Capacity => {
                    resource.spent = sum([resource.spent, row.spent]);
                    resource.written_off = sum([resource.written_off, row.unspent()]);
                }
                Kind::Concurrency if row.linger_ms > 0 && row.out() > 0 => {
                    resource.lingering.push(Lingering {
                        since,
                        executor,
                        name: gone.name.clone(),
                        slots: row.out(),
                        linger_ms: row.linger_ms,
                    });
                }
                Kind::Concurrency | Kind::Rate => {}
            }
            self.holdings.remove(&(name, executor));
        }
    }
}
