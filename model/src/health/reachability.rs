//! Keeps shards away from hosts that renew their leases, but that no gateway can reach.
//!
//! Gateways probe the hosts and report the results. A host is unreachable if it fails the probes of all voting
//! gateways. A gateway *votes* only if its probes reach some host, because otherwise the gateway itself may be cut off.
//! While no gateway votes, nothing is held against any host. To *empty* an unreachable host is to move its shards away.

use super::Objection;
use crate::backoff::doubled;
use crate::command::Command;
use crate::error::Refusal;
use crate::ids::{ExecutorId, GatewayId};
use crate::membership::MAX_GATEWAYS;
use crate::reachability::{Cause, Fault, Finding, MAX_HOSTS, Report, ReportAnswer};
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
/// How long a gateway's report still counts after the leader has noticed that the gateway is overdue. The cause may be
/// a pause of the leader itself, and then the next report arrives within this time.
const LAST_CHANCE: Duration = Duration::from_secs(3);
/// When an unreachable host passes a probe again, no served shard moves to it for this long. The pause doubles with
/// each *relapse*: each further time that the host becomes unreachable.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause after a host was unreachable. If the host then has no relapse for this long, its next pause is
/// `FIRST_PAUSE` again.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// What is held against a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No probe has reached this newcomer yet.
    Unprobed,
    /// It was unreachable lately.
    Paused,
    /// It is unreachable, but keeps its shards. Either too many hosts are being emptied already, or no other host could
    /// take the shards.
    Unreachable,
    /// It is unreachable, and gives up its shards.
    Emptied,
}

/// What the gateways that cannot reach one host say.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Complaint<'a> {
    pub gateways: usize,
    /// The address of the first of these gateways. `why` is that gateway's error.
    pub from: Option<IpAddr>,
    pub cause: Cause,
    pub why: &'a str,
}

/// When a report stops counting: [`OVERDUE_AFTER`] after it arrived, plus [`LAST_CHANCE`] from when that is noticed.
#[derive(Debug, Clone, Copy)]
struct Expiry {
    at: Tick,
    is_overdue: bool,
}

impl Expiry {
    fn starting(now: Tick) -> Self {
        Self { at: now.plus(OVERDUE_AFTER), is_overdue: false }
    }

    /// The expiry as of `now`, or `None` once it has run out.
    fn advance(self, now: Tick) -> Option<Self> {
        if now < self.at {
            return Some(self);
        }
        if self.is_overdue {
            return None;
        }
        Some(Self { at: now.plus(LAST_CHANCE), is_overdue: true })
    }
}

/// What one gateway has reported.
#[derive(Debug, Clone)]
struct Gateway {
    expiry: Expiry,
    from: Option<IpAddr>,
    votes: bool,
    unreachable: Arc<BTreeMap<ExecutorId, Fault>>,
    /// The hosts of which this gateway's probes say nothing.
    skipped: OrdSet<ExecutorId>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Relapses {
    count: u32,
    paused_until: Tick,
}

/// The gateways' reports, and the verdicts that follow from them. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reachability {
    gateways: OrdMap<GatewayId, Gateway>,
    /// The expiry of the last report from a voting gateway. `None` if no gateway probes.
    probing: Option<Expiry>,
    verdicts: OrdMap<ExecutorId, Verdict>,
    relapses: OrdMap<ExecutorId, Relapses>,
    /// The hosts that no probe has reached and that came without shards.
    newcomers: OrdSet<ExecutorId>,
    /// The hosts that have answered a probe with their ids.
    identified: OrdSet<ExecutorId>,
    /// The hosts of which some gateway complains.
    suspects: OrdSet<ExecutorId>,
    /// Whether the reports have changed since the last review.
    has_news: bool,
    /// Whose verdicts have changed since the last review.
    changed: Vec<ExecutorId>,
}

impl Reachability {
    /// The initial state for a new leader. If the store says that gateways were probing under the previous leader, this
    /// one expects their reports too.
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

    /// The command that stores whether gateways probe, if `state` is out of date. The next leader needs to know that.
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
        let (from, fault) = faults.next()?;
        Some(Complaint { gateways: 1 + faults.count(), from, cause: fault.cause, why: &fault.why })
    }

    /// The complaint of the gateways whose probes reach no host at all. Such gateways may be cut off themselves.
    pub fn cut_off(&self) -> Option<Complaint<'_>> {
        let without_vote = self.gateways.values().filter(|it| !it.votes);
        let mut faults = without_vote.filter_map(|gateway| {
            let fault = gateway.unreachable.values().find(|fault| !fault.fails_calls)?;
            Some((gateway.from, fault))
        });
        let (from, fault) = faults.next()?;
        Some(Complaint { gateways: 1 + faults.count(), from, cause: fault.cause, why: &fault.why })
    }

    /// Adds a host that is new to this leader. If gateways probe and the host has no shards, it counts as unprobed
    /// until a probe reaches it.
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
            return Err(Refusal::Mismatch {
                what: Mismatch::Cluster,
                expected: state.cluster.to_string(),
                actual: cluster.to_string(),
            });
        }
        let known = self.gateways.remove(&id);
        if self.gateways.len() >= MAX_GATEWAYS {
            let limit = MAX_GATEWAYS as u64;
            return Err(Refusal::Overloaded { resource: "gateways that report".to_owned(), used: limit, limit });
        }

        let mut answer = ReportAnswer { is_first: known.is_none(), ..ReportAnswer::default() };
        self.has_news |= known.as_ref().is_none_or(|it| it.votes != votes || *it.unreachable != unreachable);
        let mut skipped = known.map(|it| it.skipped).unwrap_or_default();
        if skipped.len() > 2 * state.executors().len() {
            skipped = skipped.into_iter().filter(|id| state.executor(*id).is_some()).collect();
        }

        for (host, finding) in findings.into_iter().filter(|(host, _)| state.executor(*host).is_some()) {
            match finding {
                Finding::Skipped => {
                    let is_new = skipped.insert(host).is_none();
                    self.has_news |= is_new;
                }
                // The host has given its id before, so an answer without the id came from another process.
                Finding::Answered if self.identified.contains(&host) => answer.mistaken.push(host),
                Finding::Answered | Finding::Identified => {
                    if finding == Finding::Identified {
                        self.identified.insert(host);
                    }
                    skipped.remove(&host);
                    self.pass(now, host);
                }
            }
        }

        // Ask the gateway to probe the hosts that are in doubt, unless it has already said how they fare.
        let is_open = |id: &&ExecutorId| !unreachable.contains_key(id) && !skipped.contains(*id);
        let open = self.suspects.iter().chain(self.verdicts.keys()).filter(is_open);
        answer.wanted = open.take(MAX_HOSTS).copied().collect();

        let expiry = Expiry::starting(now);
        if votes {
            self.probing = Some(expiry);
        }
        self.gateways.insert(id, Gateway { expiry, from, votes, unreachable: Arc::new(unreachable), skipped });
        Ok(answer)
    }

    /// Records that a probe has reached `id`. An unreachable host is now paused, unless it is a newcomer that was only
    /// slow to open its port.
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

    /// Brings the verdicts up to date, and returns the hosts whose verdict has changed. `has_taker` says whether some
    /// host without a verdict can be given shards.
    pub fn review(&mut self, now: Tick, state: &ClusterState, has_taker: bool) -> Vec<ExecutorId> {
        self.expire(now);
        if std::mem::take(&mut self.has_news) {
            self.count_votes(state);
        }
        self.choose_emptied(state, has_taker);
        std::mem::take(&mut self.changed)
    }

    /// When the next review is due even without a new report, because a report expires or a pause ends.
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
                None => {
                    self.gateways.remove(id);
                    self.has_news = true;
                }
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

    /// Recomputes the suspects, and marks as unreachable each host that fails the probes of all gateways that probe it.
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
            // For each gateway that probes this host: whether the probes fail.
            let vote = |gateway: &&Gateway| match gateway.unreachable.get(&id) {
                Some(fault) if fault.fails_probes => Some(true),
                Some(_) | None if gateway.skipped.contains(&id) => None,
                Some(_) | None => Some(false),
            };
            let mut votes = voters.iter().filter_map(vote).peekable();
            if votes.peek().is_none() {
                // Every gateway skips this host, so no probe could ever clear it.
                self.newcomers.remove(&id);
                self.set(id, None);
            } else if votes.all(|fails| fails) && !self.is_unreachable(id) {
                self.set(id, Some(Verdict::Unreachable));
            }
        }
    }

    /// Chooses the unreachable hosts that give up their shards: at most half of all hosts. Newcomers without shards are
    /// left out of both counts.
    fn choose_emptied(&mut self, state: &ClusterState, has_taker: bool) {
        if self.verdicts.is_empty() {
            return;
        }

        let is_idle = |id: &ExecutorId| {
            let held = state.held_by(*id);
            self.newcomers.contains(id) && held.owned.is_empty() && held.releasing.is_empty()
        };
        // Hosts that are being emptied come first, so that the choice is stable.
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
        if before != verdict {
            self.changed.push(id);
        }
    }
}
