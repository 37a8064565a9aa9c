//! Lets callers wait at the gateway while a host has a limit, and sends the newest waiting request first. So the host
//! works for callers that are still there. `leasehold_model::host_verdict::Load` sets the limit.

use crate::direct::hop::Destination;
use crate::reachability::probe_service;
use crate::router::{Host, HostState};
use leasehold_model::host_verdict::BRIEF;
use leasehold_rpc::channel::Dialer;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

fn admit_newest(state: &mut HostState) {
    while state.verdict.load.limit.is_none_or(|limit| state.under_way < limit)
        && let Some((_, waiter)) = state.waiting.pop_last()
    {
        state.under_way += 1;
        // If the caller is just leaving, its ticket gives the place back.
        waiter.send(()).ok();
    }
}

/// One attempt's place at a host. If it is dropped before [`Self::end`], its caller has given up.
pub(super) struct Ticket<'a> {
    host: &'a Host,
    /// `None` if there was no limit when the attempt began.
    number: Option<u64>,
    /// Resolves when a waiting attempt may go on.
    turn: Option<oneshot::Receiver<()>>,
    admitted_at: Option<Instant>,
    has_ended: bool,
}

impl<'a> Ticket<'a> {
    /// `dialer` reaches the host. Without it, or without the middleware to answer probes, the host never gets a limit.
    pub(super) fn take(to: &'a Destination, dialer: Option<&Dialer>) -> Self {
        let host = &*to.host;
        let mut ticket = Self { host, number: None, turn: None, admitted_at: None, has_ended: false };
        let Some(dialer) = dialer else { return ticket };
        if !host.is_troubled() || to.has_tunnel || !host.identifies() {
            return ticket;
        }

        host.with_state(|state, _| {
            if state.verdict.load.is_crowded() && !state.is_watched {
                state.is_watched = true;
                tokio::spawn(watch(to.clone(), dialer.clone()));
            }

            if state.verdict.load.limit.is_some() {
                let (waiter, turn) = oneshot::channel();
                state.last_number += 1;
                state.waiting.insert(state.last_number, waiter);
                admit_newest(state);
                ticket.number = Some(state.last_number);
                ticket.turn = Some(turn);
            }
        });
        ticket
    }

    /// Resolves when the request may be sent.
    pub(super) async fn admitted(&mut self) {
        if let Some(turn) = self.turn.take() {
            turn.await.expect("only this ticket removes its waiter without waking it");
            self.admitted_at = Some(Instant::now());
        }
    }

    /// Frees the place, because the attempt has got an answer or an error.
    pub(super) fn end(mut self) {
        self.has_ended = true;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if self.has_ended && self.number.is_none() {
            return;
        }

        self.host.with_state(|state, now| {
            if !self.has_ended {
                state.verdict.load.caller_left(now);
            }

            let was_admitted = self.number.is_some_and(|number| state.waiting.remove(&number).is_none());
            if was_admitted {
                state.under_way -= 1;
                state.verdict.load.request_ended(self.admitted_at.map_or(Duration::ZERO, |at| at.elapsed()));
                admit_newest(state);
            }
        });
    }
}

/// Adjusts the limit of a host, for as long as its callers keep giving up.
async fn watch(Destination { owner, host, .. }: Destination, dialer: Dialer) {
    let executor = &owner.name;
    let mut was_limited = false;

    loop {
        let mut probe = None;
        if host.judge(|verdict, _| verdict.load.needs_probe()) {
            let began = Instant::now();
            // Only the time counts, also that of a refusal.
            timeout(BRIEF, probe_service(&dialer, &owner)).await.ok();
            probe = Some(began.elapsed());
        }

        let (pause, has_limit) = host.with_state(|state, now| {
            let pause = state.verdict.load.adjust(now, probe, !state.waiting.is_empty());
            state.is_watched = pause.is_some();
            admit_newest(state);
            (pause, state.verdict.load.limit.is_some())
        });
        if has_limit && !was_limited {
            was_limited = true;
            tracing::warn!(%executor, "this executor is overloaded, so its requests wait at the gateway; add capacity");
        }

        let Some(pause) = pause else { break };
        sleep(pause).await;
    }

    if was_limited {
        tracing::info!(%executor, "requests for this executor are sent at once again");
    }
}
