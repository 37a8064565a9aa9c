//! Finds out which ports of the units this unit can reach. The *core*, `leasehold_model::contact::Contact`, decides
//! which probes are due. This module runs them, and reports their outcomes to it.
//!
//! Each probe opens a new connection, because a new firewall rule may spare the connections that are already open.
//! Connecting has the dialer's limit of a second. The limits here are for the answer.

use super::{STEP, Shared, padding};
use crate::up::address;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_actors::manager::LeaderStatus;
use leasehold_gateway::probe_connection;
use leasehold_model::contact::{Method, Parts, Probe, ROUND};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::host_verdict::Outcome;
use leasehold_model::{Address, ExecutorId};
use leasehold_rpc::channel::{ChannelSettings, Dialer, open_http1};
use leasehold_rpc::greeting;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// How long a greeting may take.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request to a copy may take. A sidecar proxy reports a closed port only once it has given up connecting.
/// With four attempts of 10 s each, as HAProxy often makes, that takes 40 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(50);
/// How long a connection may take, with the look-up of its name.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1800);

/// How to connect to the two kinds of port: those of managers, and those of the application's copies.
pub(in crate::up) struct Dialers {
    pub managers: Dialer,
    pub copies: Dialer,
}

/// Starts the probes that are due, every [`STEP`]. `leader_status` is that of this unit's manager, if it has one. The
/// unit's private ports listen on `ip`.
pub(super) async fn run(
    shared: Arc<Shared>,
    leader_status: Option<watch::Receiver<LeaderStatus>>,
    ip: IpAddr,
    mut dialers: Dialers,
) {
    // An unanswered HTTP/2 ping must not end a greeting before its own limit.
    let patient = ChannelSettings { keepalive_timeout: GREETING_TIMEOUT, ..ChannelSettings::default() };
    dialers.managers = dialers.managers.settings(patient);

    let mut steps = interval(STEP);
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut address_checks = interval(ROUND);
    address_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running = FuturesUnordered::new();
    let mut parts = Parts::default();

    loop {
        // Drive the running probes until the next step.
        tokio::select! {
            Some(()) = running.next() => continue,
            _ = address_checks.tick() => {
                parts.lost_address = address::is_lost(ip).then_some(ip);
                continue;
            }
            _ = steps.tick() => {}
        }

        if let Some(status) = &leader_status {
            let status = status.borrow();
            parts.leads = status.leadership().is_some();
            parts.known_leader = status.leader().cloned();
        }
        if let Some(statuses) = shared.statuses.get() {
            parts.is_ready = statuses.not_ready().is_none();
            parts.copies = statuses.copy_states();
            for address in statuses.failed_calls() {
                shared.with_core(|core, _| core.call_failed(&address));
            }
        }

        for probe in shared.with_core(|core, now| core.tick(now, &parts)) {
            running.push(run_probe(&shared, &dialers, probe));
        }
    }
}

/// Tries one port, and tells the core the outcome.
async fn run_probe(shared: &Shared, dialers: &Dialers, probe: Probe) {
    let answer = match probe.method {
        Method::Greeting => greet(shared, &dialers.managers, &probe).await,
        Method::Request(executor) => ask_copy(&dialers.copies, &probe.address, executor).await,
        Method::Connect => connect(&dialers.copies, &probe.address).await,
    };

    let outcome = match answer {
        Ok(outcome) => outcome,
        // A refused token still proves the link. Tokens differ for a moment while the cluster's secret is replaced.
        Err(CallError::Refused(Refusal::BadCredential(_))) => Outcome::Reached,
        Err(CallError::Refused(_) | CallError::Unknown(_)) => Outcome::Slow,
        Err(CallError::Unreachable(why)) => {
            tracing::debug!(address = %probe.address, %why, "a probe has failed");
            Outcome::Failed
        }
    };
    shared.with_core(|core, now| core.probed(now, &probe, outcome));
}

/// Opens a connection to a copy, and sends nothing.
async fn connect(dialer: &Dialer, address: &Address) -> Result<Outcome, CallError> {
    match timeout(CONNECT_TIMEOUT, open_http1(dialer, address)).await {
        Ok(connection) => connection.map(|_| Outcome::Reached),
        Err(_) => Ok(Outcome::Slow),
    }
}

/// Exchanges greetings with a unit's manager.
async fn greet(shared: &Shared, dialer: &Dialer, probe: &Probe) -> Result<Outcome, CallError> {
    let greeting = shared.with_core(|core, now| core.greeting(now, Arc::clone(&probe.unit)));
    let answer = greeting::greet(dialer.dial(&probe.address), greeting, padding(), GREETING_TIMEOUT).await?;

    // Another unit may have that address by now, such as the successor of the one that was probed.
    if answer.from != probe.unit {
        return Ok(Outcome::Other);
    }

    shared.with_core(|core, now| core.greeted(now, answer));
    Ok(Outcome::Reached)
}

/// Sends a copy the request that its middleware answers.
async fn ask_copy(dialer: &Dialer, address: &Address, executor: ExecutorId) -> Result<Outcome, CallError> {
    let mut connection = open_http1(dialer, address).await?;
    let answer = probe_connection(&mut connection, address, executor);
    Ok(timeout(REQUEST_TIMEOUT, answer).await.unwrap_or(Outcome::Slow))
}
