//! An executor process: the shipped holder, its timers and its fence. Its host gains and lets go of shards at once.

use super::cluster::Cluster;
use super::network::{DRIFT_PPM, Message, Node};
use crate::executor::{identity, life, settings};
use crate::mark::Mark;
use crate::state::FenceImage;
use leasehold_model::error::CallError;
use leasehold_model::holder::{Attempt, Effect, Event, Holder, Life, Note, Purpose, Request, Settings};
use leasehold_model::lease::Allowance;
use leasehold_model::progress::Progress;
use leasehold_model::protocol::Grant;
use leasehold_model::{ExecutorId, ExecutorName, Tick};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Clone, Hash)]
pub struct Process {
    holder: Holder,
    pub witnessed: bool,
    pub fence: FenceImage,
    timers: BTreeMap<Purpose, Tick>,
    /// The call in flight, and its deadline.
    call: Option<(Attempt, Tick)>,
}

impl Process {
    pub const fn id(&self) -> ExecutorId {
        self.holder.life().executor
    }

    /// Adds what the `LeaseHolder` actor adds to a request.
    fn complete(&self, attempt: Attempt, request: &mut Request) {
        let progress = Progress { number: attempt.number, ..Progress::default() };
        match request {
            Request::Register(it) => (it.asks_witnesses, it.progress) = (self.witnessed, Some(progress)),
            Request::Renew(it) => {
                let closed = it.claim.shards.iter().filter(|(shard, _)| !self.fence.epochs.contains_key(shard));
                let loading = closed.map(|(shard, _)| (shard, 0)).collect();
                let progress = Progress { loading, lapsed: self.fence.deadline <= attempt.noted, ..progress };
                (it.asks_witnesses, it.progress) = (self.witnessed, Some(progress));
            }
            Request::Deregister(_) => {}
        }
    }
}

pub fn name(at: usize) -> ExecutorName {
    ExecutorName::new(format!("executor-{at}")).expect("a valid name")
}

impl Cluster {
    fn next_life(&mut self) -> Life {
        self.ids += 1;
        life(ExecutorId::from_u128(self.ids.into()))
    }

    /// Executor 0 reuses epochs, as agents do. Executor 1 does not, like a library host.
    pub fn start_process(&mut self, at: usize, witnessed: bool) {
        let allowance = Allowance::from_ppm(DRIFT_PPM).expect("a valid allowance");
        let settings = Settings { allowance, ..settings(at == 0) };
        let holder = Holder::new(settings, identity(name(at).to_string(), at), self.next_life());
        let (fence, timers, call) = Default::default();
        self.processes[at] = Some(Process { holder, witnessed, fence, timers, call });
        self.tell_holder(at, Event::Started { seed: self.ids.into() });
    }

    pub fn fire_holders_timers(&mut self, at: usize) {
        let (now, Some(process)) = (self.network.clock(Node::Executor(at)), &mut self.processes[at]) else { return };
        let due = Vec::from_iter(process.timers.extract_if(.., |_, due| *due <= now));
        if let Some((attempt, _)) = process.call.filter(|(_, deadline)| *deadline <= now) {
            self.end_call(at, attempt, Err(CallError::Unknown("no answer".to_owned())));
        }
        due.into_iter().for_each(|(purpose, _)| self.tell_holder(at, Event::Timer(purpose)));
    }

    /// The holder also hears answers that come after their deadline.
    pub fn end_call(&mut self, at: usize, attempt: Attempt, result: Result<Grant, CallError>) {
        let Some(process) = &mut self.processes[at] else { return };
        process.call.take_if(|(call, _)| *call == attempt);
        self.tell_holder(at, Event::Answered { attempt, result });
    }

    pub fn tell_holder(&mut self, at: usize, event: Event) {
        let Some(mut process) = self.processes[at].take() else { return };
        let (now, mut events) = (self.network.clock(Node::Executor(at)), VecDeque::from([event]));
        while let Some(event) = events.pop_front() {
            let pusher = if let Event::Pushed { push, .. } = &event { Some(push.set.manager) } else { None };
            let mut effects = Vec::new();
            process.holder.step(now, event, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Call { attempt, mut request, within } => {
                        process.complete(attempt, &mut request);
                        process.call = Some((attempt, now.plus(within)));
                        self.network.send(Message::Call(at, self.leader_of(at).id(), attempt, request));
                    }
                    Effect::AskWitness { call, request, .. } => {
                        let witness = super::settings::witness_at(&call.witness);
                        self.network.send(Message::Extend(at, witness, call, request));
                    }
                    Effect::AnswerPush { answer, .. } => {
                        if let Some((to, answer)) = pusher.zip(answer.ok()) {
                            self.network.send(Message::Claim(at, to, process.id(), answer.claim));
                        }
                    }
                    Effect::CancelCall => process.call = None,
                    Effect::Arm { purpose, at } => drop(process.timers.insert(purpose, at)),
                    Effect::OpenShard(shard, epoch) => drop(process.fence.epochs.insert(shard, epoch)),
                    Effect::CloseShard(shard) => drop(process.fence.epochs.remove(&shard)),
                    Effect::ArmFence(deadline) => process.fence.deadline = deadline,
                    Effect::CloseFence => process.fence.deadline = Tick::ZERO,
                    Effect::AskIdentity => events.push_back(Event::NewIdentity(self.next_life())),
                    Effect::Sweep { id, .. } => events.push_back(Event::Swept(id)),
                    Effect::Recover { id, .. } => events.push_back(Event::Recovered(id)),
                    Effect::Exit(exit) => panic!("executor {at} ends: {}", exit.why),
                    Effect::Extended(_) => self.observe_extension(process.id()),
                    Effect::Note(Note::LeaseLapsed { .. }) => self.observer.marks.add(Mark::Lapsed),
                    Effect::SizeFence(_) | Effect::Lost { .. } | Effect::Note(_) => {}
                }
            }
        }
        self.processes[at] = Some(process);
    }
}
