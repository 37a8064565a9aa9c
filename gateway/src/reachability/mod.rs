//! Tells the leader which hosts this gateway cannot reach (C3).
//!
//! Failed calls are always reported. With `route.check_hosts` the gateway also probes each host that it connects to.

mod calls;
mod probes;
mod schedule;
#[cfg(test)]
mod tests;

pub(crate) use calls::FailedCalls;
pub use probes::probe_service;
pub(crate) use probes::{PROBE_TIMEOUT, Prober, identify, stranger};

use crate::router::Router;
use futures::FutureExt;
use futures::future::{Fuse, FusedFuture, RemoteHandle};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::ids::GatewayId;
use leasehold_model::reachability::{REPORT_INTERVAL, Report, ReportAnswer};
use leasehold_rpc::manager::Manager;
use schedule::Schedule;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The longest time between two looks at the schedule.
const TICK: Duration = Duration::from_millis(250);
/// The most probes under way.
const MAX_PROBES: usize = 128;

/// Runs until the result is dropped. `prober` is `None` without `route.check_hosts`. Nothing is reported while `is_aside`.
pub(crate) fn start(
    router: Router,
    prober: Option<Prober>,
    is_aside: impl Fn() -> bool + Send + 'static,
) -> RemoteHandle<()> {
    let (task, handle) = run(router, prober.map(Arc::new), is_aside).remote_handle();
    tokio::spawn(task);
    handle
}

async fn run(router: Router, prober: Option<Arc<Prober>>, is_aside: impl Fn() -> bool) {
    let (mut schedule, mut reporter) = (Schedule::default(), Reporter::new(prober.is_some()));
    let (mut tables, mut probes, mut reporting) = (router.subscribe(), JoinSet::new(), Fuse::terminated());
    tables.mark_changed();
    loop {
        let (mut ended, mut has_new_table) = (None, false);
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
        for probe in ended.into_iter().chain(std::iter::from_fn(|| probes.try_join_next())) {
            // A probe is cancelled only when the runtime stops.
            let Ok((probe, outcome)) = probe else { return };
            schedule.note(&probe, outcome);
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
        if reporting.is_terminated() {
            let report = schedule.report(routing.table.cluster.clone(), reporter.id);
            let is_aside = is_aside();
            if !is_aside && reporter.sends(&report) {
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
    probes: bool,
    due: Instant,
    /// Whether the last report named an unreachable host, which the next may have to take back.
    has_complained: bool,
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

    /// Findings go at once, because a newcomer waits for them.
    fn sends(&mut self, report: &Report) -> bool {
        let complains = !report.unreachable.is_empty();
        let is_due = self.due <= Instant::now() && (self.probes || complains || self.has_complained);
        let sends = is_due || (!report.findings.is_empty() && !self.has_failed);
        if sends {
            (self.due, self.has_complained) = (Instant::now() + REPORT_INTERVAL, complains);
        }
        sends
    }

    fn hear(&mut self, schedule: &mut Schedule, report: &Report, answer: Result<ReportAnswer, CallError>) {
        let had_failed = std::mem::replace(&mut self.has_failed, answer.is_err());
        match answer {
            Ok(answer) => schedule.hear(report, &answer),
            Err(_) if had_failed => {}
            Err(CallError::Refused(Refusal::UnknownMethod { .. })) => {
                tracing::info!("the manager is too old to hear which hosts are unreachable");
            }
            Err(error) => tracing::info!(%error, "no leader hears which hosts are unreachable"),
        }
        schedule.end_waiting(report);
    }
}
