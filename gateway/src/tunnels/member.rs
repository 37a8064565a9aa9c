//! Decides what a gateway tells the manager, and when. Nothing here does I/O, reads a clock or logs.
//!
//! A gateway *joins* the cluster, and then stays a member by sending regular heartbeats, or *beats*. A beat carries
//! *notices*, each of which says that a tunnel has opened or ended. An executor numbers its tunnels, so a higher number
//! means a newer tunnel.
//!
//! At most one call is under way. A notice is sent at once, and again with each beat until one is answered.

use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::{BeatAnswer, Joined, MAX_NOTICES, Members, Notice, TunnelNumber};
use leasehold_model::{ExecutorId, Revision, Tick};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time to the next beat after a failed call, unless the heartbeat is shorter.
const RETRY: Duration = Duration::from_secs(1);

/// The state of a gateway's membership, as far as the gateway knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Status {
    /// The gateway has never been a member. The value is the error of its last attempt to join.
    Joining(Option<CallError>),
    /// The gateway has never been a member, and has found no leader. Until it can join, it uses the last routing table
    /// that a manager remembers (a stale table).
    AwaitingLeader,
    /// The gateway's last call was answered.
    Member,
    /// The gateway serves, but its last call failed.
    Unconfirmed(CallError),
    /// The manager has removed the gateway, which is joining again.
    Reaped,
}

#[derive(Debug)]
pub(super) enum Event {
    /// The time that [`Membership::due`] named has come.
    Due,
    /// A tunnel opened or ended.
    Tunnel(Notice),
    /// The routing table changed.
    Table(Arc<Members>),
    /// The gateway has begun to stop.
    Leaving,
    JoinEnded(Result<Joined, CallError>),
    /// A join found no leader, and the gateway has a stale table.
    JoinPostponed,
    BeatEnded(Result<BeatAnswer, CallError>),
}

/// A call to make. Its result must come back as an [`Event`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Join,
    Beat { membership: Revision, leaving: bool, notices: Vec<Notice> },
}

/// One gateway's view of its membership.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) status: Status,
    /// The revision that identifies this membership in each beat. `None` while the gateway must join.
    pub(super) current: Option<Revision>,
    heartbeat: Duration,
    next_beat: Tick,
    /// Whether a call is to be made as soon as none is under way.
    urgent: bool,
    leaving: bool,
    /// The notices of the call under way. `None` if no call is under way.
    sent: Option<Vec<Notice>>,
    /// For each executor, the "opened" notice of its newest open tunnel.
    open: BTreeMap<ExecutorId, Notice>,
    /// For each executor, the newest notice that the manager has not acknowledged yet.
    pending: BTreeMap<ExecutorId, Notice>,
    members: Arc<Members>,
}

/// Whether the tunnel `number` is outdated: the table has a newer tunnel of the executor, or has no record of the
/// executor any more. A table without any members is from before this gateway has joined, and outdates no tunnel.
pub(super) fn is_outdated(members: &Members, executor: ExecutorId, number: TunnelNumber) -> bool {
    members.tunnels.get(&executor).map_or(!members.is_empty(), |record| record.number > number)
}

/// Stores `notice` unless a newer one is there. The higher number is newer, and a tunnel's end is
/// newer than its opening.
fn keep_newer(notices: &mut BTreeMap<ExecutorId, Notice>, notice: Notice) {
    if notices.get(&notice.executor).is_none_or(|kept| (kept.number, kept.ended) < (notice.number, notice.ended)) {
        notices.insert(notice.executor, notice);
    }
}

impl Membership {
    pub(super) fn new() -> Self {
        Self {
            status: Status::Joining(None),
            current: None,
            heartbeat: RETRY,
            next_beat: Tick::ZERO,
            urgent: false,
            leaving: false,
            sent: None,
            open: BTreeMap::new(),
            pending: BTreeMap::new(),
            members: Arc::default(),
        }
    }

    /// When to send [`Event::Due`]. `None` while a call is under way.
    pub(super) fn due(&self) -> Option<Tick> {
        self.sent.is_none().then_some(self.next_beat)
    }

    /// Applies an event, and returns the call to make now, if any.
    pub(super) fn step(&mut self, now: Tick, event: Event) -> Option<Effect> {
        match event {
            Event::Due => {
                self.urgent = true;
                self.next_beat = now.plus(self.heartbeat);
                self.report_unrecorded();
            }
            Event::Tunnel(notice) => self.note(notice),
            Event::Table(members) => {
                self.pending.retain(|executor, notice| !is_outdated(&members, *executor, notice.number));
                self.members = members;
            }
            Event::Leaving => {
                self.leaving = true;
                self.urgent = true;
            }
            Event::JoinEnded(Ok(joined)) => self.joined(now, joined),
            Event::JoinPostponed => {
                self.status = Status::AwaitingLeader;
                self.sent = None;
                self.next_beat = now.plus(RETRY);
            }
            Event::BeatEnded(Ok(answer)) => self.heeded(now, &answer),
            Event::BeatEnded(Err(CallError::Refused(Refusal::UnknownExecutor))) => {
                self.status = Status::Reaped;
                self.current = None;
                self.sent = None;
                self.urgent = true;
            }
            Event::JoinEnded(Err(error)) | Event::BeatEnded(Err(error)) => self.failed(now, error),
        }
        self.next_call()
    }

    fn note(&mut self, notice: Notice) {
        if !notice.ended {
            keep_newer(&mut self.open, notice.clone());
        } else if self.open.get(&notice.executor).is_some_and(|open| open.number == notice.number) {
            self.open.remove(&notice.executor);
        }
        self.queue(notice);
    }

    fn queue(&mut self, notice: Notice) {
        if !is_outdated(&self.members, notice.executor, notice.number) {
            keep_newer(&mut self.pending, notice);
            self.urgent |= self.current.is_some();
        }
    }

    /// Reports the open tunnels that the table does not show, for example after the store was restored.
    fn report_unrecorded(&mut self) {
        for opening in self.open.values() {
            if self.members.tunnels.get(&opening.executor).is_some_and(|record| record.accepts_opening(opening.number))
            {
                keep_newer(&mut self.pending, opening.clone());
            }
        }
    }

    /// Begins a membership, and queues a notice for each tunnel that is still open and has not been replaced.
    fn joined(&mut self, now: Tick, Joined { membership, heartbeat }: Joined) {
        self.status = Status::Member;
        self.current = Some(membership);
        self.sent = None;
        self.heartbeat = heartbeat;
        self.next_beat = now.plus(heartbeat);

        for opening in self.open.clone().into_values() {
            self.queue(opening);
        }
        self.urgent |= !self.pending.is_empty();
    }

    /// Handles the answer to a beat, which acknowledges the notices that the beat carried.
    fn heeded(&mut self, now: Tick, answer: &BeatAnswer) {
        // Drop all notices that the beat carried, even those about executors that the manager does not know. Such an
        // executor has been removed, so sending its notice again would be useless.
        for notice in self.sent.take().unwrap_or_default() {
            if self.pending.get(&notice.executor) == Some(&notice) {
                self.pending.remove(&notice.executor);
            }
        }

        self.status = Status::Member;
        self.heartbeat = answer.heartbeat;
        self.next_beat = self.next_beat.min(now.plus(self.heartbeat));
        self.urgent |= !self.pending.is_empty();
    }

    fn failed(&mut self, now: Tick, error: CallError) {
        self.sent = None;
        self.next_beat = now.plus(self.heartbeat.min(RETRY));
        self.status = match (&self.status, error) {
            (Status::Joining(_), error) => Status::Joining(Some(error)),
            (Status::AwaitingLeader | Status::Member | Status::Unconfirmed(_) | Status::Reaped, error) => {
                Status::Unconfirmed(error)
            }
        };
    }

    fn next_call(&mut self) -> Option<Effect> {
        if self.sent.is_some() || !self.urgent {
            return None;
        }
        self.urgent = false;

        let Some(membership) = self.current else {
            // A gateway that is stopping does not join.
            if self.leaving {
                return None;
            }
            self.sent = Some(Vec::new());
            return Some(Effect::Join);
        };

        let notices: Vec<_> = self.pending.values().take(MAX_NOTICES).cloned().collect();
        self.sent = Some(notices.clone());
        Some(Effect::Beat { membership, leaving: self.leaving, notices })
    }
}
