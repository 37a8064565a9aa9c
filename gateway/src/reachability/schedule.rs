//! Which host is probed when, and what the results add up to. Nothing here does I/O.
//!
//! A failed probe counts against a host only if another host has passed one since its last failure. So a gateway that is
//! cut off blames nobody, not even while its network comes back.

use super::probes::{Probe, Way};
use crate::router::Host;
use leasehold_model::ids::GatewayId;
use leasehold_model::message::Owner;
use leasehold_model::reachability::{Fault, Finding, MAX_HOSTS, Report, ReportAnswer};
use leasehold_model::{ClusterName, ExecutorId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two probes of a healthy host.
const INTERVAL: Duration = Duration::from_secs(10);
/// In a large cluster it is this much for each host, which makes 50 probes a second.
const INTERVAL_PER_HOST: Duration = Duration::from_millis(20);
/// The time between two probes of a host that is in doubt.
const RETRY: Duration = Duration::from_secs(1);
/// A host is unreachable once its probes have failed for this long, and [`STRIKES`] of them count.
const PATIENCE: Duration = Duration::from_secs(5);
const STRIKES: u32 = 2;

#[derive(Default)]
pub(super) struct Schedule {
    entries: BTreeMap<ExecutorId, Entry>,
    /// How many probes were passed.
    passes: u64,
    /// When a healthy host was last probed for comparison.
    compared_at: Option<Instant>,
}

struct Entry {
    owner: Owner,
    /// `None`: it is not probed.
    way: Option<Way>,
    host: Arc<Host>,
    /// When its last probe ended, and how.
    last: Option<(Instant, Result<Finding, Failures>)>,
    is_running: bool,
    /// The leader has asked for a probe.
    is_wanted: bool,
    /// The leader has heard the last finding.
    is_told: bool,
}

/// Failed probes in a row.
struct Failures {
    since: Instant,
    why: String,
    strikes: u32,
    /// [`Schedule::passes`] when the last of them began.
    passes: u64,
}

impl Entry {
    fn new(owner: Owner, way: Option<Way>, host: Arc<Host>) -> Self {
        let last = (way == Some(Way::Indirect)).then(|| (Instant::now(), Ok(Finding::Skipped)));
        Self { owner, way, host, last, is_running: false, is_wanted: false, is_told: false }
    }

    fn finding(&self) -> Option<Finding> {
        self.last.as_ref()?.1.as_ref().ok().copied()
    }

    fn failures(&self) -> Option<&Failures> {
        self.last.as_ref()?.1.as_ref().err()
    }

    fn is_reached(&self) -> bool {
        self.finding().is_some_and(|finding| finding != Finding::Skipped)
    }

    /// Its place in line if a probe is due: first those for which somebody waits, then the longest unprobed.
    fn turn(&self, now: Instant, interval: Duration) -> Option<(bool, Option<Instant>)> {
        self.way.filter(|way| *way != Way::Indirect && !self.is_running)?;
        let Some((at, outcome)) = &self.last else {
            return Some((!self.is_wanted && !self.host.is_awaited.load(Ordering::Relaxed), None));
        };
        let (is_urgent, pause) = match outcome {
            // Many servers open their ports just after they have joined, so the first pauses are short.
            Err(failures) => (false, (*at - failures.since).clamp(RETRY / 10, RETRY)),
            Ok(_) if self.is_wanted || self.host.calls.any() => (true, RETRY),
            Ok(_) => (false, interval),
        };
        (*at + pause <= now).then_some((!is_urgent, Some(*at)))
    }

    fn fault(&self) -> Option<Fault> {
        let calls = self.host.calls.fault();
        match &self.last {
            Some((at, Err(failures))) if *at - failures.since >= PATIENCE => {
                Some(Fault::new(&failures.why, calls.is_some(), failures.strikes >= STRIKES))
            }
            Some(_) | None => calls.map(|why| Fault::new(&why, true, false)),
        }
    }
}

impl Schedule {
    /// Takes in the hosts of a new routing table.
    pub(super) fn follow<'a>(
        &mut self,
        owners: impl Iterator<Item = (&'a Owner, Option<Way>)>,
        host: impl Fn(ExecutorId) -> Arc<Host>,
    ) {
        let mut before = std::mem::take(&mut self.entries);
        self.entries.extend(owners.map(|(owner, way)| {
            let known = before.remove(&owner.executor).filter(|entry| entry.way == way);
            (owner.executor, known.unwrap_or_else(|| Entry::new(owner.clone(), way, host(owner.executor))))
        }));
    }

    /// The pause after each look at the schedule, whose cost grows with the hosts.
    pub(super) fn rest(&self) -> Duration {
        Duration::from_millis(5) + self.per_host(Duration::from_micros(20))
    }

    fn per_host(&self, each: Duration) -> Duration {
        each * u32::try_from(self.entries.len()).unwrap_or(u32::MAX)
    }

    /// The probes to begin now, `most` at most.
    pub(super) fn begin(&mut self, most: usize) -> Vec<Probe> {
        let (now, interval) = (Instant::now(), self.per_host(INTERVAL_PER_HOST).max(INTERVAL));
        self.want_comparison(now);
        let mut due = Vec::from_iter(self.entries.values_mut().filter_map(|it| Some((it.turn(now, interval)?, it))));
        due.sort_by_key(|(turn, _)| *turn);
        let begin = |(_, entry): (_, &mut Entry)| {
            entry.is_running = true;
            Some(Probe {
                owner: entry.owner.clone(),
                way: entry.way?,
                host: Arc::clone(&entry.host),
                passes: self.passes,
            })
        };
        due.into_iter().take(most).filter_map(begin).collect()
    }

    /// While a host fails, a healthy one is probed each second, to see whether the fault is this gateway's.
    fn want_comparison(&mut self, now: Instant) {
        let is_undecided = |entry: &Entry| entry.failures().is_some_and(|it| it.strikes < STRIKES);
        if self.compared_at.is_some_and(|at| now < at + RETRY) || !self.entries.values().any(is_undecided) {
            return;
        }
        let healthy = self.entries.values_mut().filter(|it| it.is_reached() && !it.is_running);
        if let Some(entry) = healthy.min_by_key(|it| it.last.as_ref().map(|(at, _)| *at)) {
            (entry.is_wanted, self.compared_at) = (true, Some(now));
        }
    }

    /// Takes in how a probe has ended.
    pub(super) fn note(&mut self, probe: &Probe, outcome: Result<Finding, String>) {
        let Some(entry) = self.entries.get_mut(&probe.owner.executor).filter(|it| it.way == Some(probe.way)) else {
            return;
        };
        let now = Instant::now();
        let outcome = outcome.map_err(|why| {
            let go_on = |it: &Failures| (it.since, it.strikes.saturating_add(u32::from(probe.passes > it.passes)));
            let (since, strikes) = entry.failures().map_or((now, 0), go_on);
            Failures { since, why, strikes, passes: entry.failures().map_or(self.passes, |_| probe.passes) }
        });
        if outcome.is_ok() {
            self.passes += 1;
            entry.host.calls.clear();
        }
        entry.is_told &= !entry.is_wanted && entry.finding().as_ref() == outcome.as_ref().ok();
        (entry.last, entry.is_running, entry.is_wanted) = (Some((now, outcome)), false, false);
    }

    pub(super) fn report(&self, cluster: ClusterName, gateway: GatewayId) -> Report {
        let faults = self.entries.iter().filter_map(|(id, entry)| Some((*id, entry.fault()?)));
        let untold = self.entries.iter().filter(|(_, entry)| !entry.is_told);
        Report {
            cluster,
            gateway,
            from: None,
            reaches_some: self.entries.values().any(Entry::is_reached),
            unreachable: faults.take(MAX_HOSTS).collect(),
            findings: untold.filter_map(|(id, entry)| Some((*id, entry.finding()?))).take(MAX_HOSTS).collect(),
        }
    }

    /// Takes in the leader's answer to `report`.
    pub(super) fn hear(&mut self, report: &Report, answer: &ReportAnswer) {
        for (id, entry) in &mut self.entries {
            let was_sent = report.findings.get(id).is_some_and(|sent| entry.finding() == Some(*sent));
            entry.is_told = was_sent || (entry.is_told && !answer.is_first);
        }
        for id in answer.wanted.iter().chain(&answer.mistaken) {
            if let Some(entry) = self.entries.get_mut(id) {
                entry.is_wanted = true;
                entry.is_told &= entry.way != Some(Way::Indirect);
            }
        }
        for entry in answer.mistaken.iter().filter_map(|id| self.entries.get(id)) {
            entry.host.identifies.store(true, Ordering::Relaxed);
        }
    }

    /// Lets the requests go on that wait for the leader's word on the hosts in `report`.
    pub(super) fn end_waiting(&self, report: &Report) {
        for entry in report.findings.keys().filter_map(|id| self.entries.get(id)) {
            entry.host.vetted.set(()).ok();
        }
    }
}
