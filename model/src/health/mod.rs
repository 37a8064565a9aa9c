//! Keeps shards away from hosts that would fail them, and finds the shards that fail on every host.
//!
//! [`Health`] remembers failed loads, refusals and crashes. From them it derives an [`Objection`]: a reason why a host
//! may not take a shard. The planner obeys objections, and views quote them. Nothing here is stored or ends a lease.
//! This file has the queries, and `facts` has the updates.
//!
//! - A host's *window* limits how many shards may be out of service on their way to it.
//! - A shard that a host has failed to load is *charged* to that host's window until somebody serves it.
//! - A shard is *bad* if hosts that can load other shards refuse it. Such a shard is charged to no host.
//! - A shard is a *suspect* if it was loading in two crashes. If it turns out to cause them, it is *parked*: no host
//!   may load it until an operator allows that.
//! - An *offer* is another attempt to assign a shard that is expected to fail.
//! - A *roll call* asks hosts to show that they are alive before they get many shards.

mod blame;
mod facts;
mod objection;
mod reachability;
mod refusals;
mod roll_call;
mod suspects;
mod windows;

pub(crate) use objection::{Bar, Objection};
pub(crate) use reachability::{Complaint, Reachability, Verdict};

use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::plan::{Hosts, Input, Loading, Rules};
use crate::state::ClusterState;
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// What the leader has found out, for its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// A move to this name has failed, for this reason. Further moves to it pause.
    MoveFailed(ExecutorName, String),
    /// Hosts that can load other shards refuse this one.
    Bad(ShardId),
    /// The number of suspects has risen to this value. A suspect is a shard that was loading in two crashes.
    Suspects(usize),
    /// This shard has been parked, so no host may load it. The text says who parked it, and why.
    Parked(ShardId, String),
    /// This host was about to get many shards, and did not answer.
    Silent(ExecutorName),
}

/// What the leader remembers of failures. Cloning is cheap, because a clone shares nearly all of it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Health {
    rules: Rules,
    windows: windows::Windows,
    refusals: refusals::Refusals,
    offers: refusals::Offers,
    blame: blame::Blame,
    suspects: suspects::Suspects,
    roll_call: roll_call::RollCall,
    /// When each process last finished a load.
    loaded_at: OrdMap<ExecutorId, Tick>,
    /// The registered processes whose crash has been recorded, so that it is not counted twice.
    crashed: OrdSet<ExecutorId>,
    /// The names whose objections may have ended since the last review.
    relieved: OrdSet<ExecutorName>,
    findings: Vec<Finding>,
}

/// Hashes only the offers. The other fields follow from the hosts' reports or only pace moves, so the model checker
/// need not tell states apart by them.
impl Hash for Health {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.offers.hash(state);
    }
}

/// What the planner must know about the hosts when it chooses one to take a shard.
#[derive(Clone, Copy)]
pub(crate) struct Takers<'a> {
    health: &'a Health,
    hosts: &'a dyn Hosts,
}

impl Takers<'_> {
    pub fn may_gain(self, id: ExecutorId) -> bool {
        self.health.against_gaining(self.hosts, id).is_none()
    }

    pub fn all_reported(self) -> bool {
        self.hosts.all_reported()
    }
}

impl Health {
    pub fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// The strongest reason why `id` may not take `shard`. If `shard` is `None`, only reasons that apply to every shard
    /// count.
    pub fn objection(
        &self,
        input: &Input<'_>,
        loading: &Loading,
        id: ExecutorId,
        shard: Option<ShardId>,
    ) -> Option<Objection> {
        Self::against_keeping(input, id)
            .or_else(|| self.against_gaining(input.hosts, id))
            .or_else(|| self.against_shard(input, id, shard?))
            .or_else(|| self.against_moves(input, loading, id))
    }

    /// The reason why `id` must give up its shards, if any. See [`Bar::Keeping`].
    pub fn against_keeping(input: &Input<'_>, id: ExecutorId) -> Option<Objection> {
        let Some(row) = input.state.executor(id) else { return Some(Objection::Unregistered) };
        let progress = input.hosts.progress(id);
        let unfit = input.hosts.report(id).and_then(|report| report.unfit.as_deref());
        let has_failed = progress.is_some_and(|it| it.failed);

        if row.superseded {
            Some(Objection::Superseded)
        } else if row.draining {
            Some(Objection::Draining)
        } else if let Some(why) = unfit {
            Some(Objection::Unfit(why.to_owned()))
        } else if has_failed {
            Some(Objection::Unfit("its application has failed".to_owned()))
        } else if progress.is_some_and(|it| it.stopping) {
            Some(Objection::Stopping)
        } else {
            input.hosts.objection(id).filter(|it| it.bar() == Bar::Keeping)
        }
    }

    fn against_gaining(&self, hosts: &dyn Hosts, id: ExecutorId) -> Option<Objection> {
        let unanswered = || self.missed_roll_call(id).then_some(Objection::Silent);
        hosts.objection(id).filter(|it| it.bar() >= Bar::Gaining).or_else(unanswered)
    }

    fn against_shard(&self, input: &Input<'_>, id: ExecutorId, shard: ShardId) -> Option<Objection> {
        if self.is_parked(input.state, shard) {
            return Some(Objection::Parked);
        }
        let refusal = input.hosts.report(id)?.refusals.get(&shard)?;
        self.refusals.holds(input.now, id, shard).then(|| Objection::Refused(refusal.reason.clone()))
    }

    /// The reason why no served shard may move to `id` now, if any. See [`Bar::Moves`].
    pub fn against_moves(&self, input: &Input<'_>, loading: &Loading, id: ExecutorId) -> Option<Objection> {
        if let Some(objection) = input.hosts.objection(id)
            && objection.bar() == Bar::Moves
        {
            return Some(objection);
        }

        let now = input.now;
        let (_, name) = input.paced(id)?;
        if let Some(failures) = self.failures().get(name).filter(|it| now < it.paused_until) {
            Some(Objection::Paused(failures.paused_until.since(now), failures.why.clone()))
        } else if self.charged(now, name) > 0 && self.window_room(input, loading, id) == 0 {
            Some(Objection::WindowFull)
        } else if self.stalls_at(loading, id).is_some_and(|at| at <= now) {
            Some(Objection::Stalled)
        } else {
            loading.among(id, self.suspects()).next().map(Objection::LoadingSuspect)
        }
    }

    pub const fn takers<'a>(&'a self, input: &Input<'a>) -> Takers<'a> {
        Takers { health: self, hosts: input.hosts }
    }

    /// How many more shards may be out of service on their way to `id`, besides those that it is loading.
    pub fn window_room(&self, input: &Input<'_>, loading: &Loading, id: ExecutorId) -> usize {
        let Some((_, name)) = input.paced(id) else { return usize::MAX };
        self.windows.size(id).saturating_sub(self.count_loading(loading, id) + self.charged(input.now, name))
    }

    /// How many failed shards count against the window of `name`. This is 0 while a *trial* is allowed: a single move
    /// that ignores those failures, to find out whether loads work at all.
    fn charged(&self, now: Tick, name: &ExecutorName) -> usize {
        if self.blame.is_trial_open() { 0 } else { self.windows.charged(now, name) }
    }

    /// How many shards `id` loads that are not bad.
    pub fn count_loading(&self, loading: &Loading, id: ExecutorId) -> usize {
        loading.count(id) - loading.among(id, self.bad()).count()
    }

    /// When the oldest load at `id` will have run for `load_warning`. From then on, the host counts as stalled.
    pub fn stalls_at(&self, loading: &Loading, id: ExecutorId) -> Option<Tick> {
        let loads = loading.at(id).filter(|(shard, it)| !it.lapsed && !self.bad().contains(shard));
        loads.map(|(_, it)| it.since.plus(self.rules.load_warning)).min()
    }

    /// When the passing of time changes an objection to this host.
    pub fn changes_at(&self, loading: &Loading, id: ExecutorId, name: &ExecutorName) -> impl Iterator<Item = Tick> {
        self.windows
            .changes_at(name)
            .chain(self.stalls_at(loading, id))
            .chain(self.refusals.by(id).map(|(_, refused)| refused.until))
    }

    /// When an offer, a trial or the end of a roll call is due next.
    pub fn next_alarm(&self, now: Tick) -> Tick {
        let alarms =
            [self.offers.next_after(now), self.blame.trial_due(self.rules.lease), self.roll_call.next_deadline()];
        alarms.into_iter().flatten().filter(|at| now < *at).min().unwrap_or(Tick::NEVER)
    }

    pub fn time_to_prepare(&self, input: &Input<'_>, id: ExecutorId) -> Duration {
        input.paced(id).map_or(Duration::ZERO, |(progress, name)| {
            self.windows.time_to_prepare(name, Duration::from_millis(progress.preparations.within_ms))
        })
    }

    pub const fn failures(&self) -> &OrdMap<ExecutorName, windows::Failures> {
        &self.windows.failures
    }

    /// Whether the host `name` has failed to load `shard` since that shard was last served.
    pub fn has_failed(&self, name: &ExecutorName, shard: ShardId) -> bool {
        self.windows.has_failed(name, shard)
    }

    pub const fn refusals(&self) -> &refusals::Refusals {
        &self.refusals
    }

    pub fn next_offer(&self, shard: ShardId) -> Option<Tick> {
        self.offers.next(shard)
    }

    pub const fn bad(&self) -> &OrdSet<ShardId> {
        &self.blame.bad
    }

    pub const fn suspects(&self) -> &OrdSet<ShardId> {
        &self.suspects.shards
    }

    /// `None` unless `shard` is a suspect.
    pub fn crashes(&self, shard: ShardId) -> Option<&suspects::Crashes> {
        self.suspects.get(shard)
    }

    pub fn loaded_at(&self, id: ExecutorId) -> Option<Tick> {
        self.loaded_at.get(&id).copied()
    }

    /// The shards that the leader has parked by itself, but has not stored as parked yet. Each text says who parked the
    /// shard, and why.
    pub const fn unstored_parkings(&self) -> &OrdMap<ShardId, String> {
        &self.suspects.to_park
    }

    pub fn is_parked(&self, state: &ClusterState, shard: ShardId) -> bool {
        state.records.parked.contains_key(&shard) || self.suspects.to_park.contains_key(&shard)
    }

    /// Every parked shard, and who parked it.
    pub fn parked<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = (ShardId, Option<&'a String>)> {
        let stored = state.records.parked.iter().map(|(shard, it)| (*shard, it.by.as_ref()));
        let all = stored.chain(self.suspects.to_park.iter().map(|(shard, by)| (*shard, Some(by))));
        all.filter(|(shard, _)| state.shard(*shard).is_some())
    }

    /// Whether the roll call still waits for an answer from `id`. The host is granted no shards during that wait.
    pub fn awaits_answer(&self, id: ExecutorId) -> bool {
        self.roll_call.awaits(id)
    }

    pub fn missed_roll_call(&self, id: ExecutorId) -> bool {
        self.roll_call.is_silent(id)
    }
}
