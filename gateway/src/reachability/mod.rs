//! Tells the leader which hosts this gateway cannot reach.
//!
//! Failed calls are always reported. Except under `dev`, the gateway also probes each host that it connects to.
//! A *finding* is the result of a probe that did not fail. `leasehold_model::host_verdict` has the rules.

mod probes;
mod schedule;
#[cfg(test)]
mod tests;

pub(crate) use probes::{Prober, describe};
pub use probes::{probe_connection, probe_service};

use crate::router::Router;
use futures::FutureExt;
use futures::future::{Fuse, FusedFuture, RemoteHandle};
use leasehold_model::Address;
use leasehold_model::error::CallError;
use leasehold_model::ids::GatewayId;
use leasehold_model::reachability::{REPORT_INTERVAL, Report, ReportAnswer};
use leasehold_rpc::manager::Manager;
use schedule::Schedule;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The longest wait for an event before the schedule is checked again.
const TICK: Duration = Duration::from_millis(250);
/// The most probes under way.
const MAX_PROBES: usize = 128;

/// What a gateway and its unit (`shard-manager up`) tell each other. The unit probes its links to the other units, and so
/// the gateway need not. The gateway's traffic in turn saves the unit most of those probes.
pub trait UnitLinks: Send + Sync {
    /// Whether the unit has stepped aside: stopped serving, because it is cut off from other units. It has no callers
    /// then, so its gateway reports no unreachable executors.
    fn is_aside(&self) -> bool;

    /// Whether the executor at `address` belongs to another unit.
    fn is_of_other_unit(&self, address: &Address) -> bool;

    /// The executor at `address` has just sent something with its mark.
    fn heard(&self, address: &Address);

    /// A call to the executor at `address` has just failed.
    fn call_failed(&self, address: &Address);
}

/// Starts the task that probes and reports. It runs until the returned handle is dropped.
///
/// `prober` is `None` unless the gateway probes regularly.
pub(crate) fn start(router: Router, prober: Option<Prober>, unit: Option<Arc<dyn UnitLinks>>) -> RemoteHandle<()> {
    let (task, handle) = run(router, prober.map(Arc::new), unit).remote_handle();
    tokio::spawn(task);
    handle
}

async fn run(router: Router, prober: Option<Arc<Prober>>, unit: Option<Arc<dyn UnitLinks>>) {
    let mut schedule = Schedule::new(unit.clone());
    let mut reporter = Reporter::new(prober.is_some());
    let mut probes = JoinSet::new();
    let mut reporting = Fuse::terminated();
    let mut tables = router.subscribe();
    tables.mark_changed();

    loop {
        let mut ended = None;
        let mut has_new_table = false;
        tokio::select! {
            biased;
            (report, answer) = &mut reporting => reporter.hear(&mut schedule, &report, answer),
            Ok(()) = tables.changed() => has_new_table = true,
            Some(probe) = probes.join_next() => ended = Some(probe),
            () = sleep(TICK) => {}
        }

        let Some((routing, _)) = router.routing() else { continue };
        if has_new_table {
            let way = |owner| prober.as_ref()?.way(&routing, owner);
            schedule.follow(routing.table.owners.iter().map(|owner| (owner, way(owner))), |id| router.host(id));
        }

        schedule.share_traffic();

        // Record every probe that has ended, and start those that are due.
        for probe in ended.into_iter().chain(std::iter::from_fn(|| probes.try_join_next())) {
            // A probe is cancelled only when the runtime stops.
            let Ok((probe, (outcome, why))) = probe else { return };
            schedule.note(&probe, outcome, why);
        }
        if let Some(prober) = &prober {
            for probe in schedule.begin(MAX_PROBES - probes.len()) {
                let prober = Arc::clone(prober);
                probes.spawn(async move {
                    let outcome = prober.run(&probe).await;
                    (probe, outcome)
                });
            }
        }

        // At most one report is under way. Requests for a new host may be waiting for the leader to answer a report.
        // They stop waiting if no answer can be expected: the last report failed, or this gateway's unit has stepped
        // aside because it is cut off.
        if reporting.is_terminated() {
            let report = schedule.report(routing.table.cluster.clone(), reporter.id);
            let is_aside = unit.as_ref().is_some_and(|unit| unit.is_aside());
            if !is_aside && reporter.decide_to_send(&report) {
                reporting = send(&router, report).boxed().fuse();
            } else if is_aside || reporter.has_failed {
                schedule.end_waiting(&report);
            }
        }

        sleep(if prober.is_some() { schedule.rest() } else { TICK }).await;
    }
}

async fn send(router: &Router, report: Report) -> (Report, Result<ReportAnswer, CallError>) {
    let answer = router.managers().report_reachability(report.clone()).await;
    (report, answer)
}

/// Decides when a report is sent.
struct Reporter {
    id: GatewayId,
    /// Whether this gateway probes hosts. Then it reports regularly, even if it reaches them all.
    probes: bool,
    due: Instant,
    /// Whether the last report named an unreachable host. If so, another report follows even if all hosts are reachable
    /// again, so that the leader learns of the recovery.
    has_complained: bool,
    /// Whether the last report got no answer from a leader.
    has_failed: bool,
}

impl Reporter {
    fn new(probes: bool) -> Self {
        Self {
            id: GatewayId(uuid::Uuid::new_v4()),
            probes,
            due: Instant::now(),
            has_complained: false,
            has_failed: false,
        }
    }

    /// Returns whether `report` is to be sent now, and if so, schedules the next one. New findings go at once, because
    /// an executor that has just joined takes over no shards from other executors until a probe has reached it.
    fn decide_to_send(&mut self, report: &Report) -> bool {
        let complains = !report.unreachable.is_empty();
        let is_due = self.due <= Instant::now() && (self.probes || complains || self.has_complained);
        let sends = is_due || (!report.findings.is_empty() && !self.has_failed);
        if sends {
            self.due = Instant::now() + REPORT_INTERVAL;
            self.has_complained = complains;
        }
        sends
    }

    /// Handles the leader's answer to `report`. Of several errors in a row, only the first is logged.
    fn hear(&mut self, schedule: &mut Schedule, report: &Report, answer: Result<ReportAnswer, CallError>) {
        let had_failed = std::mem::replace(&mut self.has_failed, answer.is_err());
        match answer {
            Ok(answer) => schedule.hear(report, &answer),
            Err(_) if had_failed => {}
            Err(error) => tracing::info!(%error, "no leader hears which hosts are unreachable"),
        }
        schedule.end_waiting(report);
    }
}
