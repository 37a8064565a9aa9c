//! A host without a process: the product's `Holder` core in one task, with a stream of shard sets as a library host has.
//!
//! It has no admission fence and no routing table, which grow with the cluster. Its shards load and unload at once.

use crate::figure::Result;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use leasehold_actors::clock::{Clock, HolderClock};
use leasehold_actors::lease_key::fresh_follower;
use leasehold_model::error::CallError;
use leasehold_model::follow::Subscription;
use leasehold_model::holder::{
    Attempt, Effect, Event, Holder, Identity, Life, Note, Purpose, Request, Settings, Token,
};
use leasehold_model::message::Push;
use leasehold_model::program::Program;
use leasehold_model::progress::Progress;
use leasehold_model::protocol::{Grant, Registration};
use leasehold_model::quota::QuotaReport;
use leasehold_model::{Address, ClusterName, ExecutorName, ManagerId, Tick, Version};
use leasehold_rpc::manager::{Manager, Pushes};
use leasehold_rpc::witness::Witnesses;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// What all hosts of a fleet have seen.
#[derive(Default)]
pub struct Tally {
    /// Leases that lapsed, and registrations that the manager dropped.
    pub lost: u64,
    /// Why hosts ended that were not asked to.
    pub gave_up: Vec<String>,
    /// How many calls failed, by reason.
    pub failures: BTreeMap<&'static str, u64>,
    /// How long each granted renewal took.
    pub renewals: Vec<Duration>,
}

/// A [`Tally`] that the hosts and the benchmark share.
#[derive(Clone, Default)]
pub struct SharedTally(Arc<Mutex<Tally>>);

impl SharedTally {
    pub fn lock(&self) -> MutexGuard<'_, Tally> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the benchmark sees of one host, and tells it.
#[derive(Default)]
pub struct Controls {
    /// The shards that admit calls.
    pub held: AtomicU32,
    /// How many manager processes have granted it a lease and streamed it a set.
    pub managers: AtomicU32,
    /// Makes it hand its shards over and leave.
    pub leave: Notify,
}

pub struct LightHost {
    core: Holder,
    manager: Arc<dyn Manager>,
    witnesses: Option<Arc<dyn Witnesses>>,
    witness_calls: FuturesUnordered<BoxFuture<'static, Option<Event>>>,
    timers: BTreeMap<Purpose, Tick>,
    call: Option<BoxFuture<'static, Event>>,
    /// With the manager that it was opened to, and whether it has brought a set.
    stream: Option<(Pushes, ManagerId, bool)>,
    streamed_by: Option<ManagerId>,
    controls: Arc<Controls>,
    tally: SharedTally,
    ended: bool,
}

impl LightHost {
    /// Host number `number`, with the library's default options.
    pub fn new(number: usize, manager: Arc<dyn Manager>, controls: Arc<Controls>, tally: SharedTally) -> Result<Self> {
        let settings = Settings {
            handoff_grace: Duration::from_secs(10),
            call_deadline_floor: Duration::from_secs(1),
            registration_patience: Duration::from_secs(60),
            allowance: Default::default(),
            stop_drain: std::time::Duration::ZERO,
            reuse_epochs: false,
            managers: "the benchmark's manager".to_owned(),
        };
        let identity = Identity {
            cluster: ClusterName::new("leasehold")?,
            name: ExecutorName::new(format!("host-{number}"))?,
            address: Address::new(format!("127.0.{}.{}:7101", number / 250, number % 250 + 1))?,
            zone: None,
            weight: Default::default(),
            shard_count: None,
            oplog_store: None,
            program: Program::new(None, Some(Version::new(env!("CARGO_PKG_VERSION"))?)),
        };
        let (core, timers) = (Holder::new(settings, identity, fresh_follower()), BTreeMap::new());
        let (witnesses, witness_calls) = (manager.witnesses(), FuturesUnordered::new());
        Ok(Self {
            core,
            manager,
            witnesses,
            witness_calls,
            timers,
            call: None,
            stream: None,
            streamed_by: None,
            controls,
            tally,
            ended: false,
        })
    }

    /// Runs until it has left or given up.
    pub async fn run(mut self) {
        self.step(Event::Started { seed: rand::random() });
        while !self.ended {
            let timer = self.timers.iter().map(|(purpose, at)| (*at, *purpose)).min();
            let due = timer.map(|(at, purpose)| sleep(at.since(HolderClock.now())).map(move |()| purpose));
            let pushed = self.stream.as_mut().map(|(pushes, ..)| pushes.next());
            let event = tokio::select! {
                Some(event) = OptionFuture::from(self.call.as_mut()) => Some(self.answered(event)),
                Some(push) = OptionFuture::from(pushed) => self.pushed(push),
                Some(purpose) = OptionFuture::from(due) => self.due(purpose),
                () = self.controls.leave.notified() => Some(Event::Shutdown),
                Some(answer) = self.witness_calls.next() => answer,
            };
            event.into_iter().for_each(|event| self.step(event));
        }
    }

    fn due(&mut self, purpose: Purpose) -> Option<Event> {
        if HolderClock.now() < *self.timers.get(&purpose)? {
            return None;
        }
        self.timers.remove(&purpose).map(|_| Event::Timer(purpose))
    }

    /// As in the `LeaseHolder`: a grant opens the stream, and a failed call closes it.
    fn answered(&mut self, event: Event) -> Event {
        self.call = None;
        if let Event::Answered { result, .. } = &event {
            let granter = result.as_ref().ok().map(|grant| grant.set.manager);
            self.stream.take_if(|(_, manager, _)| Some(*manager) != granter);
            if let (None, Ok(Grant { set, ttl, .. })) = (&self.stream, result) {
                let pushes = follow(Arc::clone(&self.manager), self.core.life().clone(), ttl.as_duration() / 2);
                self.stream = Some((pushes, set.manager, false));
            }
        }
        event
    }

    fn pushed(&mut self, push: Option<Answer<Push>>) -> Option<Event> {
        let (_, manager, worked) = self.stream.as_mut()?;
        match push {
            Some(Ok(push)) => {
                *worked = true;
                if self.streamed_by.replace(*manager) != Some(*manager) {
                    self.controls.managers.fetch_add(1, Ordering::Relaxed);
                }
                return Some(Event::Pushed { token: Token(0), proven: true, push });
            }
            Some(Err(_)) if !*worked => *self.tally.lock().failures.entry("stream not opened").or_default() += 1,
            Some(Err(_)) | None => {}
        }
        self.stream.take().filter(|(.., worked)| *worked).map(|_| Event::StreamEnded)
    }

    fn step(&mut self, event: Event) {
        let (mut events, mut effects) = (VecDeque::from([event]), Vec::new());
        while let Some(event) = events.pop_front() {
            self.core.step(HolderClock.now(), event, &mut effects);
            events.extend(effects.drain(..).filter_map(|effect| self.perform(effect)));
        }
    }

    /// Returns what the effect brings about at once.
    fn perform(&mut self, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Call { attempt, request, within } => self.call = Some(self.call(attempt, request, within).boxed()),
            Effect::AskWitness { call, request, within } => {
                let witnesses = self.witnesses.clone()?;
                let answer = async move { timed(within, witnesses.extend(request)).await };
                self.witness_calls.push(answer.map(|answer| Some(Event::Witnessed(call, answer.ok()?))).boxed());
            }
            Effect::CancelCall => self.call = None,
            Effect::Arm { purpose, at } => drop(self.timers.insert(purpose, at)),
            Effect::OpenShard(..) => drop(self.controls.held.fetch_add(1, Ordering::Relaxed)),
            Effect::CloseShard(_) => drop(self.controls.held.fetch_sub(1, Ordering::Relaxed)),
            Effect::Sweep { id, .. } => return Some(Event::Swept(id)),
            Effect::Recover { id, .. } => return Some(Event::Recovered(id)),
            Effect::AskIdentity => return Some(Event::NewIdentity(fresh_follower())),
            Effect::Exit(exit) => {
                self.ended = true;
                self.tally.lock().gave_up.extend((exit.code != 0).then_some(exit.why));
            }
            Effect::Note(Note::LeaseLapsed { .. } | Note::Unregistered { .. }) => self.tally.lock().lost += 1,
            Effect::Note(Note::AttemptFailed { error, .. }) => {
                *self.tally.lock().failures.entry(error.reason()).or_default() += 1;
            }
            Effect::Note(_)
            | Effect::SizeFence(_)
            | Effect::ArmFence(_)
            | Effect::CloseFence
            | Effect::Extended(_)
            | Effect::Lost { .. }
            | Effect::AnswerPush { .. } => {}
        }
        None
    }

    fn call(&self, attempt: Attempt, request: Request, within: Duration) -> impl Future<Output = Event> + use<> {
        let (manager, tally, asks_witnesses) =
            (Arc::clone(&self.manager), self.tally.clone(), self.witnesses.is_some());
        let progress = Progress { number: attempt.number, ..Progress::default() };
        async move {
            let granted = match request {
                Request::Register(registration) => {
                    let registration = Registration { progress: Some(progress), asks_witnesses, ..*registration };
                    timed(within, manager.register(registration)).await
                }
                Request::Renew(mut renewal) => {
                    (renewal.quotas, renewal.asks_witnesses) = (Some(QuotaReport::default()), asks_witnesses);
                    renewal.progress =
                        Some(Progress { totals: vec![attempt.number; renewal.claim.shards.len()], ..progress });
                    let granted = timed(within, manager.renew(*renewal)).await;
                    tally.lock().renewals.extend(granted.is_ok().then(|| HolderClock.now().since(attempt.noted)));
                    granted
                }
                Request::Deregister(deregistration) => {
                    return Event::Deregistered {
                        attempt,
                        result: timed(within, manager.deregister(deregistration)).await,
                    };
                }
            };
            Event::Answered { attempt, result: granted }
        }
    }
}

type Answer<T> = std::result::Result<T, CallError>;

async fn timed<T>(within: Duration, call: impl Future<Output = Answer<T>>) -> Answer<T> {
    timeout(within, call).await.unwrap_or_else(|_| Err(CallError::Unknown(format!("no answer within {within:?}"))))
}

fn follow(manager: Arc<dyn Manager>, Life { executor, lease_key, .. }: Life, within: Duration) -> Pushes {
    let opened = async move { timed(within, manager.follow_shards(Subscription { executor, lease_key })).await };
    opened.try_flatten_stream().boxed()
}
