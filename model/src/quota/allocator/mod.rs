//! The leader's side of quotas: who wants what, and who is to get or return it. None of this outlasts the leadership.
//!
//! Each resource has a *pool*, which divides it among its *users*. Slots and capacities have a pool in `counted`, and
//! rates one in `rate`. A pool *plans* on the committed state, and has at most one write in flight. Grants are read
//! from the committed state, so nothing is granted before it is stored, and no renewal waits for a write. When an
//! executor has something to gain or to give back, it gets a *hint* to renew at once.

mod bucket;
mod callers;
mod context;
mod counted;
mod meter;
mod rate;
mod requests;
mod sharing;
mod turns;
mod view;

use super::{
    Catalog, Definitions, Demand, Kind, Lingering, QuotaCommand, QuotaGrant, QuotaReport, ReservationCommand, Resource,
    ResourceName, Usage, sum,
};
use crate::deadlines::Deadlines;
use crate::ids::{ExecutorId, GrantSeq};
use crate::leader::{Reply, RequestId};
use crate::state::ClusterState;
use crate::time::Tick;
use callers::{Callers, Offer};
use context::{Context, Times};
use counted::CountedPool;
use rate::{RatePool, UserId};
pub(crate) use requests::Handling;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The pause after a write that the store did not take.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// A plan visits every user. So a pool with more users than this does not plan for each report, but once for many.
const FEW_USERS: usize = 64;
/// A pool with many users collects reports for this long per user before it plans again: 20 ms for 1,000 users. So
/// planning takes a bounded fraction of the leader's time, however many users there are.
const GATHER_PER_USER: Duration = Duration::from_micros(20);

/// What the allocator wants done.
#[derive(Debug, Default)]
pub(crate) struct Actions {
    /// One batch for each resource; answered by [`Allocator::written`].
    pub writes: Vec<(ResourceName, Vec<QuotaCommand>)>,
    /// The executors that get a hint to renew at once.
    pub hints: BTreeSet<ExecutorId>,
    /// Answers to callers.
    pub replies: Vec<(RequestId, Reply)>,
    /// When the resource that is being planned needs its next plan.
    wake: Option<Tick>,
}

impl Actions {
    fn wake_at(&mut self, at: Tick) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }
}

/// What one renewal says about one resource.
struct Heard {
    /// The number of the report.
    number: u64,
    usage: Usage,
    /// The last grant that the executor heard, if it follows this leader.
    seq: Option<GrantSeq>,
}

#[derive(Debug, Clone, Hash)]
enum Pool {
    Counted(CountedPool),
    Rate(RatePool),
}

impl Pool {
    /// Adds to `commands` what is to be stored for executors, and says what the `callers` that wait can have.
    fn plan(
        &mut self,
        context: &Context<'_>,
        callers: Demand,
        hints: &mut BTreeSet<ExecutorId>,
        commands: &mut Vec<QuotaCommand>,
    ) -> Offer {
        match self {
            Self::Counted(pool) => pool.plan(context, callers, hints, commands),
            Self::Rate(pool) => pool.plan(context, callers, hints, commands),
        }
    }

    /// For how long after a plan new reports are only collected, and cause no further plan.
    fn gathering(&self) -> Duration {
        let users = match self {
            Self::Counted(pool) => pool.users.len(),
            Self::Rate(pool) => pool.users.len(),
        };
        if users > FEW_USERS { GATHER_PER_USER * u32::try_from(users).unwrap_or(u32::MAX) } else { Duration::ZERO }
    }

    fn knows(&self, executor: ExecutorId) -> bool {
        match self {
            Self::Counted(pool) => pool.users.contains_key(&executor),
            Self::Rate(pool) => pool.users.contains_key(&UserId::Executor(executor)),
        }
    }
}

/// The pools of all resources, and the schedule of their plans.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Allocator {
    times: Times,
    /// The catalog's version, and the catalog. `None` until a resource is defined.
    catalog: Option<(u64, Arc<Catalog>)>,
    pools: BTreeMap<ResourceName, Pool>,
    /// The callers of each resource that has a pool.
    callers: BTreeMap<ResourceName, Callers>,
    /// Configured definitions that are still to be stored.
    configured: Definitions,
    /// When lingering slots become free.
    linger_ends: BTreeMap<(ResourceName, Lingering), Tick>,
    /// Resources that need a new plan.
    dirty: BTreeSet<ResourceName>,
    /// Resources of which a renewal has brought news.
    reported: BTreeSet<ResourceName>,
    /// Until when such news waits, for the resources with many users.
    gathers_until: BTreeMap<ResourceName, Tick>,
    /// When each resource needs a new plan at the latest.
    wakes: Deadlines<ResourceName>,
    /// Resources with a write in flight, and whether it applies their configured definition.
    writing: BTreeMap<ResourceName, bool>,
    /// After a failed write, no other is sent before this instant.
    not_before: Tick,
    /// The executors that need no hint, because they will get a grant soon anyway. Either they were already sent a
    /// hint, or their renewal is waiting for its answer.
    expected: BTreeSet<ExecutorId>,
    /// The catalog has changed, and executors have not had their hint.
    announce: bool,
    /// Whether the leader is stopping, and has saved its buckets for the next one.
    stopping: bool,
}

impl Allocator {
    /// The allocator of a new leader. Stored allotments count as held, and each bucket starts with its saved tokens.
    pub fn take_over(now: Tick, lease: Duration, state: &ClusterState) -> Self {
        let mut allocator = Self {
            times: Times { lease, utc_read_ms: 0, utc_read_at: now },
            catalog: None,
            pools: BTreeMap::new(),
            callers: BTreeMap::new(),
            configured: Definitions::new(),
            linger_ends: BTreeMap::new(),
            dirty: BTreeSet::new(),
            reported: BTreeSet::new(),
            gathers_until: BTreeMap::new(),
            wakes: Deadlines::default(),
            writing: BTreeMap::new(),
            not_before: Tick::ZERO,
            expected: BTreeSet::new(),
            announce: false,
            stopping: false,
        };
        for (name, _) in state.quotas().resources() {
            allocator.track(now, state, name, false);
        }
        allocator.catalog = versioned_catalog(state);
        allocator
    }

    pub fn set_utc(&mut self, now: Tick, utc_ms: i64) {
        self.times.utc_read_ms = utc_ms;
        self.times.utc_read_at = now;
    }

    pub fn utc_ms(&self, now: Tick) -> i64 {
        self.times.utc_ms(now)
    }

    pub fn configure(&mut self, state: &ClusterState, mut definitions: Definitions) {
        definitions.retain(|name, definition| !state.quotas().is_configured(name, *definition));
        self.dirty.extend(definitions.keys().cloned());
        self.configured = definitions;
    }

    /// Brings the pool of `name` in line with its committed row. Only a `new` rate begins with a full bucket.
    fn track(&mut self, now: Tick, state: &ClusterState, name: &ResourceName, new: bool) {
        let context = self.times.context(now, state, name);
        let pool = self.pools.entry(name.clone()).or_insert_with(|| match context.resource.definition.limit.kind() {
            Kind::Rate => Pool::Rate(RatePool::new(&context, new)),
            Kind::Concurrency | Kind::Capacity => Pool::Counted(CountedPool::new(&context)),
        });
        if let Pool::Rate(pool) = pool {
            pool.redefine(&context);
        }

        self.callers.entry(name.clone()).or_insert_with(|| {
            let mut callers = Callers::default();
            callers.restart_ttls(&context);
            callers
        });

        self.linger_ends.retain(|(of, slots), _| of != name || context.resource.lingering.contains(slots));
        for slots in &context.resource.lingering {
            let end = now.plus(Duration::from_millis(slots.linger_ms));
            self.linger_ends.entry((name.clone(), slots.clone())).or_insert(end);
        }
        self.dirty.insert(name.clone());
    }

    /// Takes in a newer committed state.
    pub fn adopt(&mut self, now: Tick, before: &ClusterState, state: &ClusterState, removed: &BTreeSet<ExecutorId>) {
        let mut redefined = false;
        for (name, old, new) in state.quotas().resources.changes_since(&before.quotas().resources) {
            let kind = |row: &Resource| row.definition.limit.kind();
            if old.map(kind) != new.map(kind) {
                self.pools.remove(name);
            }
            if let Some(old) = old
                && let Some(new) = new
                && let Some(Pool::Rate(pool)) = self.pools.get_mut(name)
            {
                for (_, amount) in new.credits.iter().filter(|credit| !old.credits.contains(credit)) {
                    pool.forgive(now, *amount);
                }
            }
            if new.is_some() {
                self.track(now, state, name, true);
            } else {
                self.callers.remove(name);
            }
            let listed = |row: &Resource| (row.definition, row.removed);
            redefined |= old.map(listed) != new.map(listed);
        }

        self.adopt_reservations(now, before, state);
        if redefined {
            self.catalog = versioned_catalog(state);
            self.announce = true;
        }

        for executor in removed {
            self.expected.remove(executor);
            for (name, pool) in self.pools.iter_mut().filter(|(_, pool)| pool.knows(*executor)) {
                match pool {
                    Pool::Counted(pool) => pool.remove(*executor),
                    Pool::Rate(pool) => pool.remove(now, *executor),
                }
                self.dirty.insert(name.clone());
            }
        }
    }

    /// Takes a renewal's report. `seq` is the last grant that the executor heard, if it follows this leader.
    pub fn hear(
        &mut self,
        now: Tick,
        state: &ClusterState,
        executor: ExecutorId,
        seq: Option<GrantSeq>,
        report: &QuotaReport,
    ) {
        for (name, pool) in &mut self.pools {
            let usage = report.usage.get(name);
            if usage.is_none() && !pool.knows(executor) {
                continue;
            }
            let context = self.times.context(now, state, name);
            let heard = Heard { number: report.number, usage: usage.copied().unwrap_or_default(), seq };
            let needs_plan = match pool {
                Pool::Counted(pool) => pool.hear(&context, executor, &heard),
                Pool::Rate(pool) => pool.hear(&context, executor, &heard),
            };
            if needs_plan {
                self.reported.insert(name.clone());
                self.expected.insert(executor);
            }
        }
    }

    /// What grant `seq` tells an executor that has the catalog of version `known`.
    pub fn grant(
        &mut self,
        now: Tick,
        state: &ClusterState,
        executor: ExecutorId,
        seq: GrantSeq,
        known: u64,
    ) -> Option<QuotaGrant> {
        let (version, catalog) = self.catalog.as_ref()?;
        self.expected.remove(&executor);

        let mut allotments = BTreeMap::new();
        for (name, pool) in self.pools.iter_mut().filter(|(_, pool)| pool.knows(executor)) {
            let context = self.times.context(now, state, name);
            let (allotment, needs_plan) = match pool {
                Pool::Counted(pool) => pool.grant(&context, executor, seq),
                Pool::Rate(pool) => (pool.grant(&context, executor, seq), false),
            };
            if needs_plan {
                self.reported.insert(name.clone());
            }
            allotments.insert(name.clone(), allotment);
        }
        Some(QuotaGrant {
            catalog_version: *version,
            catalog: (known != *version).then(|| Arc::clone(catalog)),
            allotments,
        })
    }

    /// What to store before `executors` are removed, so that the spending they have reported is not written off.
    pub fn last_totals(&self, executors: &[ExecutorId]) -> Vec<QuotaCommand> {
        let totals = |(name, pool): (&ResourceName, &Pool)| {
            let Pool::Counted(pool) = pool else { return None };
            let updates: Vec<_> = executors.iter().filter_map(|executor| pool.totals(*executor)).collect();
            (!updates.is_empty()).then(|| QuotaCommand::Allot(name.clone(), updates))
        };
        self.pools.iter().filter_map(totals).collect()
    }

    /// What to store before an executor that stops with `report` is removed.
    pub fn close(&mut self, executor: ExecutorId, report: Option<QuotaReport>) -> Vec<QuotaCommand> {
        let mut commands = self.last_totals(&[executor]);
        if let Some(report) = report
            && !self.pools.is_empty()
        {
            for (name, usage) in &report.usage {
                if let Some(Pool::Rate(pool)) = self.pools.get_mut(name) {
                    pool.leave(executor, usage);
                }
            }
            commands.push(QuotaCommand::Close(executor, report));
        }
        commands
    }

    /// A batch of [`Actions::writes`] has ended. Returns the answers to the callers that it was for.
    pub fn written(
        &mut self,
        now: Tick,
        state: &ClusterState,
        name: ResourceName,
        failure: Option<&str>,
    ) -> Vec<(RequestId, Reply)> {
        let was_configuring = self.writing.remove(&name) == Some(true);
        if was_configuring && failure.is_none() {
            self.configured.remove(&name);
        }
        if failure.is_some() {
            self.not_before = now.plus(RETRY_AFTER);
        }

        let callers = self.callers.get_mut(&name);
        let replies = callers.map(|callers| callers.written(&self.times.context(now, state, &name), failure));
        self.dirty.insert(name);
        replies.unwrap_or_default()
    }

    /// Empties the leader's bucket of each rate, and returns the commands that store the buckets for the next leader.
    /// Nothing is planned after this.
    pub fn stop(&mut self, now: Tick) -> Vec<(ResourceName, QuotaCommand)> {
        self.stopping = true;
        let save = |(name, pool): (&ResourceName, &mut Pool)| {
            let Pool::Rate(pool) = pool else { return None };
            let (tokens, debt) = pool.hand_over(now);
            Some((name.clone(), QuotaCommand::SaveBucket { resource: name.clone(), tokens, debt }))
        };
        self.pools.iter_mut().filter_map(save).collect()
    }

    /// Marks every resource for a new plan.
    pub fn review_all(&mut self) {
        self.dirty.extend(self.pools.keys().chain(self.configured.keys()).cloned());
    }

    /// When [`Allocator::plan`] has something to do without any other event.
    pub fn next_wake(&self) -> Tick {
        if self.stopping { Tick::NEVER } else { self.wakes.earliest() }
    }

    /// Plans for the resources that need it.
    pub fn plan(&mut self, now: Tick, state: &ClusterState) -> Actions {
        for name in std::mem::take(&mut self.reported) {
            match self.gathers_until.get(&name).filter(|until| now < **until) {
                Some(until) => self.wakes.hasten(name, *until),
                None => {
                    self.dirty.insert(name);
                }
            }
        }

        self.dirty.extend(self.wakes.due(now).cloned());
        let mut actions = Actions::default();
        if self.dirty.is_empty() || self.stopping {
            return actions;
        }

        for name in std::mem::take(&mut self.dirty) {
            // A resource with a write in flight is planned again when that write ends.
            if !self.writing.contains_key(&name) {
                let commands = self.plan_one(now, state, &name, &mut actions);
                match self.pools.get(&name).map(Pool::gathering).filter(|span| !span.is_zero()) {
                    Some(span) => self.gathers_until.insert(name.clone(), now.plus(span)),
                    None => self.gathers_until.remove(&name),
                };
                if now < self.not_before {
                    actions.wake_at(self.not_before);
                } else if !commands.is_empty() {
                    self.writing.insert(name.clone(), self.configured.contains_key(&name));
                    actions.writes.push((name.clone(), commands));
                }
            }
            if let Some(callers) = self.callers.get_mut(&name) {
                callers.refuse_due(&self.times.context(now, state, &name), &mut actions);
            }
            match actions.wake.take().filter(|at| *at != Tick::NEVER) {
                Some(at) => self.wakes.set(name, at),
                None => self.wakes.remove(&name),
            }
        }

        // Each executor gets one hint, and no other until its next grant.
        actions.hints.retain(|executor| !self.expected.contains(executor));
        self.expected.extend(actions.hints.iter().copied());
        if std::mem::take(&mut self.announce) {
            actions.hints.extend(state.executors().map(|(id, _)| id));
        }
        actions
    }

    /// Plans for one resource, and returns what to store.
    fn plan_one(
        &mut self,
        now: Tick,
        state: &ClusterState,
        name: &ResourceName,
        actions: &mut Actions,
    ) -> Vec<QuotaCommand> {
        let configure = |definition: &_| QuotaCommand::Configure(name.clone(), *definition, self.utc_ms(now));
        let mut commands = Vec::from_iter(self.configured.get(name).map(configure));
        let Some(pool) = self.pools.get_mut(name) else { return commands };
        let Some(callers) = self.callers.get_mut(name) else { return commands };
        let context = self.times.context(now, state, name);

        // Free the slots that have lingered long enough, and begin a new period if one is due.
        for ((_, slots), end) in self.linger_ends.iter().filter(|((of, _), _)| of == name) {
            if *end <= now {
                commands.push(QuotaCommand::EndLinger(name.clone(), slots.clone()));
            } else {
                actions.wake_at(*end);
            }
        }

        if let Pool::Counted(pool) = pool
            && pool.period_is_over(&context)
        {
            commands.push(QuotaCommand::NextPeriod(name.clone(), context.utc_ms));
        } else if let Some(left) = context.period_left() {
            actions.wake_at(now.plus(left));
        }

        let reservations = |command| QuotaCommand::Reservations(name.clone(), command);
        let changes_limit = !commands.is_empty();
        commands.extend(callers.clean_up(now, actions).map(reservations));

        // Leave the callers waiting in two cases. During the pause after a failed write, their reservations could not
        // be stored. And if this write changes the limit or frees units, they must not be refused by the old numbers.
        let may_serve = now >= self.not_before && !changes_limit;
        if may_serve {
            callers.refuse_invalid(&context, actions);
        }
        let demand = if may_serve { callers.demand(now) } else { Demand::default() };
        let offer = pool.plan(&context, demand, &mut actions.hints, &mut commands);
        let opened = if may_serve { callers.serve(&context, offer, actions) } else { Vec::new() };
        // The rate's offer was taken from the bucket. Put back what no caller got.
        if let Pool::Rate(pool) = pool {
            pool.bucket.add(now, offer.amount - sum(opened.iter().map(|it| it.amount)));
        }
        if !opened.is_empty() {
            commands.push(reservations(ReservationCommand::Open(opened)));
        }
        commands
    }
}

/// The catalog with its version, or `None` if there are no resources. The version is a hash and not a counter, so it
/// stays correct after a restore from a backup.
fn versioned_catalog(state: &ClusterState) -> Option<(u64, Arc<Catalog>)> {
    state.quotas().resources().next()?;
    let catalog = state.quotas().catalog();
    let text = serde_json::to_vec(&(&catalog.resources, &catalog.removed)).expect("a catalog has a JSON form");
    Some((xxhash_rust::xxh3::xxh3_64(&text).max(1), Arc::new(catalog)))
}
