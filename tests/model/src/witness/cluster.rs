//! The processes, and what each action and each message does.

use super::action::{self, Action, Extra};
use super::executor::Process;
use super::manager::{Manager, Store};
use super::memories::{Memories, PROCESSES};
use super::network::{Message, Network, Node};
use super::observer::Observer;
use super::settings::{Config, LONGEST_RIDE, WITNESSES, address, seconds};
use crate::mark::{Mark, Marks};
use crate::search::Explorable;
use crate::state::{instant, key_hash};
use crate::truth::Breach;
use leasehold_model::witness::{ExtensionAnswer, Poll, PollAnswer, Witness};
use leasehold_model::{holder, leader};

/// More messages than this in one instant are a loop.
const MAX_MESSAGES: usize = 1000;

#[derive(Debug, Clone, Hash)]
pub struct Cluster {
    extra: Extra,
    pub network: Network,
    pub store: Store,
    /// The leader, and after it the leader on a former primary.
    pub managers: Vec<Manager>,
    /// `None` in scenarios that rely on the witnesses' memory alone.
    pub memories: Option<Memories>,
    witnesses: [Witness; WITNESSES],
    pub processes: [Option<Process>; 2],
    /// How many executor lives and leaderships have begun.
    pub ids: u16,
    pub observer: Observer,
}

impl Cluster {
    /// Each of two executors serves one shard.
    pub fn new(extra: Extra) -> Self {
        let (config, memories) = match extra {
            Extra::Switchovers(config) => (config, Some(Memories::new())),
            Extra::None | Extra::Settings | Extra::Timelines => (Config::Usual, None),
        };
        let mut cluster = Self {
            extra,
            network: Network::default(),
            store: Store::default(),
            managers: Vec::new(),
            memories,
            witnesses: std::array::from_fn(|at| Witness::start(address(at), instant(0))),
            processes: [None, None],
            ids: 0,
            observer: Observer::default(),
        };
        // A leader does not count witnesses that have only just started.
        cluster.network.time = seconds(LONGEST_RIDE);
        cluster.take_over(0, config, &Store::empty());
        (0..2).for_each(|at| cluster.take(Action::Start { at, witnessed: true }));
        cluster.wait(8);
        cluster.take(Action::ExchangeAllNotes);
        cluster
    }

    pub fn wait(&mut self, span: u8) {
        let until = self.network.time + seconds(span);
        while self.network.time < until {
            self.network.advance();
            self.demote_if_due();
            self.fire_leaders_timers();
            (0..self.processes.len()).for_each(|at| self.fire_holders_timers(at));
            self.deliver_all();
        }
    }

    fn restart_witness(&mut self, at: usize) {
        self.witnesses[at] = Witness::start(address(at), self.network.clock(Node::Witness(at)));
    }

    fn recover_witness(&mut self, at: usize) {
        for other in 0..WITNESSES {
            let poll = Poll::empty(address(other), Config::Usual.settings().lease);
            let answer = self.witnesses[other].poll(self.network.clock(Node::Witness(other)), &poll);
            answer.expect("it is listed").timelines.into_iter().for_each(|it| self.witnesses[at].note(it));
        }
    }

    fn deliver_all(&mut self) {
        for _ in 0..MAX_MESSAGES {
            self.check_admission();
            let Some(message) = self.network.receive() else { return };
            self.deliver(message);
        }
        panic!("the cluster does not come to rest: {:?}", self.network.receive());
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Call(from, to, attempt, request) => self.serve(to, (from, attempt), request),
            Message::Answer(to, attempt, result) => self.end_call(to, attempt, result),
            Message::Push(to, push) => {
                self.tell_holder(to, holder::Event::Pushed { token: holder::Token(0), proven: true, push });
            }
            Message::Claim(_, to, executor, claim) => {
                self.tell_leader(to, leader::Event::PushAnswered { executor, claim })
            }
            Message::Extend(from, to, call, request) => {
                let now = self.network.clock(Node::Witness(to));
                let extended = self.witnesses[to].extend(now, &request, key_hash(call.executor)).expect("it is listed");
                if !extended {
                    self.observer.marks.add(Mark::WitnessRefused);
                }
                let answer = ExtensionAnswer { extended, has_leader: !self.managers[0].stalled };
                self.network.send(Message::Extended(to, from, call, answer));
            }
            Message::Extended(_, to, call, answer) => self.tell_holder(to, holder::Event::Witnessed(call, answer)),
            Message::Poll(from, to, id, poll) => {
                let answer = self.witnesses[to].poll(self.network.clock(Node::Witness(to)), &poll);
                let answer = PollAnswer { is_standby: true, ..answer.expect("it is listed") };
                self.network.send(Message::Polled(to, from, id, answer));
            }
            Message::Polled(from, to, id, answer) => {
                self.tell_leader(to, leader::Event::Polled(id, address(from), answer))
            }
        }
    }
}

impl Explorable for Cluster {
    type Action = Action;
    const WALK_LENGTH: u8 = 40;
    const IDLE: Action = Action::Wait(1);
    const LAST: Option<Action> = Some(Action::Heal);

    fn weighted_actions(&self) -> impl Iterator<Item = (Action, usize)> {
        action::weighted(self.extra).into_iter()
    }

    fn allows(&self, action: Action) -> bool {
        let leader = &self.managers[0];
        let former_leader = self.managers.get(1);
        let is_forked = self.network.time < self.store.demoted_at;
        match action {
            Action::Link(from, to, link) => self.network.link((from, to)) != link,
            Action::Kill(at) | Action::Drain(at) => self.processes[at].is_some(),
            Action::Start { at, .. } => self.processes[at].is_none(),
            Action::StallStore => !leader.stalled,
            Action::ResumeStore { .. } => leader.stalled,
            Action::Failover { stored, .. } => !stored || leader.is_writing(),
            Action::Lag => self.store.replica.is_none(),
            Action::Promote | Action::RestartManagers => !is_forked,
            Action::SwapPrimaries => !is_forked && self.store.stopped.is_some(),
            Action::AcceptTimeline => self.store.has_swapped && !leader.stalled,
            Action::Redial(at) => is_forked && self.processes[at].is_some(),
            Action::Elect(process) => former_leader.is_none_or(|former| former.process != process),
            Action::EndFormerLeader => former_leader.is_some(),
            Action::LeadFormerPrimary(process) => {
                let is_new = self.memories.as_ref().is_some_and(|it| it.are_new[process]);
                is_forked && leader.process != process && !is_new
            }
            Action::Wait(_)
            | Action::ExchangeNotes(_)
            | Action::ExchangeAllNotes
            | Action::RestartManager(_)
            | Action::LinkToWitnesses(..)
            | Action::Mend
            | Action::Drift(_)
            | Action::RestartWitness(_)
            | Action::Heal => true,
        }
    }

    fn take(&mut self, action: Action) {
        match action {
            Action::Wait(span) => self.wait(span),
            Action::Link(from, to, link) => self.network.set_link((from, to), link),
            Action::LinkToWitnesses(from, link) => {
                (0..WITNESSES).for_each(|to| self.network.set_link((from, Node::Witness(to)), link));
            }
            Action::Mend => self.network.mend(),
            Action::Drift(node) => self.network.toggle_drift(node),
            Action::RestartWitness(at) => {
                self.restart_witness(at);
                self.recover_witness(at);
            }
            Action::RestartManagers => {
                (0..WITNESSES).for_each(|at| self.restart_witness(at));
                self.fail_over(self.managers[0].config, false);
            }
            Action::Kill(at) => self.processes[at] = None,
            Action::Start { at, witnessed } => self.start_process(at, witnessed),
            Action::Drain(at) => self.set_draining(at, |was| !was),
            Action::StallStore => self.managers[0].stalled = true,
            Action::ResumeStore { stored } => self.resume_store(stored),
            Action::Failover { config, stored } => self.fail_over(config, stored),
            Action::Lag => self.store.replica = Some(self.managers[0].stored().clone()),
            Action::Promote => self.promote(),
            Action::SwapPrimaries => self.swap_primaries(),
            Action::AcceptTimeline => self.accept_timeline(),
            Action::Redial(at) => self.store.calls_former[at] ^= true,
            Action::Elect(process) => self.elect(process),
            Action::EndFormerLeader => self.end_former_leader(),
            Action::LeadFormerPrimary(process) => self.lead_former_primary(process),
            Action::ExchangeNotes(process) => self.exchange_notes(process),
            Action::ExchangeAllNotes => {
                (0..PROCESSES).chain([self.managers[0].process]).for_each(|process| self.exchange_notes(process));
            }
            Action::RestartManager(process) => self.restart_manager(process),
            Action::Heal => self.heal(),
        }
        self.deliver_all();
    }

    fn findings(&mut self) -> (Marks, Option<Breach>) {
        (std::mem::take(&mut self.observer.marks), self.observer.breach.take())
    }

    fn describe(&self) -> String {
        let admitted = [0, 1].map(|at| Vec::from_iter(self.admitted(at).map(|(shard, epoch)| (shard.0, epoch.get()))));
        format!("{:?}, (shard, epoch) admitted {admitted:?}", self.network.time)
    }
}
