//! C3: which hosts the gateways reach, and what follows for placement.
//!
//! Only gateways whose probes reach some host have a vote. While there is none, nothing is held against any host.

use super::Objection;
use crate::backoff::doubled;
use crate::command::Command;
use crate::error::Refusal;
use crate::ids::{ExecutorId, GatewayId};
use crate::membership::MAX_GATEWAYS;
use crate::reachability::{Fault, Finding, MAX_HOSTS, Report, ReportAnswer};
use crate::refusal::Mismatch;
use crate::state::ClusterState;
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// After this long without a report, a gateway is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(7);
/// How long it still counts once the leader has noticed that. A leader that stood still hears from it meanwhile.
const LAST_CHANCE: Duration = Duration::from_secs(3);
/// How long a host that was unreachable waits for served shards after it has passed a probe. Each relapse doubles it.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// The longest such pause. Relapses are forgotten after as long without one.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// What is held against a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No probe has reached this newcomer yet.
    Unprobed,
    /// It was unreachable lately.
    Paused,
    /// It is unreachable, but keeps its shards: too many hosts are emptied, or nobody could take them.
    Unreachable,
    /// It is unreachable, and gives up its shards.
    Emptied,
}

/// What the gateways that cannot reach one host say.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Complaint<'a> {
    pub gateways: usize,
    /// Where the first of them is, and its error.
    pub from: Option<IpAddr>,
    pub why: &'a str,
}

#[derive(Debug, Clone, Copy)]
struct Expiry {
    at: Tick,
    is_overdue: bool,
}

impl Expiry {
    fn starting(now: Tick) -> Self {
        Self { at: now.plus(OVERDUE_AFTER), is_overdue: false }
    }

    /// `None` once it has run out.
    fn advance(self, now: Tick) -> Option<Self> {
        if now < self.at {
            return Some(self);
        }
        (!self.is_overdue).then(|| Self { at: now.plus(LAST_CHANCE), is_overdue: true })
    }
}

#[derive(Debug, Clone)]
struct Gateway {
    expiry: Expiry,
    from: Option<IpAddr>,
    votes: bool,
    unreachable: Arc<BTreeMap<ExecutorId, Fault>>,
    skipped: OrdSet<ExecutorId>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Relapses {
    count: u32,
    paused_until: Tick,
}

/// See the module. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reachability {
    gateways: OrdMap<GatewayId, Gateway>,
    /// Runs from the last report with a vote. `None`: no gateway probes.
    probing: Option<Expiry>,
    verdicts: OrdMap<ExecutorId, Verdict>,
    relapses: OrdMap<ExecutorId, Relapses>,
    /// The hosts that no probe has reached and that came without shards.
    newcomers: OrdSet<ExecutorId>,
    /// The hosts that have answered a probe with their ids.
    identified: OrdSet<ExecutorId>,
    /// The hosts of which some gateway complains.
    suspects: OrdSet<ExecutorId>,
    /// Whether the gateways say something else than at the last review.
    has_news: bool,
    /// Whose verdicts have changed since the last review.
    changed: Vec<ExecutorId>,
}

impl Reachability {
    /// For a new leader. If gateways probed for the last one, it expects their reports.
    pub fn take_over(now: Tick, state: &ClusterState) -> Self {
        Self { probing: state.is_probed().then(|| Expiry::starting(now)), ..Self::default() }
    }

    pub const fn is_probing(&self) -> bool {
        self.probing.is_some()
    }

    pub fn verdict(&self, id: ExecutorId) -> Option<Verdict> {
        self.verdicts.get(&id).copied()
    }

    pub fn objection(&self, id: ExecutorId) -> Option<Objection> {
        self.verdict(id).map(|verdict| match verdict {
            Verdict::Unprobed => Objection::Unprobed,
            Verdict::Paused => Objection::WasUnreachable,
            Verdict::Unreachable => Objection::Unreachable,
            Verdict::Emptied => Objection::Emptied,
        })
    }

    pub fn is_emptied(&self, id: ExecutorId) -> bool {
        self.verdict(id) == Some(Verdict::Emptied)
    }

    /// What the next leader must know, if `state` does not say it.
    pub fn unstored(&self, state: &ClusterState) -> Option<Command> {
        (self.is_probing() != state.is_probed()).then_some(Command::SetProbing(self.is_probing()))
    }

    /// How many hosts have a [`Complaint`].
    pub fn count_suspects(&self) -> usize {
        self.suspects.len()
    }

    pub fn complaint(&self, id: ExecutorId) -> Option<Complaint<'_>> {
        if !self.suspects.contains(&id) {
            return None;
        }
        let mut faults = self.gateways.values().filter_map(|it| Some((it.from, it.unreachable.get(&id)?)));
        faults.next().map(|(from, fault)| Complaint { gateways: 1 + faults.count(), from, why: &fault.why })
    }

    /// What the gateways say whose probes reach no host at all.
    pub fn cut_off(&self) -> Option<Complaint<'_>> {
        let without_vote = self.gateways.values().filter(|it| !it.votes);
        let mut faults =
            without_vote.filter_map(|it| Some((it.from, it.unreachable.values().find(|fault| !fault.fails_calls)?)));
        faults.next().map(|(from, fault)| Complaint { gateways: 1 + faults.count(), from, why: &fault.why })
    }

    /// Takes in a host that this leader has not known.
    pub fn enter(&mut self, state: &ClusterState, id: ExecutorId) {
        if self.is_probing() && state.held_by(id).owned.is_empty() {
            self.newcomers.insert(id);
            self.set(id, Some(Verdict::Unprobed));
        }
    }

    pub fn leave(&mut self, id: ExecutorId) {
        self.verdicts.remove(&id);
        self.relapses.remove(&id);
        self.newcomers.remove(&id);
        self.identified.remove(&id);
        self.has_news |= self.suspects.contains(&id);
    }

    /// Takes in a report. A [review](Self::review) must follow.
    pub fn hear(&mut self, now: Tick, state: &ClusterState, report: Report) -> Result<ReportAnswer, Refusal> {
        let Report { gateway: id, from, reaches_some: votes, unreachable, findings, cluster } = report;
        if cluster != state.cluster {
            let (expected, actual) = (state.cluster.to_string(), cluster.to_string());
            return Err(Refusal::Mismatch { what: Mismatch::Cluster, expected, actual });
        }
        let known = self.gateways.remove(&id);
        if self.gateways.len() >= MAX_GATEWAYS {
            let (resource, limit) = ("gateways that report".to_owned(), MAX_GATEWAYS as u64);
            return Err(Refusal::Overloaded { resource, used: limit, limit });
        }
        let mut answer = ReportAnswer { is_first: known.is_none(), ..ReportAnswer::default() };
        self.has_news |= known.as_ref().is_none_or(|it| it.votes != votes || *it.unreachable != unreachable);
        let mut skipped = known.map(|it| it.skipped).unwrap_or_default();
        if skipped.len() > 2 * state.executors().len() {
            skipped = skipped.into_iter().filter(|id| state.executor(*id).is_some()).collect();
        }
        for (host, finding) in findings.into_iter().filter(|(host, _)| state.executor(*host).is_some()) {
            match finding {
                Finding::Skipped => self.has_news |= skipped.insert(host).is_none(),
                Finding::Answered if self.identified.contains(&host) => answer.mistaken.push(host),
                Finding::Answered | Finding::Identified => {
                    self.identified.extend((finding == Finding::Identified).then_some(host));
                    skipped.remove(&host);
                    self.pass(now, host);
                }
            }
        }
        let is_open = |id: &&ExecutorId| !unreachable.contains_key(id) && !skipped.contains(*id);
        let open = self.suspects.iter().chain(self.verdicts.keys()).filter(is_open);
        answer.wanted = open.take(MAX_HOSTS).copied().collect();
        let expiry = Expiry::starting(now);
        self.probing = votes.then_some(expiry).or(self.probing);
        self.gateways.insert(id, Gateway { expiry, from, votes, unreachable: Arc::new(unreachable), skipped });
        Ok(answer)
    }

    /// A probe has reached `id`. A newcomer that was slow to open its port gets no pause.
    fn pass(&mut self, now: Tick, id: ExecutorId) {
        if self.newcomers.remove(&id).is_some() {
            self.set(id, None);
        } else if self.is_unreachable(id) {
            let relapses = self.relapses.entry(id).or_default();
            let count = if now.since(relapses.paused_until) < LONGEST_PAUSE { relapses.count } else { 0 };
            let paused_until = now.plus(doubled(FIRST_PAUSE, count, LONGEST_PAUSE));
            *relapses = Relapses { count: count.saturating_add(1), paused_until };
            self.set(id, Some(Verdict::Paused));
        }
    }

    /// Brings the verdicts up to date, and returns whose have changed. `has_taker` says whether some host without a verdict
    /// can be given shards.
    pub fn review(&mut self, now: Tick, state: &ClusterState, has_taker: bool) -> Vec<ExecutorId> {
        self.expire(now);
        if std::mem::take(&mut self.has_news) {
            self.count_votes(state);
        }
        self.choose_emptied(state, has_taker);
        std::mem::take(&mut self.changed)
    }

    /// When time alone changes what is held or said against a host.
    pub fn next_review(&self) -> Tick {
        if self.verdicts.is_empty() && self.suspects.is_empty() {
            return Tick::NEVER;
        }
        let expiries = self.gateways.values().map(|it| it.expiry).chain(self.probing).map(|it| it.at);
        expiries.chain(self.pauses().map(|(_, until)| until)).min().unwrap_or(Tick::NEVER)
    }

    fn pauses(&self) -> impl Iterator<Item = (ExecutorId, Tick)> {
        let paused = self.relapses.iter().filter(|(id, _)| self.verdict(**id) == Some(Verdict::Paused));
        paused.map(|(id, relapses)| (*id, relapses.paused_until))
    }

    fn expire(&mut self, now: Tick) {
        for (id, gateway) in self.gateways.clone().iter().filter(|(_, it)| it.expiry.at <= now) {
            match gateway.expiry.advance(now) {
                Some(expiry) => self.gateways[id].expiry = expiry,
                None => self.has_news |= self.gateways.remove(id).is_some(),
            }
        }
        for (id, _) in Vec::from_iter(self.pauses().filter(|(_, until)| *until <= now)) {
            self.set(id, None);
        }
        self.probing = self.probing.and_then(|expiry| expiry.advance(now));
        if !self.is_probing() {
            self.changed.extend(std::mem::take(&mut self.verdicts).keys());
            self.newcomers.clear();
        }
    }

    fn count_votes(&mut self, state: &ClusterState) {
        let gateways = self.gateways.clone();
        // Probes that reach nobody prove nothing: the gateway may be cut off, or the hosts may not speak HTTP.
        let faults =
            gateways.values().flat_map(|it| it.unreachable.iter().filter(|(_, fault)| it.votes || fault.fails_calls));
        let suspects = BTreeSet::from_iter(faults.map(|(id, _)| *id).filter(|id| state.executor(*id).is_some()));
        self.suspects = suspects.iter().copied().collect();
        let voters = Vec::from_iter(gateways.values().filter(|it| it.votes));
        if voters.is_empty() || !self.is_probing() {
            return;
        }
        for id in Vec::from_iter(self.verdicts.keys().copied().chain(suspects)) {
            let vote = |it: &&Gateway| match it.unreachable.get(&id) {
                Some(fault) if fault.fails_probes => Some(true),
                Some(_) | None => (!it.skipped.contains(&id)).then_some(false),
            };
            let mut votes = voters.iter().filter_map(vote).peekable();
            if votes.peek().is_none() {
                // No probe will ever reach it.
                self.newcomers.remove(&id);
                self.set(id, None);
            } else if votes.all(|fails| fails) && !self.is_unreachable(id) {
                self.set(id, Some(Verdict::Unreachable));
            }
        }
    }

    /// Empties half of the hosts at most. Newcomers without shards count on neither side.
    fn choose_emptied(&mut self, state: &ClusterState, has_taker: bool) {
        if self.verdicts.is_empty() {
            return;
        }
        let is_idle = |id: &ExecutorId| {
            let held = state.held_by(*id);
            self.newcomers.contains(id) && held.owned.is_empty() && held.releasing.is_empty()
        };
        let with = |wanted| self.verdicts.iter().filter(move |(_, it)| **it == wanted).map(|(id, _)| *id);
        let hosts = Vec::from_iter(with(Verdict::Emptied).chain(with(Verdict::Unreachable)).filter(|id| !is_idle(id)));
        if hosts.is_empty() {
            return;
        }
        let idle = self.newcomers.iter().filter(|id| is_idle(id)).count();
        let most = if has_taker { state.executors().len().saturating_sub(idle) / 2 } else { 0 };
        for (place, id) in hosts.into_iter().enumerate() {
            self.set(id, Some(if place < most { Verdict::Emptied } else { Verdict::Unreachable }));
        }
    }

    fn is_unreachable(&self, id: ExecutorId) -> bool {
        matches!(self.verdict(id), Some(Verdict::Unreachable | Verdict::Emptied))
    }

    fn set(&mut self, id: ExecutorId, verdict: Option<Verdict>) {
        let before = match verdict {
            Some(verdict) => self.verdicts.insert(id, verdict),
            None => self.verdicts.remove(&id),
        };
        self.changed.extend((before != verdict).then_some(id));
    }
}
