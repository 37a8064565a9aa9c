//! Decides when each host is probed, and collects the hosts' verdicts for the leader. Nothing here does I/O.

use super::UnitLinks;
use super::probes::{Probe, Way};
use crate::router::Host;
use leasehold_model::host_verdict::{HostVerdict, Outcome, Probed, ROUND};
use leasehold_model::ids::GatewayId;
use leasehold_model::message::Owner;
use leasehold_model::reachability::{Cause, Finding, MAX_HOSTS, Report, ReportAnswer};
use leasehold_model::{ClusterName, ExecutorId, Tick};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two probes of a healthy host.
const INTERVAL: Duration = Duration::from_secs(10);
/// In a large cluster, the interval grows to this time multiplied by the number of hosts. That limits the probes of
/// healthy hosts to 50 a second.
const INTERVAL_PER_HOST: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Schedule {
    entries: BTreeMap<ExecutorId, Entry>,
    /// How many probes have passed, of all hosts together.
    passes: u64,
    /// When a healthy host was last probed for comparison.
    compared_at: Option<Instant>,
    /// The unit that this gateway is part of.
    unit: Option<Arc<dyn UnitLinks>>,
    /// When that unit was last told of the traffic.
    shared_at: Option<Instant>,
}

struct Entry {
    owner: Owner,
    /// `None` while the host cannot be probed.
    way: Option<Way>,
    host: Arc<Host>,
    /// Whether a probe of the host is under way.
    is_running: bool,
    /// Whether a probe is wanted soon: by the leader, or for comparison with a failing host.
    is_wanted: bool,
    /// Whether the leader has received the last finding.
    is_told: bool,
}

/// The place of a due probe in the queue. Smaller values go first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    /// `false` if the leader or a caller waits for the result.
    can_wait: bool,
    age_of_last_probe: Reverse<Duration>,
}

impl Entry {
    fn finding(&self) -> Option<Finding> {
        if self.way == Some(Way::Indirect) { Some(Finding::Skipped) } else { self.host.judge(|it, _| it.finding()) }
    }

    /// The priority of the host's next probe, or `None` if none is due. `interval` applies to a healthy host.
    fn priority(&self, verdict: &HostVerdict, now: Tick, interval: Duration) -> Option<Priority> {
        let age = verdict.probe_age(now);
        let is_awaited = age == Duration::MAX && self.host.is_awaited.load(Ordering::Relaxed);
        let (can_wait, pause) = match verdict.pause_after_failure() {
            Some(pause) => (true, pause),
            None if self.is_wanted || is_awaited || verdict.is_in_doubt() => (false, ROUND),
            None => (true, interval),
        };
        if age >= pause { Some(Priority { can_wait, age_of_last_probe: Reverse(age) }) } else { None }
    }
}

impl Schedule {
    pub(super) fn new(unit: Option<Arc<dyn UnitLinks>>) -> Self {
        Self { unit, ..Self::default() }
    }

    /// Replaces the hosts by those of a new routing table. A host keeps its probes unless its way has changed.
    pub(super) fn follow<'a>(
        &mut self,
        owners: impl Iterator<Item = (&'a Owner, Option<Way>)>,
        host: impl Fn(ExecutorId) -> Arc<Host>,
    ) {
        let mut before = std::mem::take(&mut self.entries);
        for (owner, way) in owners {
            let known = before.remove(&owner.executor).filter(|entry| entry.way == way);
            let entry = known.unwrap_or_else(|| {
                let host = host(owner.executor);
                host.judge(|verdict, _| verdict.forget_probes());
                Entry { owner: owner.clone(), way, host, is_running: false, is_wanted: false, is_told: false }
            });
            self.entries.insert(owner.executor, entry);
        }
    }

    /// The pause after each pass over the schedule. It grows with the number of hosts, as the cost of a pass does.
    pub(super) fn rest(&self) -> Duration {
        Duration::from_millis(5) + self.per_host(Duration::from_micros(50))
    }

    fn per_host(&self, each: Duration) -> Duration {
        each * u32::try_from(self.entries.len()).unwrap_or(u32::MAX)
    }

    /// Returns up to `most` probes that are due, the most urgent first, and marks them as running.
    pub(super) fn begin(&mut self, most: usize) -> Vec<Probe> {
        let interval = self.per_host(INTERVAL_PER_HOST).max(INTERVAL);
        self.want_comparison();

        let mut due = Vec::new();
        for entry in self.entries.values_mut().filter(|it| !it.is_running) {
            let Some(way) = entry.way.filter(|way| *way != Way::Indirect) else { continue };
            let Some(priority) = entry.host.judge(|it, now| entry.priority(it, now, interval)) else { continue };

            // Each unit's gateway watches that unit's executors, and the units watch the links between them.
            let is_routine = priority.can_wait && entry.host.judge(|it, _| it.has_passed());
            if is_routine && self.unit.as_ref().is_some_and(|unit| unit.is_of_other_unit(&entry.owner.address)) {
                entry.host.judge(HostVerdict::skip_probe);
            } else {
                due.push((priority, way, entry));
            }
        }
        due.sort_by_key(|(priority, ..)| *priority);

        let mut probes = Vec::new();
        for (_, way, entry) in due.into_iter().take(most) {
            entry.is_running = true;
            probes.push(Probe { owner: entry.owner.clone(), way, began: Instant::now(), passes: self.passes });
        }
        probes
    }

    /// While a failing host has too few strikes, asks for a probe of a healthy host in each round.
    fn want_comparison(&mut self) {
        let is_undecided = |entry: &Entry| entry.host.judge(|it, _| it.needs_comparison());
        if self.compared_at.is_some_and(|at| at.elapsed() < ROUND) || !self.entries.values().any(is_undecided) {
            return;
        }

        let is_healthy = |entry: &&mut Entry| !entry.is_running && entry.host.judge(|it, _| it.finding().is_some());
        let healthy = self.entries.values_mut().filter(is_healthy);
        if let Some(entry) = healthy.min_by_key(|entry| Reverse(entry.host.judge(|it, now| it.probe_age(now)))) {
            entry.is_wanted = true;
            self.compared_at = Some(Instant::now());
        }
    }

    /// Records how a probe has ended. `why` describes that, in case it is a failure.
    pub(super) fn note(&mut self, probe: &Probe, outcome: Outcome, why: String) {
        let Some(entry) = self.entries.get_mut(&probe.owner.executor).filter(|it| it.way == Some(probe.way)) else {
            return;
        };

        let before = entry.finding();
        let took = probe.began.elapsed();
        let probed = Probed { outcome, why, took, passes_at_start: probe.passes, passes_at_end: self.passes };
        entry.host.judge(|verdict, now| verdict.probed(now, probed));
        let finding = entry.finding();
        if finding.is_some() {
            self.passes += 1;
        }

        // Report the finding to the leader again if it has changed, or if this probe was requested.
        if finding != before || entry.is_wanted {
            entry.is_told = false;
        }
        entry.is_running = false;
        entry.is_wanted = false;
    }

    /// Tells this gateway's unit what callers' requests have shown about its links, twice in each round.
    pub(super) fn share_traffic(&mut self) {
        let Some(unit) = &self.unit else { return };
        let span = self.shared_at.get_or_insert_with(Instant::now).elapsed();
        if span < ROUND / 2 {
            return;
        }
        self.shared_at = Some(Instant::now());

        for Entry { owner, host, .. } in self.entries.values() {
            if host.judge(|it, now| it.identifies && it.heard_at >= Some(now.minus(span))) {
                unit.heard(&owner.address);
            }
            if host.judge(|it, now| it.doubted_at >= Some(now.minus(span))) {
                unit.call_failed(&owner.address);
            }
        }
    }

    /// A report of the unreachable hosts, and of the findings that the leader has not received yet.
    pub(super) fn report(&self, cluster: ClusterName, gateway: GatewayId) -> Report {
        let faults =
            self.entries.iter().filter_map(|(id, entry)| Some((*id, entry.host.judge(|it, now| it.fault(now))?)));
        // Units tell a full server from a proxy by themselves, and a full server is no fault.
        let faults = faults.filter(|(_, fault)| self.unit.is_none() || fault.cause != Cause::Full);
        let untold = self.entries.iter().filter(|(_, entry)| !entry.is_told);
        Report {
            cluster,
            gateway,
            from: None,
            reaches_some: self.entries.values().any(|entry| entry.host.judge(|it, _| it.counts_as_reached())),
            unreachable: faults.take(MAX_HOSTS).collect(),
            findings: untold.filter_map(|(id, entry)| Some((*id, entry.finding()?))).take(MAX_HOSTS).collect(),
        }
    }

    /// Records the leader's answer to `report`.
    pub(super) fn hear(&mut self, report: &Report, answer: &ReportAnswer) {
        // A leader that did not know this gateway needs all its earlier findings again.
        for (id, entry) in &mut self.entries {
            let was_sent = report.findings.get(id).is_some_and(|sent| entry.finding() == Some(*sent));
            entry.is_told = was_sent || (entry.is_told && !answer.is_first);
        }

        for id in answer.wanted.iter().chain(&answer.mistaken) {
            if let Some(entry) = self.entries.get_mut(id) {
                entry.is_wanted = true;
                // No probe of such a host will run, so its old finding is sent again.
                if entry.way == Some(Way::Indirect) {
                    entry.is_told = false;
                }
            }
        }

        // These hosts have given their ids to other gateways, so an answer without an id comes from a stranger.
        for entry in answer.mistaken.iter().filter_map(|id| self.entries.get(id)) {
            entry.host.judge(|verdict, _| verdict.identifies = true);
        }
    }

    /// Marks each host that has a finding in `report` as vetted (see `Host::vetted`). That releases the requests that
    /// were waiting for the leader's answer about the host.
    pub(super) fn end_waiting(&self, report: &Report) {
        for entry in report.findings.keys().filter_map(|id| self.entries.get(id)) {
            entry.host.vetted.set(()).ok();
        }
    }
}
