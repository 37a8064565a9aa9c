//! The part of `shard-manager status` that says what is unprotected.

use futures::{StreamExt, stream};
use leasehold_model::Address;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::report::ManagerRole;
use leasehold_model::status::ClusterStatus;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::{InsecureCaller, SecurityStatus, security_status};
use serde::Serialize;
use std::time::Duration;

/// How long each process may take. A dead one must not hold up `status` for long.
const DEADLINE: Duration = Duration::from_secs(1);
/// Processes that are asked at once.
const CONCURRENCY: usize = 256;

/// What one process reports.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    process: String,
    #[serde(flatten)]
    status: SecurityStatus,
    /// Why it could not be asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The standbys and the executors that have a port, each with the name to show.
fn members(report: &ClusterStatus) -> impl Iterator<Item = (String, &Address)> {
    let standbys = report.managers.iter().filter(|manager| manager.role == ManagerRole::Standby);
    let standbys = standbys.map(|manager| (format!("manager {}", manager.address), &manager.address));
    let executors = report.executors.iter().filter(|executor| executor.kind == ExecutorKind::Dialled);
    standbys.chain(executors.map(|executor| (format!("executor {}", executor.name), &executor.address)))
}

/// Asks the processes, and returns those with something to report.
pub(super) async fn gather(
    dialer: &Dialer,
    leader: &Address,
    report: &ClusterStatus,
    gateways: &[Address],
) -> Vec<Finding> {
    let ask = async |(process, address): (String, &Address)| {
        let channel = dialer.clone().deadline(DEADLINE).dial(address);
        match security_status(channel).await {
            Ok(status) => Finding { process, status, error: None },
            Err(error) => Finding { process, status: SecurityStatus::default(), error: Some(error.to_string()) },
        }
    };
    let mut findings = vec![ask((format!("manager {leader}"), leader)).await];

    // A cluster without security is on loopback and has nothing to report, so its members are not waited for.
    let ask_members = findings[0].status != SecurityStatus::default() || dialer.security().settings().is_set();
    let mut others = Vec::new();
    if ask_members {
        others.extend(members(report));
    }
    others.extend(gateways.iter().map(|address| (format!("gateway {address}"), address)));
    findings.extend(stream::iter(others.into_iter().map(&ask)).buffered(CONCURRENCY).collect::<Vec<_>>().await);

    // During `security.transition`, a process that could not be asked is shown. If it were left out, the operator would
    // conclude that it has no insecure callers left.
    let show_errors = !gateways.is_empty() || findings.iter().any(|finding| finding.status.transition);
    findings.retain(|finding| finding.status != SecurityStatus::default() || (show_errors && finding.error.is_some()));
    findings
}

/// The paragraph to append to the status. Empty without findings.
pub(super) fn render(findings: &[Finding]) -> String {
    let mut lines = Vec::new();
    for Finding { process, status, error } in findings {
        lines.extend(error.iter().map(|error| format!("  {process}: could not be asked: {error}")));
        lines.extend(status.open.iter().map(|open| format!("  {process}: {open}")));
        if status.transition {
            let who = if status.insecure_callers.is_empty() { "nobody needs it" } else { "these callers need it:" };
            lines.push(format!("  {process}: security.transition is on; {who}"));
        }
        for InsecureCaller { host, route, reason, idle_ms, connected, .. } in &status.insecure_callers {
            let when = if *connected { "connected".to_owned() } else { format!("{} s ago", idle_ms / 1000) };
            lines.push(format!("    {host} {route}: {reason} ({when})"));
        }
    }
    if lines.is_empty() { String::new() } else { format!("\n\nsecurity\n{}", lines.join("\n")) }
}
