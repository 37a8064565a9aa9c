//! Elects the leader: each manager process becomes a candidate, leads if it wins, and afterwards becomes a candidate
//! again.
//!
//! The store keeps a queue of *candidacies*, each under a lease of its own, and the first in the queue leads. A process
//! *joins* (opens a lease), *enlists* (takes a place in the queue), keeps the lease alive, and *observes* who is first.
//!
//! A leader measures its lease on its own clock. It takes the ttl that the store granted, and subtracts an allowance
//! for clock drift. It counts this time from the moment before it sent the keepalive. So a leadership ends in this
//! process before it ends in the store.
//!
//! ```text
//!            joined              observed: first in the queue              ended here
//! Out ─▶ Joining ─▶ In: Candidate ───────────────────────▶ In: Leading ─▶ In: TakingDown ─▶ Leaving ─▶ Out
//!  ▲        │            │ lease gone, or its time over                                       │
//!  └────────┴────────────┴────────────────────────────────────────────────────────────────────┘ a pause between
//! ```
//!
//! A leadership is lost when its lease or its key is gone from the store, or when no keepalive has been acknowledged
//! for a whole lease. A single failed call does not end it: the call is simply repeated.
//!
//! Keepalives must not keep a stuck leader in office. So with each keepalive, the leader's actor is asked whether it
//! works. If it has not answered for [`Settings::patience`], the leadership is given up.

mod event;
mod yielding;

pub use event::{Call, CandidacyId, Effect, End, Event, Kept, Leading, Note};

use crate::backoff;
use crate::ids::Address;
use crate::lease::{Allowance, HolderLease};
use crate::time::{Tick, Ttl};
use std::time::Duration;

/// What an operator can set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Settings {
    /// The length of the lease to ask for. The store may grant another, which then applies.
    pub ttl: Ttl,
    /// How much the rates of two clocks may differ.
    pub allowance: Allowance,
    /// How long the leader's actor may fail to respond before this process gives up the leadership.
    pub patience: Duration,
}

/// The pause after the first failed call; it doubles.
pub const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between calls that fail.
pub const LONGEST_PAUSE: Duration = Duration::from_secs(1);

fn pause(failures: u32) -> Duration {
    backoff::doubled(FIRST_PAUSE, failures.saturating_sub(1), LONGEST_PAUSE)
}

/// The state of a call that is made again and again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Repeat {
    Due(Tick),
    UnderWay,
    /// Nothing to do until something else happens.
    Idle,
}

impl Repeat {
    /// If the call is due, marks it as under way and returns true.
    fn take(&mut self, now: Tick) -> bool {
        let due = matches!(self, Self::Due(at) if *at <= now);
        if due {
            *self = Self::UnderWay;
        }
        due
    }

    const fn at(self) -> Option<Tick> {
        match self {
            Self::Due(at) => Some(at),
            Self::UnderWay | Self::Idle => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Role {
    Candidate,
    Leading,
    /// The leadership is over; its actors are ending.
    TakingDown,
}

/// A candidacy whose lease is held.
#[derive(Debug, Clone, Hash)]
struct Membership {
    id: CandidacyId,
    lease: HolderLease,
    /// The length that the store granted last.
    ttl: Ttl,
    keepalive: Repeat,
    /// The instant before the last keepalive was sent. The ttl in the answer counts from this instant.
    noted: Tick,
    enlist: Repeat,
    role: Role,
    /// When the leader's actor was asked whether it works, if it has not answered yet.
    asked: Option<Tick>,
    /// Whether the store has said that the lease is gone, so that no call is needed to leave.
    gone: bool,
}

#[derive(Debug, Clone, Hash)]
enum Stage {
    Out { retry_at: Tick },
    Joining { noted: Tick },
    In(Membership),
    Leaving { id: CandidacyId, attempt: Repeat, give_up_at: Tick },
    Stopped,
}

/// The state machine of one manager process in the election.
#[derive(Debug, Clone, Hash)]
pub struct Election {
    settings: Settings,
    stage: Stage,
    stopping: bool,
    may_stand: bool,
    /// How many calls have failed and candidacies have ended since the last acknowledged keepalive. The pause before a
    /// retry grows with it.
    failures: u32,
    observe: Repeat,
    observe_failures: u32,
    /// When observations began to fail. `None` if the last one succeeded.
    blind_since: Option<Tick>,
    /// Who was first in the queue at the last observation.
    leader: Option<Leading>,
    /// The newest candidacy of this process.
    own: Option<CandidacyId>,
    /// The address in the last [`Effect::Follow`].
    followed: Option<Address>,
    /// The instant that the timer is set for.
    armed: Option<Tick>,
    absence: yielding::Absence,
}

impl Election {
    /// Creates the state machine of a process that wants to be a candidate from `now` on. Nothing happens before the
    /// first call of `step`, so start it with an [`Event::Timer`].
    #[must_use]
    pub const fn new(settings: Settings, now: Tick) -> Self {
        Self {
            settings,
            stage: Stage::Out { retry_at: now },
            stopping: false,
            may_stand: true,
            failures: 0,
            observe: Repeat::Due(now),
            observe_failures: 0,
            blind_since: None,
            leader: None,
            own: None,
            followed: None,
            armed: None,
            absence: yielding::Absence::NONE,
        }
    }

    /// When this process's leadership ends unless it is extended. `None` while it does not lead.
    #[must_use]
    pub const fn leads_until(&self) -> Option<Tick> {
        match &self.stage {
            Stage::In(Membership { role: Role::Leading, lease, .. }) => Some(lease.deadline()),
            Stage::In(_) | Stage::Out { .. } | Stage::Joining { .. } | Stage::Leaving { .. } | Stage::Stopped => None,
        }
    }

    /// Handles an event, and appends the effects to `out`. A deadline that has passed is handled before the event.
    pub fn step(&mut self, now: Tick, event: Event, out: &mut Vec<Effect>) {
        self.expire(now, out);

        match event {
            Event::Timer => self.armed = None,
            Event::Joined(result) => self.joined(now, result, out),
            Event::Enlisted(id, result) => self.enlisted(now, id, result, out),
            Event::KeptAlive(id, result) => self.kept_alive(now, id, result, out),
            Event::Observed(result) => self.observed(now, result, out),
            Event::LeaderAnswered(id) => self.leader_answered(id),
            Event::Ended(id, why) => self.ended(now, id, why, out),
            Event::Yield(id) => self.give_way(now, id, out),
            Event::Left(id, result) => self.left(now, id, result, out),
            Event::MayStand(may_stand) => self.may_stand = may_stand,
            Event::Stop => self.stop(now, out),
        }

        if !self.may_stand {
            self.withdraw(now, out);
        }
        self.expire(now, out);
        self.forget_leader(now);
        self.begin_what_is_due(now, out);
        self.follow(out);
        self.arm(out);
    }

    fn member(&mut self, id: CandidacyId) -> Option<&mut Membership> {
        match &mut self.stage {
            Stage::In(member) if member.id == id => Some(member),
            Stage::In(_) | Stage::Out { .. } | Stage::Joining { .. } | Stage::Leaving { .. } | Stage::Stopped => None,
        }
    }

    /// Ends the candidacy if its lease has lapsed, or if its leader's actor is stuck.
    fn expire(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let Stage::In(member) = &self.stage else { return };
        if member.role != Role::TakingDown && !member.lease.is_live(now) {
            let why = format!("no keepalive was acknowledged for a whole lease of {:?}", member.ttl.as_duration());
            return self.lose(now, why, out);
        }
        self.give_up_if_silent(now, out);
    }

    /// When the leadership is given up, unless the leader's actor answers before.
    fn silent_at(&self) -> Option<Tick> {
        match &self.stage {
            Stage::In(Membership { role: Role::Leading, asked, .. }) => {
                asked.map(|asked| asked.plus(self.settings.patience))
            }
            Stage::In(_) | Stage::Out { .. } | Stage::Joining { .. } | Stage::Leaving { .. } | Stage::Stopped => None,
        }
    }

    fn give_up_if_silent(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.silent_at().is_none_or(|at| now < at) {
            return;
        }
        let why = format!("its leader has answered nothing for {:?}", self.settings.patience);
        let Stage::In(member) = &mut self.stage else { return };
        member.role = Role::TakingDown;
        member.keepalive = Repeat::Idle;
        out.push(Effect::TakeDown(End::Silent(why)));
    }

    fn leader_answered(&mut self, id: CandidacyId) {
        if let Some(member) = self.member(id) {
            member.asked = None;
        }
    }

    /// Counts and logs a failed call. Returns the pause before its retry.
    fn failed(&mut self, call: Call, why: String, out: &mut Vec<Effect>) -> Duration {
        self.failures = self.failures.saturating_add(1);
        out.push(Effect::Note(Note::Failed(call, why)));
        pause(self.failures)
    }

    fn joined(&mut self, now: Tick, result: Result<(CandidacyId, Ttl), String>, out: &mut Vec<Effect>) {
        // A lease that arrives after this process has stopped joining has no place in the queue, and lapses by itself.
        let Stage::Joining { noted } = self.stage else { return };
        match result {
            Ok((id, ttl)) => {
                let mut lease = HolderLease::default();
                lease.grant(noted, ttl, self.settings.allowance);
                self.own = Some(id);
                self.stage = Stage::In(Membership {
                    id,
                    lease,
                    ttl,
                    keepalive: Repeat::Due(noted.plus(ttl.as_duration() / 3)),
                    noted,
                    enlist: Repeat::Due(now),
                    role: Role::Candidate,
                    asked: None,
                    gone: false,
                });
            }
            Err(why) => {
                let pause = self.failed(Call::Join, why, out);
                self.stage = Stage::Out { retry_at: now.plus(pause) };
            }
        }
    }

    fn enlisted(&mut self, now: Tick, id: CandidacyId, result: Result<Kept<()>, String>, out: &mut Vec<Effect>) {
        if self.member(id).is_none() {
            return;
        }
        let enlist = match result {
            Ok(Kept::Held(())) => Repeat::Idle,
            Ok(Kept::Gone) => return self.lease_gone(now, id, out),
            Err(why) => {
                let pause = self.failed(Call::Enlist, why, out);
                Repeat::Due(now.plus(pause))
            }
        };
        if let Some(member) = self.member(id) {
            member.enlist = enlist;
        }
    }

    fn kept_alive(&mut self, now: Tick, id: CandidacyId, result: Result<Kept<Ttl>, String>, out: &mut Vec<Effect>) {
        if self.member(id).is_none_or(|member| member.keepalive != Repeat::UnderWay) {
            return;
        }
        let ttl = match result {
            Ok(Kept::Held(ttl)) => ttl,
            Ok(Kept::Gone) => return self.lease_gone(now, id, out),
            Err(why) => {
                let pause = self.failed(Call::KeepAlive, why, out);
                if let Some(member) = self.member(id) {
                    member.keepalive = Repeat::Due(now.plus(pause));
                }
                return;
            }
        };

        self.failures = 0;
        let allowance = self.settings.allowance;
        let Some(member) = self.member(id) else { return };
        member.lease.grant(member.noted, ttl, allowance);
        member.ttl = ttl;
        member.keepalive = Repeat::Due(member.noted.plus(ttl.as_duration() / 3));

        match member.role {
            // Enlist again, in case somebody has deleted the place in the queue. If not, the call changes nothing.
            Role::Candidate if member.enlist == Repeat::Idle => member.enlist = Repeat::Due(now),
            Role::Candidate | Role::TakingDown => {}
            Role::Leading => out.push(Effect::Extend(member.lease.deadline())),
        }
    }

    fn lease_gone(&mut self, now: Tick, id: CandidacyId, out: &mut Vec<Effect>) {
        if let Some(member) = self.member(id) {
            member.gone = true;
            member.keepalive = Repeat::Idle;
            member.enlist = Repeat::Idle;
            self.lose(now, "its lease is gone from the store".to_owned(), out);
        }
    }

    fn observed(&mut self, now: Tick, result: Result<Option<Leading>, String>, out: &mut Vec<Effect>) {
        if self.stopping {
            return;
        }
        let leader = match result {
            Ok(leader) => leader,
            Err(why) => {
                self.observe_failures = self.observe_failures.saturating_add(1);
                self.blind_since.get_or_insert(now);
                self.observe = Repeat::Due(now.plus(pause(self.observe_failures)));
                out.push(Effect::Note(Note::Failed(Call::Observe, why)));
                return;
            }
        };

        self.observe_failures = 0;
        self.blind_since = None;
        self.observe = Repeat::Due(now);
        self.leader.clone_from(&leader);
        self.stay_out(now);

        let Stage::In(member) = &mut self.stage else { return };
        let first = leader.filter(|leader| leader.candidacy == member.id);
        match (member.role, first) {
            (Role::Candidate, Some(leading)) => {
                member.role = Role::Leading;
                member.enlist = Repeat::Idle;
                out.push(Effect::Lead(leading, member.lease.deadline()));
            }
            (Role::Leading, None) => self.lose(now, "its key is gone from the store".to_owned(), out),
            (Role::Candidate, None) | (Role::Leading, Some(_)) | (Role::TakingDown, _) => {}
        }
    }

    /// The leader to pass to [`Effect::Observe`], which answers once somebody else is first.
    ///
    /// After a failed observation, a standby passes `None`. It then gets an answer even if the leader is unchanged,
    /// which confirms that leader before it is forgotten. A leader still passes its own candidacy, because it only
    /// needs to learn when it has lost its place.
    fn known_leader(&self) -> Option<&Leading> {
        if self.blind_since.is_some() && self.leads_until().is_none() {
            return None;
        }
        self.leader.as_ref()
    }

    /// When to forget the last observed leader: one lease after observations began to fail. By then that leader may
    /// have lost its lease.
    fn leader_known_until(&self) -> Option<Tick> {
        let granted = match &self.stage {
            Stage::In(member) => member.ttl,
            Stage::Out { .. } | Stage::Joining { .. } | Stage::Leaving { .. } | Stage::Stopped => self.settings.ttl,
        };
        match (&self.leader, self.blind_since) {
            (Some(_), Some(since)) => Some(since.plus(granted.as_duration())),
            (None, _) | (_, None) => None,
        }
    }

    /// Forgets a leader that has not been observed for a lease, so that callers are not sent to it forever.
    fn forget_leader(&mut self, now: Tick) {
        if self.leader_known_until().is_some_and(|until| until <= now) {
            self.leader = None;
        }
    }

    /// Ends a candidacy that is lost. A leader first takes down its actors, and a mere candidate leaves at once.
    fn lose(&mut self, now: Tick, why: String, out: &mut Vec<Effect>) {
        let Stage::In(member) = &mut self.stage else { return };
        match member.role {
            Role::Candidate => {
                let Membership { id, gone, .. } = *member;
                self.failures = self.failures.saturating_add(1);
                out.push(Effect::Note(Note::CandidacyLost(why)));
                self.depart(now, id, gone, out);
            }
            Role::Leading => {
                member.role = Role::TakingDown;
                member.keepalive = Repeat::Idle;
                out.push(Effect::TakeDown(End::Lost(why)));
            }
            Role::TakingDown => {}
        }
    }

    fn ended(&mut self, now: Tick, id: CandidacyId, why: String, out: &mut Vec<Effect>) {
        let Some(member) = self.member(id) else { return };
        if member.role == Role::Candidate {
            return;
        }
        let gone = member.gone;
        self.failures = self.failures.saturating_add(1);
        out.push(Effect::Note(Note::LeadershipEnded(why)));
        self.depart(now, id, gone, out);
    }

    /// Gives up the place in the queue, so that the next candidate need not wait for the lease to lapse.
    fn depart(&mut self, now: Tick, id: CandidacyId, gone: bool, out: &mut Vec<Effect>) {
        if gone {
            return self.finish_candidacy(now, out);
        }
        let give_up_at = now.plus(self.settings.ttl.as_duration());
        self.stage = Stage::Leaving { id, attempt: Repeat::UnderWay, give_up_at };
        out.push(Effect::Leave(id));
    }

    fn left(&mut self, now: Tick, left: CandidacyId, result: Result<(), String>, out: &mut Vec<Effect>) {
        let Stage::Leaving { id, give_up_at, .. } = self.stage else { return };
        if id != left {
            return;
        }
        let Err(why) = result else { return self.finish_candidacy(now, out) };

        let pause = self.failed(Call::Leave, why, out);
        if self.stopping || now >= give_up_at {
            return self.finish_candidacy(now, out);
        }
        self.stage = Stage::Leaving { id, attempt: Repeat::Due(now.plus(pause)), give_up_at };
    }

    /// Exits if the process is stopping, and otherwise schedules the next candidacy.
    fn finish_candidacy(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.stopping {
            self.stage = Stage::Stopped;
            out.push(Effect::Exit);
        } else {
            self.stage = Stage::Out { retry_at: now.plus(pause(self.failures)) };
            self.stay_out(now);
        }
    }

    fn stop(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.stopping {
            return;
        }
        self.stopping = true;
        self.observe = Repeat::Idle;
        match &mut self.stage {
            Stage::Out { .. } | Stage::Joining { .. } => self.finish_candidacy(now, out),
            Stage::In(_) => self.withdraw(now, out),
            Stage::Leaving { attempt: Repeat::UnderWay, .. } | Stage::Stopped => {}
            Stage::Leaving { .. } => self.finish_candidacy(now, out),
        }
    }

    /// Gives up its place in the queue, or its leadership.
    fn withdraw(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let Stage::In(member) = &mut self.stage else { return };
        match member.role {
            Role::Candidate => {
                let Membership { id, gone, .. } = *member;
                self.depart(now, id, gone, out);
            }
            Role::Leading => {
                member.role = Role::TakingDown;
                out.push(Effect::TakeDown(End::Asked));
            }
            Role::TakingDown => {}
        }
    }

    fn begin_what_is_due(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if !self.stopping && self.observe.take(now) {
            out.push(Effect::Observe(self.known_leader().cloned()));
        }

        match &mut self.stage {
            Stage::Out { retry_at } if self.may_stand && *retry_at <= now => {
                self.stage = Stage::Joining { noted: now };
                out.push(Effect::Join(self.settings.ttl));
            }
            Stage::In(member) => {
                // Keepalives continue during an orderly end of the leadership (`End::Asked`), because its last write
                // needs the lease.
                if member.keepalive.take(now) {
                    member.noted = now;
                    out.push(Effect::KeepAlive(member.id));
                    if member.role == Role::Leading && member.asked.is_none() {
                        member.asked = Some(now);
                        out.push(Effect::AskLeader(member.id));
                    }
                }
                if member.enlist.take(now) {
                    out.push(Effect::Enlist(member.id));
                }
            }
            Stage::Leaving { id, attempt, .. } => {
                if attempt.take(now) {
                    out.push(Effect::Leave(*id));
                }
            }
            Stage::Out { .. } | Stage::Joining { .. } | Stage::Stopped => {}
        }
    }

    /// Emits `Effect::Follow` if the leader to which callers should be redirected has changed. Callers are never
    /// redirected to this process itself.
    fn follow(&mut self, out: &mut Vec<Effect>) {
        let own = |leading: &Leading| self.own == Some(leading.candidacy);
        let elsewhere = self.leader.as_ref().filter(|leading| !own(leading)).map(|leading| &leading.address);
        if elsewhere != self.followed.as_ref() {
            self.followed = elsewhere.cloned();
            out.push(Effect::Follow(self.followed.clone()));
        }
    }

    /// Sets the timer for the earliest instant at which something is due.
    fn arm(&mut self, out: &mut Vec<Effect>) {
        let stage = match &self.stage {
            Stage::Out { retry_at } => [self.may_stand.then_some(*retry_at), None, None],
            Stage::In(member) => {
                let deadline = (member.role != Role::TakingDown).then(|| member.lease.deadline());
                [member.keepalive.at(), member.enlist.at(), deadline]
            }
            Stage::Leaving { attempt, .. } => [attempt.at(), None, None],
            Stage::Joining { .. } | Stage::Stopped => [None, None, None],
        };

        let others = [self.observe.at(), self.leader_known_until(), self.silent_at()];
        let earliest = stage.into_iter().chain(others).flatten().min();
        if let Some(at) = earliest
            && self.armed != Some(at)
        {
            self.armed = Some(at);
            out.push(Effect::Arm(at));
        }
    }
}
