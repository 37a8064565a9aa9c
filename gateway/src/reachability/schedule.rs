//! Decides when each host is probed, and concludes from the results which hosts are unreachable. Nothing here does I/O.
//!
//! A probe may fail because the gateway itself is cut off. So a failed probe counts against its host, as a *strike*,
//! only if a probe of another host has succeeded since this host's previous failure. A gateway that is cut off thus
//! blames nobody, not even while its network comes back.

use super::UnitLinks;
use super::probes::{Probe, Way};
use crate::router::Host;
use leasehold_model::ids::GatewayId;
use leasehold_model::message::Owner;
use leasehold_model::reachability::{
    Fault, Finding, MAX_HOSTS, ONLY_PROBES_ANSWERED, Report, ReportAnswer, TURNED_AWAY,
};
use leasehold_model::{ClusterName, ExecutorId};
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
/// The time between two probes of a host whose probes or calls fail, or that the leader asks about.
const RETRY: Duration = Duration::from_secs(1);
/// A host is unreachable once its probes have failed for this long, and it has [`STRIKES`] strikes.
const PATIENCE: Duration = Duration::from_secs(5);
const STRIKES: u32 = 2;
/// How often the gateway's unit is told of the traffic.
const SHARE_EVERY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Schedule {
    entries: BTreeMap<ExecutorId, Entry>,
    /// How many probes have succeeded, of all hosts together.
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
    /// When the host's last probe ended, and how.
    last: Option<(Instant, Result<Finding, Failures>)>,
    /// Whether a probe of the host is under way.
    is_running: bool,
    /// Whether a probe is wanted soon: by the leader, or for comparison with a failing host.
    is_wanted: bool,
    /// Whether the leader has received the last finding.
    is_told: bool,
}

/// Failed probes in a row.
struct Failures {
    since: Instant,
    why: String,
    strikes: u32,
    /// Whether the probe before these had reached the host.
    was_reached: bool,
    /// The value of [`Schedule::passes`] at the latest of these probes. If that counter has risen by the next probe,
    /// some other host was reached in between. A failure of that probe is then a strike.
    passes: u64,
}

/// The place of a due probe in the queue. Smaller values go first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    /// `false` if the leader or a caller waits for the result.
    can_wait: bool,
    /// `None`, which sorts first, if the host was never probed.
    last_probed: Option<Instant>,
}

impl Entry {
    fn new(owner: Owner, way: Option<Way>, host: Arc<Host>) -> Self {
        let last = (way == Some(Way::Indirect)).then(|| (Instant::now(), Ok(Finding::Skipped)));
        Self { owner, way, host, last, is_running: false, is_wanted: false, is_told: false }
    }

    fn finding(&self) -> Option<Finding> {
        let (_, outcome) = self.last.as_ref()?;
        outcome.as_ref().ok().copied()
    }

    fn failures(&self) -> Option<&Failures> {
        let (_, outcome) = self.last.as_ref()?;
        outcome.as_ref().err()
    }

    fn is_reached(&self) -> bool {
        self.finding().is_some() && self.way != Some(Way::Indirect)
    }

    /// Whether the host has passed its last probe.
    fn has_passed(&self) -> bool {
        self.finding().is_some_and(|finding| finding != Finding::Skipped)
    }

    /// Whether the host is reached, or was until failures that have not lasted long enough to be reported.
    ///
    /// The leader ignores a gateway that reaches no host. If all hosts are busy, this gateway may be the only one that
    /// gets bytes from this host, so a single failed probe must not make the leader ignore it.
    fn counts_as_reached(&self) -> bool {
        match &self.last {
            Some((at, Err(failures))) => failures.was_reached && *at - failures.since < PATIENCE,
            Some(_) | None => self.is_reached(),
        }
    }

    /// The priority of the host's next probe, or `None` if none is due. `interval` applies to a healthy host.
    fn priority(&self, now: Instant, interval: Duration) -> Option<Priority> {
        if self.is_running || matches!(self.way, None | Some(Way::Indirect)) {
            return None;
        }

        let Some((at, outcome)) = &self.last else {
            let is_urgent = self.is_wanted || self.host.is_awaited.load(Ordering::Relaxed);
            return Some(Priority { can_wait: !is_urgent, last_probed: None });
        };

        let (is_urgent, pause) = match outcome {
            // Many servers open their ports just after they have joined, so the first pauses are short.
            Err(failures) => (false, (*at - failures.since).clamp(RETRY / 10, RETRY)),
            Ok(_) if self.is_wanted || self.host.doubted.is_since(*at) => (true, RETRY),
            Ok(_) => (false, interval),
        };
        let is_due = *at + pause <= now;
        is_due.then_some(Priority { can_wait: !is_urgent, last_probed: Some(*at) })
    }

    /// Lets the last probe's result stand for one that is due.
    const fn postpone(&mut self, now: Instant) {
        if let Some((at, _)) = &mut self.last {
            *at = now;
        }
    }

    /// What to report about the host, if its probes or its calls have failed for long enough.
    fn fault(&self) -> Option<Fault> {
        let calls = self.host.calls.fault();
        match &self.last {
            Some((at, Err(failures))) if *at - failures.since >= PATIENCE => {
                Some(Fault::new(&failures.why, calls.is_some(), failures.strikes >= STRIKES))
            }
            Some(_) if self.has_passed() && self.host.calls.hang() => {
                calls.map(|_| Fault::new(ONLY_PROBES_ANSWERED, true, false))
            }
            Some(_) | None => calls.map(|why| Fault::new(&why, true, false)),
        }
    }
}

impl Schedule {
    pub(super) fn new(unit: Option<Arc<dyn UnitLinks>>) -> Self {
        Self { unit, ..Self::default() }
    }

    /// Replaces the hosts by those of a new routing table. A host keeps its record unless its way has changed.
    pub(super) fn follow<'a>(
        &mut self,
        owners: impl Iterator<Item = (&'a Owner, Option<Way>)>,
        host: impl Fn(ExecutorId) -> Arc<Host>,
    ) {
        let mut before = std::mem::take(&mut self.entries);
        for (owner, way) in owners {
            let known = before.remove(&owner.executor).filter(|entry| entry.way == way);
            let entry = known.unwrap_or_else(|| Entry::new(owner.clone(), way, host(owner.executor)));
            self.entries.insert(owner.executor, entry);
        }
    }

    /// The pause after each pass over the schedule. It grows with the number of hosts, as the cost of a pass does.
    pub(super) fn rest(&self) -> Duration {
        Duration::from_millis(5) + self.per_host(Duration::from_micros(20))
    }

    fn per_host(&self, each: Duration) -> Duration {
        each * u32::try_from(self.entries.len()).unwrap_or(u32::MAX)
    }

    /// Returns up to `most` probes that are due, the most urgent first, and marks them as running.
    pub(super) fn begin(&mut self, most: usize) -> Vec<Probe> {
        let now = Instant::now();
        let interval = self.per_host(INTERVAL_PER_HOST).max(INTERVAL);
        self.want_comparison(now);

        let mut due = Vec::new();
        for entry in self.entries.values_mut() {
            let Some(priority) = entry.priority(now, interval) else { continue };

            // Each unit's gateway watches that unit's executors, and the units watch the links between them.
            let is_routine = priority.can_wait && entry.has_passed();
            if is_routine && self.unit.as_ref().is_some_and(|unit| unit.is_of_other_unit(&entry.owner.address)) {
                entry.postpone(now);
            } else {
                due.push((priority, entry));
            }
        }
        due.sort_by_key(|(priority, _)| *priority);

        let mut probes = Vec::new();
        for (_, entry) in due.into_iter().take(most) {
            let Some(way) = entry.way else { continue };
            entry.is_running = true;
            probes.push(Probe { owner: entry.owner.clone(), way, host: Arc::clone(&entry.host), passes: self.passes });
        }
        probes
    }

    /// While a failing host has too few strikes, asks for a probe of a healthy host each second. That shows whether the
    /// fault is this gateway's own.
    fn want_comparison(&mut self, now: Instant) {
        let is_undecided = |entry: &Entry| entry.failures().is_some_and(|it| it.strikes < STRIKES);
        if self.compared_at.is_some_and(|at| now < at + RETRY) || !self.entries.values().any(is_undecided) {
            return;
        }

        let healthy = self.entries.values_mut().filter(|it| it.is_reached() && !it.is_running);
        if let Some(entry) = healthy.min_by_key(|it| it.last.as_ref().map(|(at, _)| *at)) {
            entry.is_wanted = true;
            self.compared_at = Some(now);
        }
    }

    /// Records how a probe has ended.
    pub(super) fn note(&mut self, probe: &Probe, outcome: Result<Finding, String>) {
        let Some(entry) = self.entries.get_mut(&probe.owner.executor).filter(|it| it.way == Some(probe.way)) else {
            return;
        };
        let now = Instant::now();

        let outcome = outcome.map_err(|why| match entry.failures() {
            None => Failures { since: now, why, strikes: 0, was_reached: entry.is_reached(), passes: self.passes },
            Some(earlier) => {
                let is_strike = probe.passes > earlier.passes;
                let strikes = earlier.strikes.saturating_add(u32::from(is_strike));
                Failures { since: earlier.since, why, strikes, was_reached: earlier.was_reached, passes: probe.passes }
            }
        });
        if outcome.is_ok() {
            self.passes += 1;
        }

        // Requests can hang while probes pass. So a probe says nothing about them, unless the probes have failed too.
        let passes = outcome.as_ref().is_ok_and(|finding| *finding != Finding::Skipped);
        if passes && !(entry.has_passed() && entry.host.calls.hang()) {
            entry.host.calls.clear();
        }

        // Report the finding to the leader again if it has changed, or if this probe was requested.
        let has_changed = entry.finding().as_ref() != outcome.as_ref().ok();
        if has_changed || entry.is_wanted {
            entry.is_told = false;
        }

        entry.last = Some((now, outcome));
        entry.is_running = false;
        entry.is_wanted = false;
    }

    /// Tells this gateway's unit what callers' requests have shown about its links.
    pub(super) fn share_traffic(&mut self) {
        let Some(unit) = &self.unit else { return };
        let now = Instant::now();
        let since = *self.shared_at.get_or_insert(now);
        if now - since < SHARE_EVERY {
            return;
        }
        self.shared_at = Some(now);

        for Entry { owner, host, .. } in self.entries.values() {
            if host.identifies.load(Ordering::Relaxed) && host.heard.is_since(since) {
                unit.heard(&owner.address);
            }
            if host.doubted.is_since(since) {
                unit.call_failed(&owner.address);
            }
        }
    }

    /// A report of the unreachable hosts, and of the findings that the leader has not received yet.
    pub(super) fn report(&self, cluster: ClusterName, gateway: GatewayId) -> Report {
        let faults = self.entries.iter().filter_map(|(id, entry)| Some((*id, entry.fault()?)));
        // Units tell a full server from a proxy by themselves, and a full server is no fault.
        let faults = faults.filter(|(_, fault)| self.unit.is_none() || fault.why != TURNED_AWAY);
        let untold = self.entries.iter().filter(|(_, entry)| !entry.is_told);
        Report {
            cluster,
            gateway,
            from: None,
            reaches_some: self.entries.values().any(Entry::counts_as_reached),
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
            entry.host.identifies.store(true, Ordering::Relaxed);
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
