//! Probes the ports of the units. Each probe has a new connection, since a firewall may spare those that are open.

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

/// It is shorter than a round, so each port has one probe at a time.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1800);

/// How the two kinds of port are reached.
pub(in crate::up) struct Dialers {
    pub managers: Dialer,
    pub copies: Dialer,
}

pub(super) async fn run(shared: Arc<Shared>, leader: Option<watch::Receiver<LeaderStatus>>, dialers: Dialers) {
    let (mut steps, mut running) = (interval(STEP), FuturesUnordered::new());
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(()) = running.next() => continue,
            _ = steps.tick() => {}
        }
        let parts = Parts {
            leads: leader.as_ref().is_some_and(|it| it.borrow().leadership().is_some()),
            is_ready: shared.statuses.get().is_some_and(|it| it.not_ready().is_none()),
            listening: shared.statuses.get().map(|it| it.listening()).unwrap_or_default(),
        };
        let due = shared.step(|core, now| core.tick(now, &parts));
        running.extend(due.into_iter().map(|it| probe(&shared, &dialers, it)));
    }
}

async fn probe(shared: &Shared, dialers: &Dialers, probe: Probe) {
    let answer = match probe {
        Probe { port: MANAGER, is_older: false, .. } => greet(shared, &dialers.managers, &probe).await,
        Probe { port: MANAGER, .. } => {
            let poll = Poll::empty(probe.address.clone(), Ttl::from_duration(ROUND).expect("it is within the range"));
            reach(WitnessClient::new(dialers.managers.clone()).poll(poll)).await
        }
        Probe { .. } => reach(open_http1(&dialers.copies, &probe.address)).await,
    };
    let outcome = match answer {
        Ok(outcome) => outcome,
        // Tokens differ for a moment when the secret is replaced.
        Err(CallError::Refused(Refusal::BadCredential(_))) => Outcome::Reached,
        Err(CallError::Refused(_) | CallError::Unknown(_)) => Outcome::Slow,
        Err(CallError::Unreachable(why)) => {
            tracing::debug!(address = %probe.address, why, "a probe has failed");
            Outcome::Failed
        }
    };
    shared.step(|core, now| core.probed(now, &probe, outcome));
}

async fn reach<T>(call: impl Future<Output = Result<T, CallError>>) -> Result<Outcome, CallError> {
    timeout(PROBE_TIMEOUT, call).await.map_or(Ok(Outcome::Slow), |answer| answer.map(|_| Outcome::Reached))
}

async fn greet(shared: &Shared, dialer: &Dialer, probe: &Probe) -> Result<Outcome, CallError> {
    let greeting = shared.step(|core, now| core.greeting(now, Arc::clone(&probe.unit)));
    let answer = greeting::greet(dialer.dial(&probe.address), greeting, PROBE_TIMEOUT).await?;
    if answer.from != probe.unit {
        return Ok(Outcome::OtherUnit);
    }
    shared.step(|core, now| core.greeted(now, answer));
    Ok(Outcome::Reached)
}
