//! What a gateway tells the manager, and when. Nothing here does I/O, reads a clock or logs.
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

/// How a gateway stands with the manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Status {
    /// It has never been a member. Holds the error of the last attempt.
    Joining(Option<CallError>),
    /// It has never been a member, and serves by a stale table until a leader lets it join.
    AwaitingLeader,
    /// Its last call was answered.
    Member,
    /// It has served, and its last call failed.
    Unconfirmed(CallError),
    /// The manager removed it, and it is joining again.
    Reaped,
    /// The manager knows no tunnels, so the gateway only routes.
    Unsupported,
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
    /// The membership that beats name.
    pub(super) current: Option<Revision>,
    heartbeat: Duration,
    next_beat: Tick,
    /// A call is wanted as soon as none is under way.
    urgent: bool,
    leaving: bool,
    /// The notices of the call under way.
    sent: Option<Vec<Notice>>,
    /// The opening of each executor's newest open tunnel.
    open: BTreeMap<ExecutorId, Notice>,
    /// Each executor's strongest notice that was not heeded yet.
    pending: BTreeMap<ExecutorId, Notice>,
    members: Arc<Members>,
}

/// Whether the table knows a newer tunnel than `number`, or has purged the executor. An older manager's table says neither.
pub(super) fn is_outdated(members: &Members, executor: ExecutorId, number: TunnelNumber) -> bool {
    members.tunnels.get(&executor).map_or(!members.is_empty(), |record| record.number > number)
}

/// G11: the higher number wins, and a clean-up wins over the opening of its number.
fn keep_stronger(notices: &mut BTreeMap<ExecutorId, Notice>, notice: Notice) {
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

    pub(super) fn step(&mut self, now: Tick, event: Event) -> Option<Effect> {
        match event {
            Event::Due => {
                (self.urgent, self.next_beat) = (true, now.plus(self.heartbeat));
                self.report_unrecorded();
            }
            Event::Tunnel(notice) => self.note(notice),
            Event::Table(members) => {
                self.pending.retain(|executor, notice| !is_outdated(&members, *executor, notice.number));
                self.members = members;
            }
            Event::Leaving => (self.leaving, self.urgent) = (true, true),
            Event::JoinEnded(Ok(joined)) => self.joined(now, joined),
            Event::JoinPostponed => {
                (self.status, self.sent, self.next_beat) = (Status::AwaitingLeader, None, now.plus(RETRY));
            }
            Event::BeatEnded(Ok(answer)) => self.heeded(now, &answer),
            Event::BeatEnded(Err(CallError::Refused(Refusal::UnknownExecutor))) => {
                (self.status, self.current, self.sent, self.urgent) = (Status::Reaped, None, None, true);
            }
            Event::JoinEnded(Err(error)) | Event::BeatEnded(Err(error)) => self.failed(now, error),
        }
        self.next_call()
    }

    fn note(&mut self, notice: Notice) {
        if !notice.ended {
            keep_stronger(&mut self.open, notice.clone());
        } else if self.open.get(&notice.executor).is_some_and(|open| open.number == notice.number) {
            self.open.remove(&notice.executor);
        }
        self.queue(notice);
    }

    fn queue(&mut self, notice: Notice) {
        if !is_outdated(&self.members, notice.executor, notice.number) {
            keep_stronger(&mut self.pending, notice);
            self.urgent |= self.current.is_some();
        }
    }

    /// Reports the open tunnels that the table does not show, for example after the store was restored.
    fn report_unrecorded(&mut self) {
        for opening in self.open.values() {
            if self.members.tunnels.get(&opening.executor).is_some_and(|record| record.accepts_opening(opening.number))
            {
                keep_stronger(&mut self.pending, opening.clone());
            }
        }
    }

    /// G2: openings follow the join, and leave out tunnels that have a successor.
    fn joined(&mut self, now: Tick, Joined { membership, heartbeat }: Joined) {
        (self.status, self.current, self.sent) = (Status::Member, Some(membership), None);
        (self.heartbeat, self.next_beat) = (heartbeat, now.plus(heartbeat));
        self.open.clone().into_values().for_each(|opening| self.queue(opening));
        self.urgent |= !self.pending.is_empty();
    }

    fn heeded(&mut self, now: Tick, answer: &BeatAnswer) {
        // An executor that the manager does not know was purged, so its notice is dropped too.
        for notice in self.sent.take().unwrap_or_default() {
            if self.pending.get(&notice.executor) == Some(&notice) {
                self.pending.remove(&notice.executor);
            }
        }
        (self.status, self.heartbeat) = (Status::Member, answer.heartbeat);
        self.next_beat = self.next_beat.min(now.plus(self.heartbeat));
        self.urgent |= !self.pending.is_empty();
    }

    fn failed(&mut self, now: Tick, error: CallError) {
        (self.sent, self.next_beat) = (None, now.plus(self.heartbeat.min(RETRY)));
        self.status = match (&self.status, error) {
            (Status::Unsupported, _) | (_, CallError::Refused(Refusal::UnknownMethod { .. })) => Status::Unsupported,
            (Status::Joining(_), error) => Status::Joining(Some(error)),
            (Status::AwaitingLeader | Status::Member | Status::Unconfirmed(_) | Status::Reaped, error) => {
                Status::Unconfirmed(error)
            }
        };
    }

    fn next_call(&mut self) -> Option<Effect> {
        if self.sent.is_some() || !std::mem::take(&mut self.urgent) {
            return None;
        }
        let Some(membership) = self.current else {
            // A gateway that is stopping does not join.
            self.sent = (!self.leaving).then(Vec::new);
            return (!self.leaving).then_some(Effect::Join);
        };
        let notices: Vec<_> = self.pending.values().take(MAX_NOTICES).cloned().collect();
        self.sent = Some(notices.clone());
        Some(Effect::Beat { membership, leaving: self.leaving, notices })
    }
}
