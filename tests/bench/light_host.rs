//! A host without a process: the product's `Holder` core in one task, with a stream of shard sets as a library host has.
//!
//! It has no admission fence and no routing table, which grow with the cluster. Its shards load and unload at once.

use crate::figure::Result;
use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt, StreamExt, TryFutureExt};
use leasehold_actors::clock::{Clock, HolderClock};
use leasehold_actors::lease_key::fresh_follower;
use leasehold_model::error::CallError;
use leasehold_model::follow::Subscription;
use leasehold_model::holder::{
    Attempt, Effect, Event, Holder, Identity, Life, Note, Purpose, Request, Settings, Token,
};
use leasehold_model::message::Push;
use leasehold_model::progress::Progress;
use leasehold_model::protocol::{Grant, Registration};
use leasehold_model::quota::QuotaReport;
use leasehold_model::{Address, ClusterName, ExecutorName, ManagerId, Tick};
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::{Manager, Pushes};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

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
    /// Makes it renew at once.
    pub renew: Notify,
}

pub struct LightHost {
    core: Holder,
    manager: ManagerClient,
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
    pub fn new(number: usize, manager: ManagerClient, controls: Arc<Controls>, tally: SharedTally) -> Result<Self> {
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
            program: Default::default(),
        };
        let (core, timers) = (Holder::new(settings, identity, fresh_follower()), BTreeMap::new());
        Ok(Self { core, manager, timers, call: None, stream: None, streamed_by: None, controls, tally, ended: false })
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
                () = self.controls.renew.notified() => Some(Event::RenewNow),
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
                let manager = self.manager.clone().deadline(ttl.as_duration() / 6);
                self.stream = Some((follow(manager, self.core.life().clone()), set.manager, false));
            }
        }
        event
    }

    fn pushed(&mut self, push: Option<std::result::Result<Push, CallError>>) -> Option<Event> {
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
            Effect::Call { attempt, request, within } => {
                let manager = self.manager.clone().deadline(within);
                self.call = Some(call(manager, attempt, request, self.tally.clone()).boxed());
            }
            Effect::AskWitness { .. } | Effect::Extended(_) => unreachable!("no grant names witnesses"),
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
            | Effect::Lost { .. }
            | Effect::AnswerPush { .. } => {}
        }
        None
    }
}

async fn call(manager: ManagerClient, attempt: Attempt, request: Request, tally: SharedTally) -> Event {
    let progress = Progress { number: attempt.number, ..Progress::default() };
    let granted = match request {
        Request::Register(registration) => {
            manager.register(Registration { progress: Some(progress), ..*registration }).await
        }
        Request::Renew(mut renewal) => {
            renewal.quotas = Some(QuotaReport::default());
            renewal.progress = Some(Progress { totals: vec![attempt.number; renewal.claim.shards.len()], ..progress });
            let granted = manager.renew(*renewal).await;
            tally.lock().renewals.extend(granted.is_ok().then(|| HolderClock.now().since(attempt.noted)));
            granted
        }
        Request::Deregister(deregistration) => {
            return Event::Deregistered { attempt, result: manager.deregister(deregistration).await };
        }
    };
    Event::Answered { attempt, result: granted }
}

fn follow(manager: ManagerClient, Life { executor, lease_key, .. }: Life) -> Pushes {
    async move { manager.follow_shards(Subscription { executor, lease_key }).await }.try_flatten_stream().boxed()
}
