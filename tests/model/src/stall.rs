//! W13: an application stalls beside the shipped ledger of its holder, while one shard comes and goes.
//!
//! The application follows docs/internals/holder.md. It stalls whenever time passes without an action of its own. The holder's lease and
//! the leader are reduced to what the ledger sees of them; the other worlds explore those.

use crate::mark::{Mark, Marks};
use crate::search::{Explorable, Search};
use crate::truth::{Breach, Rule};
use leasehold_model::Tick;
use leasehold_model::ledger::{Delegated, Ledger, Sets, Stage};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The world's name on the command line.
pub const NAME: &str = "stalls";

const SHARD: u32 = 0;
const LEASE: Duration = Duration::from_secs(3);
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const GRACE: Duration = Duration::from_secs(1);
const MAX_UNREAD: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Action {
    /// So many seconds pass.
    Wait(u64),
    /// Witnesses extend the holder's lease, or a leader revives it.
    Renew,
    /// The leader asks the shard back.
    Revoke,
    /// The leader gives the free shard to another host.
    GiveAway,
    /// The other host has let go, and the holder gets the shard under a new epoch.
    GiveHere,
    /// The library's callback tells the ledger that the assignment is ending.
    Callback,
    /// The application sends a claim, and the holder reads it.
    Claim,
    /// The holder answers the latest claim.
    Answer,
    /// The application reads the oldest answer.
    Read,
    /// The connection breaks, and loses the unread answers.
    Reconnect,
}

const ACTIONS: &[Action] = {
    use Action::{Answer, Callback, Claim, GiveAway, GiveHere, Read, Reconnect, Renew, Revoke, Wait};
    &[Wait(1), Wait(2), Renew, Revoke, GiveAway, GiveHere, Callback, Claim, Answer, Read, Reconnect]
};

#[derive(Debug, Clone, Hash)]
struct Assignment {
    epoch: u64,
    stage: Stage,
}

impl Delegated for Assignment {
    fn epoch(&self) -> u64 {
        self.epoch
    }

    fn stage(&self) -> Stage {
        self.stage
    }
}

#[derive(Debug, Clone, Default, Hash)]
struct Application {
    /// The epoch that it has in memory.
    have: Option<u64>,
    /// The highest epoch that it has loaded.
    floor: u64,
    deadline: Tick,
    is_asking: bool,
    seen: u64,
}

impl Application {
    fn read_clock(&mut self, now: Tick) {
        self.is_asking = self.have.is_some() && now >= self.deadline;
    }

    /// It trusts `resumed` alone, and flushes in no time.
    fn apply(&mut self, now: Tick, (number, sent_at, sets): (u64, Tick, Sets)) {
        let offered = sets.own.get(&SHARD).copied();
        let goes_on = match (self.is_asking, sets.resumed) {
            (true, None) => return,
            (true, Some(resumed)) => resumed.contains(&SHARD),
            (false, _) => offered == self.have,
        };
        (self.have, self.seen, self.deadline) = (self.have.filter(|_| goes_on), number, sent_at.plus(sets.valid));
        if let Some(epoch) = offered.filter(|epoch| self.have.is_none() && *epoch > self.floor && now < self.deadline) {
            (self.have, self.floor) = (Some(epoch), epoch);
        }
        self.read_clock(now);
    }
}

#[derive(Debug, Clone, Hash)]
struct Host {
    now: Tick,
    lease_end: Tick,
    ledger: Ledger<Assignment>,
    application: Application,
    /// When the unanswered claim was sent, and the epoch that it asks about.
    claim: Option<(Tick, Option<u64>)>,
    answers: u64,
    unread: VecDeque<(u64, Tick, Sets)>,
    /// The last epoch that the holder got.
    epoch: u64,
    /// The highest epoch that the holder has released, or under which its lease has lapsed.
    ended: u64,
    is_elsewhere: bool,
    marks: Marks,
    breach: Option<Breach>,
}

impl Host {
    fn has_lease(&self) -> bool {
        self.now < self.lease_end
    }

    fn is_held(&self) -> bool {
        self.ledger.owned(SHARD).is_some_and(|it| it.stage == Stage::Held)
    }

    fn set_stage(&mut self, stage: Stage) {
        self.ledger.assignment_mut(SHARD).into_iter().for_each(|it| it.stage = stage);
    }

    fn claim(&mut self) {
        self.application.read_clock(self.now);
        let Application { have, floor, is_asking, seen, .. } = self.application;
        if have.is_none() && floor == self.epoch {
            // It reports the epoch in `fenced`.
            self.set_stage(Stage::Lost("LEASE_ENDED"));
        }
        self.ledger.hear(seen, &BTreeMap::from_iter(have.map(|epoch| (SHARD, epoch))), is_asking);
        self.claim = Some((self.now, have.filter(|_| is_asking)));
    }

    fn answer(&mut self) {
        let Some((read, asked)) = self.claim.take() else { return };
        let must_go_on = asked.is_some_and(|epoch| epoch > self.ended) && self.is_held();
        self.answers += 1;
        let sets = self.ledger.tell(self.now, read, self.lease_end.since(self.now), self.answers);
        if let Some(epoch) = asked {
            let goes_on = sets.resumed.as_ref().is_some_and(|resumed| resumed.contains(&SHARD));
            self.marks.add(if goes_on { Mark::Resumed } else { Mark::NotResumed });
            if must_go_on && !goes_on {
                self.report(Rule::L2, format!("a stall cost epoch {epoch}, though the holder had kept it"));
            }
        }
        self.unread.push_back((self.answers, read, sets));
    }

    fn report(&mut self, rule: Rule, evidence: String) {
        self.breach.get_or_insert(Breach { rule, evidence });
    }

    fn observe(&mut self) {
        if !self.has_lease() || self.ledger.count() == 0 {
            self.ended = self.epoch;
        }
        let Application { have: Some(epoch), deadline, .. } = self.application else { return };
        if self.now < deadline && self.is_elsewhere {
            self.report(Rule::S1, format!("epoch {epoch} is admitted while another host serves the shard"));
        } else if self.now < deadline && epoch <= self.ended {
            self.report(Rule::E8, format!("epoch {epoch} is admitted after its lapse or its release"));
        }
    }
}

impl Explorable for Host {
    type Action = Action;
    const WALK_LENGTH: u8 = 40;
    const IDLE: Action = Action::Wait(1);
    const LAST: Option<Action> = None;

    fn weighted_actions(&self) -> impl Iterator<Item = (Action, usize)> {
        let is_common = |action| matches!(action, Action::Renew | Action::Claim | Action::Answer | Action::Read);
        ACTIONS.iter().map(move |action| (*action, if is_common(*action) { 3 } else { 1 }))
    }

    fn allows(&self, action: Action) -> bool {
        let is_released = self.ledger.count() == 0;
        match action {
            Action::Wait(_) | Action::Claim => true,
            Action::Renew => self.lease_end < self.now.plus(LEASE),
            Action::Revoke => self.is_held() && self.has_lease(),
            Action::GiveAway => !self.is_elsewhere && (is_released || !self.has_lease()),
            Action::GiveHere => is_released && self.has_lease(),
            Action::Callback => self.ledger.owned(SHARD).is_some() && !self.is_held(),
            Action::Answer => self.claim.is_some() && self.unread.len() < MAX_UNREAD,
            Action::Read | Action::Reconnect => !self.unread.is_empty(),
        }
    }

    fn take(&mut self, action: Action) {
        match action {
            Action::Wait(seconds) => self.now = self.now.plus(Duration::from_secs(seconds)),
            Action::Renew => {
                // The lease thread notices a lapse before it begins the next lease, and maybe no sooner.
                if !self.has_lease() {
                    self.set_stage(Stage::Lost("LEASE_ENDED"));
                }
                self.lease_end = self.now.plus(LEASE);
            }
            Action::Revoke => self.set_stage(Stage::Leaving),
            Action::GiveAway => self.is_elsewhere = true,
            Action::GiveHere => {
                (self.epoch, self.is_elsewhere) = (self.epoch + 1, false);
                self.ledger.assign(self.now, SHARD, Assignment { epoch: self.epoch, stage: Stage::Held });
            }
            Action::Callback => self.ledger.check(self.now, SHARD),
            Action::Claim => self.claim(),
            Action::Answer => self.answer(),
            Action::Read => {
                self.application.read_clock(self.now);
                self.unread.pop_front().into_iter().for_each(|answer| self.application.apply(self.now, answer));
            }
            Action::Reconnect => (self.claim, self.unread) = (None, VecDeque::new()),
        }
        self.ledger.expire(self.now);
        self.observe();
    }

    fn findings(&mut self) -> (Marks, Option<Breach>) {
        (std::mem::take(&mut self.marks), self.breach.take())
    }

    fn describe(&self) -> String {
        let Self { now, lease_end, application, ledger, .. } = self;
        format!("{now:?}, lease until {lease_end:?}, {application:?}, {:?}", Vec::from_iter(ledger.promised()))
    }
}

/// Every order of the actions, from when the application serves the shard.
pub(crate) fn search() -> Search<impl Explorable> {
    let mut first = Host {
        now: Tick::ZERO,
        lease_end: Tick::ZERO.plus(LEASE),
        ledger: Ledger::new(GRACE, STALL_TIMEOUT),
        application: Application::default(),
        claim: None,
        answers: 0,
        unread: VecDeque::new(),
        epoch: 0,
        ended: 0,
        is_elsewhere: false,
        marks: Marks::default(),
        breach: None,
    };
    [Action::GiveHere, Action::Claim, Action::Answer, Action::Read].into_iter().for_each(|action| first.take(action));
    let text = "an application stalls while its holder's lease goes on or lapses, and its shard comes and goes";
    let reach = &[Mark::Resumed, Mark::NotResumed];
    Search { name: NAME, text, first, orders: ACTIONS, reach, reached: Default::default() }
}
