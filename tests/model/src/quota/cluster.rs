//! The processes, the network between them, and what each action does.

use super::Scenario;
use super::action::{Action, DELAYED, Delivery, LastWrite};
use super::executor::Process;
use super::manager::Manager;
use super::observer::Observer;
use crate::mark::Marks;
use crate::search::Explorable;
use crate::state::instant;
use crate::truth::Breach;
use leasehold_model::error::CallError;
use leasehold_model::holder::{self, Attempt, Purpose, Request};
use leasehold_model::protocol::Grant;
use leasehold_model::quota::{Definition, Limit, QuotaChange, QuotaReport, Rate, Resource, ResourceName};
use leasehold_model::state::ClusterState;
use leasehold_model::witness::Witness;
use leasehold_model::{ClusterName, ShardCount, Tick, leader};
use std::collections::VecDeque;
use std::sync::LazyLock;

/// How many ticks a lease lasts.
pub const LEASE: u8 = 3;
/// The tick at which the next UTC day begins.
pub const MIDNIGHT: u8 = 4;
/// The one resource.
pub static NAME: LazyLock<ResourceName> = LazyLock::new(|| ResourceName::new("shared").expect("a valid name"));

/// The `usize` is the number of the calling process.
#[derive(Debug, Clone, Hash)]
pub enum Message {
    Request(usize, Attempt, Box<Request>, Option<QuotaReport>),
    /// `None` answers a deregistration.
    Answer(usize, Attempt, Result<Option<Grant>, CallError>),
}

#[derive(Debug, Clone, Hash)]
pub struct Cluster {
    /// The greatest definition that the resource ever has.
    pub full: Definition,
    pub ticks: u8,
    pub manager: Manager,
    pub witness: Option<Witness>,
    pub processes: [Option<Process>; 2],
    /// How many executor lives have begun.
    pub lives: u8,
    /// What arrives before the action ends.
    arriving: VecDeque<(Message, Delivery)>,
    delayed: Vec<Message>,
    pub observer: Observer,
    pub marks: Marks,
    pub breach: Option<Breach>,
}

impl Cluster {
    pub fn new(scenario: &Scenario) -> Self {
        let empty = ClusterState::empty(
            ClusterName::new("model").expect("a valid name"),
            ShardCount::new(1).expect("a valid count"),
        );
        let mut cluster = Self {
            full: Definition { limit: scenario.limit, when_exhausted: scenario.when_exhausted },
            ticks: 0,
            manager: Manager::take_over(1, scenario.witnessed, empty, instant(0), &mut Vec::new()),
            witness: scenario.witnessed.then(super::witness::start),
            processes: [None, None],
            lives: 0,
            arriving: VecDeque::new(),
            delayed: Vec::new(),
            observer: Observer::new(scenario.limit),
            marks: Marks::default(),
            breach: None,
        };
        cluster.fail_over(LastWrite::Lost);
        let start = [Action::Redefine(2), Action::Restart(0, Delivery::Prompt), Action::Restart(1, Delivery::Prompt)];
        start.iter().chain(scenario.opening).for_each(|action| cluster.take(*action));
        cluster
    }

    pub fn now(&self) -> Tick {
        instant(self.ticks)
    }

    /// The resource as it is stored.
    pub fn resource(&self) -> &Resource {
        self.manager.stored().quotas().resource(&NAME).expect("it is defined first")
    }

    pub fn send(&mut self, message: Message, delivery: Delivery) {
        let late = match message {
            Message::Request(..) => delivery == Delivery::RequestDelayed,
            Message::Answer(..) => delivery == Delivery::AnswerDelayed,
        };
        if late || delivery == Delivery::Doubled {
            if self.delayed.len() == DELAYED {
                self.delayed.remove(0);
            }
            self.delayed.push(message.clone());
        }
        if !late {
            self.arriving.push_back((message, delivery));
        }
    }
}

impl Explorable for Cluster {
    type Action = Action;
    const WALK_LENGTH: u8 = 60;
    const IDLE: Action = Action::Tick;
    const LAST: Option<Action> = None;

    fn weighted_actions(&self) -> impl Iterator<Item = (Action, usize)> {
        Action::all().map(|action| (action, action.weight()))
    }

    fn allows(&self, action: Action) -> bool {
        let runs = |at: usize| self.processes[at].as_ref().filter(|process| !process.holder.is_leaving());
        match action {
            Action::Reserve(at, _) => runs(at).is_some_and(|process| process.may_reserve(self.now())),
            Action::Finish(at) | Action::Cancel(at) => runs(at).is_some_and(|process| !process.open.is_empty()),
            Action::Renew(at, _) | Action::Stop(at, _) => runs(at).is_some(),
            Action::CutOff(at) => runs(at).is_some_and(|process| self.now() < process.lease_end),
            Action::RideThrough(at) => self.witness.is_some() && self.allows(Action::CutOff(at)),
            Action::Deliver(at) => at < self.delayed.len(),
            Action::StallStore => !self.manager.stalled,
            Action::ResumeStore { .. } => self.manager.stalled,
            Action::Failover(last) => last == LastWrite::Lost || self.manager.writing.is_some(),
            Action::Redefine(halves) => self.resource().limit() != self.full.limit.most_at_once() * halves / 2,
            Action::Restart(..) | Action::Supersede | Action::Tick | Action::StopLeader => true,
        }
    }

    fn take(&mut self, action: Action) {
        match action {
            Action::Reserve(at, amount) => self.reserve(at, amount),
            Action::Finish(at) => self.settle(at, true),
            Action::Cancel(at) => self.settle(at, false),
            Action::Renew(at, delivery) => self.renew(at, delivery),
            Action::Stop(at, delivery) => self.tell_holder(at, holder::Event::Shutdown, None, delivery),
            Action::Restart(at, delivery) => self.start_process(at, at, delivery),
            Action::Supersede => self.start_process(1, 0, Delivery::Prompt),
            Action::CutOff(at) | Action::RideThrough(at) => {
                for _ in 0..=LEASE {
                    self.take(Action::Tick);
                    if action == Action::RideThrough(at) {
                        self.tell_holder(at, holder::Event::Timer(Purpose::Witnesses), None, Delivery::Prompt);
                    }
                    self.take(Action::Renew(1 - at, Delivery::Prompt));
                }
            }
            Action::Deliver(at) => self.arriving.push_back((self.delayed.remove(at), Delivery::Prompt)),
            Action::Tick => {
                self.ticks += 1;
                self.observer.tick(self.full.limit);
                self.advance_processes();
                self.tell_leader(leader::Event::Timer);
            }
            Action::StallStore => self.manager.stalled = true,
            Action::ResumeStore { stored } => self.resume_store(stored),
            Action::Failover(last) => self.fail_over(last),
            Action::StopLeader => {
                self.tell_leader(leader::Event::Stopping);
                if !self.manager.stalled {
                    self.fail_over(LastWrite::Lost);
                }
            }
            Action::Redefine(0) => self.change_quota(QuotaChange::Remove(NAME.clone())),
            Action::Redefine(halves) => {
                let limit = scaled(self.full.limit, |amount| amount * halves / 2);
                self.change_quota(QuotaChange::Set(NAME.clone(), Definition { limit, ..self.full }));
            }
        }
        loop {
            self.advance_processes();
            self.check();
            match self.arriving.pop_front() {
                Some((Message::Request(at, attempt, request, report), delivery)) => {
                    self.serve((at, attempt, delivery), *request, report)
                }
                Some((Message::Answer(at, attempt, result), _)) => self.hear(at, attempt, result),
                None => break,
            }
        }
    }

    fn findings(&mut self) -> (Marks, Option<Breach>) {
        (std::mem::take(&mut self.marks), self.breach.take())
    }

    fn describe(&self) -> String {
        self.summary()
    }
}

fn scaled(limit: Limit, scale: impl Fn(u64) -> u64) -> Limit {
    match limit {
        Limit::Rate { rate, burst } => {
            Limit::Rate { rate: Rate { amount: scale(rate.amount), ..rate }, burst: scale(burst) }
        }
        Limit::Concurrency { slots, linger_ms } => Limit::Concurrency { slots: scale(slots), linger_ms },
        Limit::Capacity { amount, renews } => Limit::Capacity { amount: scale(amount), renews },
    }
}
