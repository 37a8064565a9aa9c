//! Runs the state machine [`Membership`], which does no I/O itself: feeds it events, makes the calls to the manager
//! that it asks for, and publishes its status.

use super::member::{Effect, Event, Membership, Status, is_outdated};
use super::{Shared, Stage};
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::{Beat, Join, Member, Notice};
use leasehold_model::refusal::Class;
use leasehold_model::{Revision, Tick};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::mem::discriminant;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

pub(super) struct Driver {
    pub(super) shared: Arc<Shared>,
    pub(super) managers: Managers,
    pub(super) join: Join,
}

const fn finds_no_leader(error: &CallError) -> bool {
    match error {
        CallError::Unreachable(_) | CallError::Unknown(_) => true,
        CallError::Refused(refusal) => matches!(refusal.class(), Class::Retry),
    }
}

impl Driver {
    /// Keeps the membership until [`Stage::Deregistering`], then ends it.
    pub(super) async fn run(self, mut notices: mpsc::Receiver<Notice>) {
        let mut membership = Membership::new();
        let origin = Instant::now();
        let mut tables = self.shared.router.subscribe();
        tables.mark_changed();
        let mut leaving = pin!(self.shared.reached(Stage::Leaving).fuse());
        let mut call = Fuse::<BoxFuture<'_, Event>>::terminated();

        loop {
            let due = membership.due().map(|due| origin + due.since(Tick::ZERO));
            let event = tokio::select! {
                biased;
                event = &mut call => event,
                // Do not stop while a join is under way. If it succeeds, the gateway must leave the cluster again.
                () = self.shared.reached(Stage::Deregistering), if membership.current.is_some() || call.is_terminated() => break,
                () = &mut leaving => Event::Leaving,
                () = sleep_until(due.unwrap_or(origin)), if due.is_some() => Event::Due,
                // Handle tables before notices. A notice must be checked against a table that is at least as new as the
                // one that admitted its tunnel.
                Ok(()) = tables.changed() => self.table_changed(),
                Some(notice) = notices.recv() => Event::Tunnel(notice),
            };

            if let Some(effect) = membership.step(Tick::ZERO.plus(origin.elapsed()), event) {
                call = self.perform(effect).boxed().fuse();
            }
            self.publish(&membership.status);
        }

        let Some(current) = membership.current else { return };
        match self.managers.leave_gateway(self.member(current)).await {
            Ok(()) => info!("the gateway left the cluster"),
            Err(error) => warn!(%error, "the gateway could not deregister; the manager will reap it"),
        }
    }

    /// Unregisters the tunnels that the new table shows as outdated, and returns the event for that table.
    fn table_changed(&self) -> Event {
        let members = self.shared.members();
        self.shared.registry.retain(|executor, number| !is_outdated(&members, executor, number));
        Event::Table(members)
    }

    fn member(&self, membership: Revision) -> Member {
        Member { gateway: self.join.gateway, membership, key: self.join.key.clone() }
    }

    async fn perform(&self, effect: Effect) -> Event {
        match effect {
            Effect::Join => {
                let join = Join { cluster: self.shared.router.cluster(), ..self.join.clone() };
                match self.managers.join_gateway(join).await.inspect_err(|error| self.failed(error)) {
                    Err(error) if finds_no_leader(&error) && self.shared.router.has_stale_table() => {
                        Event::JoinPostponed
                    }
                    ended => Event::JoinEnded(ended),
                }
            }
            Effect::Beat { membership, leaving, notices } => {
                let beat = Beat { member: self.member(membership), leaving, notices };
                Event::BeatEnded(self.managers.beat_gateway(beat).await.inspect_err(|error| self.failed(error)))
            }
        }
    }

    fn failed(&self, error: &CallError) {
        // The manager that answered may belong to another cluster, or be an older standby. So try another one next.
        if let CallError::Refused(
            Refusal::Mismatch { .. } | Refusal::BadCredential(_) | Refusal::UnknownMethod { .. },
        ) = error
        {
            self.managers.pass_over();
        }
    }

    /// Shares `status` with the gateway's other tasks, and logs a change.
    fn publish(&self, status: &Status) {
        if *self.shared.status.borrow() == *status {
            return;
        }
        let before = self.shared.status.send_replace(status.clone());

        // Log only a new kind of status, or the first failure to join.
        if discriminant(&before) == discriminant(status) && before != Status::Joining(None) {
            return;
        }

        self.shared.metrics.member.set((*status == Status::Member).into());
        let Join { gateway, address, .. } = &self.join;
        match status {
            Status::Joining(None) => {}
            Status::Joining(Some(error)) => {
                warn!(%error, "the gateway cannot join the cluster yet, and accepts no tunnels")
            }
            Status::AwaitingLeader => {
                warn!("no leader lets the gateway join yet; it accepts the tunnels that were at its address before")
            }
            Status::Member => info!(%gateway, %address, "the gateway is a member and accepts tunnels"),
            Status::Unconfirmed(error) => info!(%error, "a heartbeat failed; open tunnels stay in use"),
            Status::Reaped => {
                self.shared.metrics.reaped.inc();
                warn!(%gateway, "the manager reaped this gateway; it joins again and claims the tunnels that it still has");
            }
        }
    }
}
