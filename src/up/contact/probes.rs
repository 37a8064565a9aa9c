//! Finds out which ports of the units this unit can reach. The *core*, `leasehold_model::contact::Contact`, decides
//! which probes are due. This module runs them, and reports their outcomes to it.
//!
//! Each probe opens a new connection, because a new firewall rule may spare the connections that are already open.

use super::{STEP, Shared};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_actors::manager::LeaderStatus;
use leasehold_model::Ttl;
use leasehold_model::contact::{MANAGER, Outcome, Parts, Probe, ROUND};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::witness::Poll;
use leasehold_rpc::channel::{Dialer, open_http1};
use leasehold_rpc::greeting;
use leasehold_rpc::witness::{WitnessClient, Witnesses};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// How long a probe may take. That is shorter than a round, so each port has one probe at a time.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1800);

/// How to connect to the two kinds of port: those of managers, and those of the application's copies.
pub(in crate::up) struct Dialers {
    pub managers: Dialer,
    pub copies: Dialer,
}

/// Starts the probes that are due, every [`STEP`]. `leader_status` is that of this unit's manager, if it has one.
pub(super) async fn run(shared: Arc<Shared>, leader_status: Option<watch::Receiver<LeaderStatus>>, dialers: Dialers) {
    let mut steps = interval(STEP);
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running = FuturesUnordered::new();

    loop {
        // Drive the running probes until the next step.
        tokio::select! {
            Some(()) = running.next() => continue,
            _ = steps.tick() => {}
        }

        let own_parts = Parts {
            leads: leader_status.as_ref().is_some_and(|status| status.borrow().leadership().is_some()),
            is_ready: shared.statuses.get().is_some_and(|statuses| statuses.not_ready().is_none()),
            listening: shared.statuses.get().map(|statuses| statuses.listening()).unwrap_or_default(),
        };
        for probe in shared.with_core(|core, now| core.tick(now, &own_parts)) {
            running.push(run_probe(&shared, &dialers, probe));
        }
    }
}

/// Tries one port, and tells the core the outcome.
async fn run_probe(shared: &Shared, dialers: &Dialers, probe: Probe) {
    let answer = if probe.port != MANAGER {
        // A copy of the application only has to accept the connection.
        outcome_of(open_http1(&dialers.copies, &probe.address)).await
    } else if probe.is_older {
        // A manager of version 0.1.4 does not understand greetings. Send it an empty witness poll instead, which it
        // does answer.
        let poll = Poll::empty(probe.address.clone(), Ttl::from_duration(ROUND).expect("it is within the range"));
        outcome_of(WitnessClient::new(dialers.managers.clone()).poll(poll)).await
    } else {
        greet(shared, &dialers.managers, &probe).await
    };

    // `Slow` means that the connection was made, but no usable answer came. It keeps a working link working. On any
    // other link it counts as a failure, so 15 s of `Slow` break a link that was never proven.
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

/// Waits for `call`, for at most [`PROBE_TIMEOUT`]. What the answer says does not matter.
async fn outcome_of<T>(call: impl Future<Output = Result<T, CallError>>) -> Result<Outcome, CallError> {
    match timeout(PROBE_TIMEOUT, call).await {
        Ok(Ok(_)) => Ok(Outcome::Reached),
        Ok(Err(error)) => Err(error),
        Err(_) => Ok(Outcome::Slow),
    }
}

/// Exchanges greetings with another unit's manager.
async fn greet(shared: &Shared, dialer: &Dialer, probe: &Probe) -> Result<Outcome, CallError> {
    let greeting = shared.with_core(|core, now| core.greeting(now, Arc::clone(&probe.unit)));
    let answer = greeting::greet(dialer.dial(&probe.address), greeting, PROBE_TIMEOUT).await?;

    // Another unit may have that address by now, such as the successor of the one that was probed.
    if answer.from != probe.unit {
        return Ok(Outcome::OtherUnit);
    }

    shared.with_core(|core, now| core.greeted(now, answer));
    Ok(Outcome::Reached)
}
