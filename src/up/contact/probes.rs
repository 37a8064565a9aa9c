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
use leasehold_gateway::Reply;
use leasehold_model::contact::{Method, Outcome, Parts, Probe, ROUND};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::witness::Poll;
use leasehold_model::{Address, ExecutorId, Ttl};
use leasehold_rpc::channel::{ChannelSettings, Dialer, open_http1};
use leasehold_rpc::greeting;
use leasehold_rpc::witness::{WitnessClient, Witnesses};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// How long a large greeting may take.
const LARGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request to a copy may take. A sidecar proxy reports a closed port only once it has given up connecting.
/// With four attempts of 10 s each, as HAProxy often makes, that takes 40 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(50);
/// How long any other probe may take.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1800);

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
    let patient = ChannelSettings { keepalive_timeout: LARGE_TIMEOUT, ..ChannelSettings::default() };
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
        Method::LargeGreeting => greet(shared, &dialers.managers, &probe, padding(), LARGE_TIMEOUT).await,
        Method::SmallGreeting => greet(shared, &dialers.managers, &probe, Vec::new(), SHORT_TIMEOUT).await,
        Method::Poll => {
            let poll = Poll::empty(probe.address.clone(), Ttl::from_duration(ROUND).expect("it is within the range"));
            outcome_of(WitnessClient::new(dialers.managers.clone()).poll(poll)).await
        }
        Method::Request(executor) => ask_copy(&dialers.copies, &probe.address, executor).await,
        Method::Connect => outcome_of(open_http1(&dialers.copies, &probe.address)).await,
    };

    let outcome = match answer {
        Ok(outcome) => outcome,
        // A refused token still proves the link. Tokens differ for a moment while the cluster's secret is replaced.
        Err(CallError::Refused(Refusal::BadCredential(_))) => Outcome::Reached,
        Err(CallError::Refused(_) | CallError::Unknown(_)) => Outcome::Slow,
        Err(CallError::Unreachable(why)) => {
            tracing::debug!(address = %probe.address, why, "a probe has failed");
            Outcome::Failed
        }
    };
    shared.with_core(|core, now| core.probed(now, &probe, outcome));
}

/// Waits for `call`, for at most [`SHORT_TIMEOUT`]. What the answer says does not matter.
async fn outcome_of<T>(call: impl Future<Output = Result<T, CallError>>) -> Result<Outcome, CallError> {
    match timeout(SHORT_TIMEOUT, call).await {
        Ok(Ok(_)) => Ok(Outcome::Reached),
        Ok(Err(error)) => Err(error),
        Err(_) => Ok(Outcome::Slow),
    }
}

/// Exchanges greetings with a unit's manager.
async fn greet(
    shared: &Shared,
    dialer: &Dialer,
    probe: &Probe,
    padding: Vec<u8>,
    within: Duration,
) -> Result<Outcome, CallError> {
    let greeting = shared.with_core(|core, now| core.greeting(now, Arc::clone(&probe.unit)));
    let answer = greeting::greet(dialer.dial(&probe.address), greeting, padding, within).await?;

    // Another unit may have that address by now, such as the successor of the one that was probed.
    if answer.from != probe.unit {
        return Ok(Outcome::OtherUnit);
    }

    shared.with_core(|core, now| core.greeted(now, answer));
    Ok(Outcome::Reached)
}

/// Sends a copy the request that its middleware answers.
async fn ask_copy(dialer: &Dialer, address: &Address, executor: ExecutorId) -> Result<Outcome, CallError> {
    let mut connection = open_http1(dialer, address).await?;

    Ok(match timeout(REQUEST_TIMEOUT, Reply::ask(&mut connection, address, executor)).await {
        // Any mark will do. The copy's executor may have registered again, under another id, since its row was written.
        Ok(Reply::Member | Reply::OtherMember) => Outcome::Reached,
        Ok(Reply::Limited | Reply::Unmarked) => Outcome::Unmarked,
        Ok(Reply::Unavailable) => Outcome::Unavailable,
        Ok(Reply::BadGateway | Reply::Closed) => Outcome::TurnedAway,
        Err(_) => Outcome::Slow,
    })
}
