//! `LeaseHolder`: owns the lease, the admission fence and the quota allotments. One per process, on a thread of its own in production
//! ([`spawn_on_own_thread`]), so that nothing that the executor works on delays a renewal (R45); in tests on any `LocalSet`.
//!
//! It calls the manager (register, renew, deregister; one call in flight, never retried below the core), asks witnesses, and sends `Sweep` and
//! `Recover` to its [`ShardHost`]. Everything it decides is decided by [`leasehold_model::holder::Holder`].
//!
//! *Limits*: [`MAILBOX`] messages may wait; timers re-read the clock at least every [`LONGEST_NAP`], because the runtime's timers do
//! not count a machine's sleep and the lease does (R10).
//!
//! *Stop or panic*: the fence closes as its keeper is dropped, for good, and [`ExitWatch`] tells whoever waits; it is never
//! restarted. When the host is gone (checked before every call and at every nap) the fence closes, what was
//! held is given back, and the process part ends.

mod extending;
mod following;
mod notes;
mod reporting;

pub use reporting::Progressed;

use super::change_log::ChangeLog;
use super::host::{HostWork, ShardHost};
use super::lease_metrics::LeaseMetrics;
use super::message::{Assign, Cleared, CurrentLife, Fenced, FromHost, Inspect, Recover, RenewNow, Sweep};
use super::tunnel::TunnelLives;
use crate::clock::SharedClock;
use crate::labels::Outcome;
use crate::lease_key::{key_hash, same_hash};
use crate::quotas::{QuotaKeeper, Quotas};
use crate::supervision::{self, Kind};
use actix::{
    Actor, ActorContext, ActorFutureExt, ActorStreamExt, Addr, AsyncContext, Context, Handler, Message, MessageResult,
    SpawnHandle, WrapFuture, WrapStream,
};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder::{
    Attempt, Effect, Event, Exit, Holder, HostEvent, Identity, Life, Note, Purpose, Request, Settings, Token, WorkId,
};
use leasehold_model::message::{Inspection, Push, PushAnswer};
use leasehold_model::protocol::Grant;
use leasehold_model::set::Holdings;
use leasehold_model::{LeaseKeyHash, Tick};
use leasehold_rpc::manager::Manager;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Messages that may wait.
pub const MAILBOX: usize = 1024;
/// The longest a timer sleeps before it looks at the clock again.
pub const LONGEST_NAP: Duration = Duration::from_secs(1);
/// The shortest, so that two clocks that disagree a little do not make it spin.
const SHORTEST_NAP: Duration = Duration::from_millis(1);

/// Stop: let the leader drain the process (P5), close what is left, deregister, end (R37). Sent a second time, it ends at once.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Shutdown;

/// End at once, as a killed process does: nothing is swept, nothing given back; the fence closes as its keeper goes. For `dev`.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Crash;

/// How a process part ended; `None` while it has not.
#[derive(Debug, Clone)]
pub struct ExitWatch(watch::Receiver<Option<Exit>>);

impl ExitWatch {
    /// Waits for the end. A `LeaseHolder` that died without saying why is a failure.
    pub async fn ended(&mut self) -> Exit {
        let ended = self.0.wait_for(Option::is_some).await.ok().and_then(|exit| exit.clone());
        ended.unwrap_or_else(|| Exit { code: 1, why: "the lease holder died; its fence is closed".to_owned() })
    }
}

/// What a `LeaseHolder` is made of, all of which may come from another thread.
pub struct HolderParts {
    /// Timing.
    pub settings: Settings,
    /// Who registers.
    pub identity: Identity,
    /// Makes a fresh life whenever one is needed: [`crate::lease_key::fresh`] in production.
    pub mint: Box<dyn FnMut() -> Life + Send>,
    /// From which all jitter is drawn; should differ between processes.
    pub seed: u64,
    /// The admission fence; closed for good when the `LeaseHolder` goes away.
    pub keeper: FenceKeeper,
    /// [`crate::clock::HolderClock`] in production.
    pub clock: SharedClock,
    /// Where the life in force is published.
    pub current: CurrentLife,
    /// Gets its allotments from this holder's grants. It must read the same clock.
    pub quotas: Quotas,
    /// What works on the shards.
    pub host: Box<dyn ShardHost>,
    /// Counters.
    pub metrics: LeaseMetrics,
}

/// One armed timer.
struct Timer {
    at: Tick,
    handle: SpawnHandle,
}

/// The actor.
pub struct LeaseHolder {
    core: Holder,
    key_hash: LeaseKeyHash,
    manager: Arc<dyn Manager>,
    mint: Box<dyn FnMut() -> Life + Send>,
    seed: u64,
    keeper: FenceKeeper,
    clock: SharedClock,
    current: CurrentLife,
    tunnel: TunnelLives,
    quotas: QuotaKeeper,
    host: Box<dyn ShardHost>,
    metrics: LeaseMetrics,
    exit: watch::Sender<Option<Exit>>,
    timers: BTreeMap<Purpose, Timer>,
    call: Option<SpawnHandle>,
    stream: Option<following::OpenStream>,
    tokens: u64,
    /// The answer to the push being handled.
    answer: Option<Result<PushAnswer, Refusal>>,
    changes: ChangeLog,
    extending: extending::Extending,
    reporting: reporting::Reporting,
}

impl LeaseHolder {
    /// A holder that begins when it is started. `manager` must belong to the thread that it will run on.
    #[must_use]
    pub fn new(parts: HolderParts, manager: Arc<dyn Manager>) -> (Self, ExitWatch) {
        let HolderParts { settings, identity, mut mint, seed, keeper, clock, current, quotas, host, metrics } = parts;
        let life = mint();
        current.begin(life.executor);
        let (exit, watch) = watch::channel(None);
        let key_hash = key_hash(&life.lease_key);
        let core = Holder::new(settings, identity, life);
        let (timers, call, tokens, answer) = (BTreeMap::new(), None, 0, None);
        let holder = Self {
            core,
            key_hash,
            extending: extending::Extending::new(manager.as_ref()),
            manager,
            mint,
            seed,
            keeper,
            clock,
            tunnel: current.take_tunnel(),
            current,
            quotas: QuotaKeeper::new(&quotas),
            host,
            metrics,
            exit,
            timers,
            call,
            stream: None,
            tokens,
            answer,
            changes: ChangeLog::default(),
            reporting: reporting::Reporting::default(),
        };
        (holder, ExitWatch(watch))
    }

    /// Starts it on the current `LocalSet`. Its mailbox has its capacity from the first message on.
    pub fn launch(self) -> Addr<Self> {
        supervision::spawn_vital(Kind::LeaseHolder, supervision::context_with_capacity(MAILBOX), self)
    }

    /// See [`Holder::begin_unfit`].
    pub fn begin_unfit(&mut self, reason: &str) {
        self.core.begin_unfit(reason);
    }
}

impl Actor for LeaseHolder {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let early = self.quotas.early_renewals().into_actor(self);
        ctx.spawn(early.map(|(), holder, ctx| holder.step(Event::RenewNow, ctx)).finish());
        self.step(Event::Started { seed: self.seed }, ctx);
    }
}

impl Handler<Assign> for LeaseHolder {
    type Result = Result<PushAnswer, CallError>;

    fn handle(&mut self, Assign(push): Assign, ctx: &mut Context<Self>) -> Self::Result {
        self.receive(push, ctx)
    }
}

impl Handler<RenewNow> for LeaseHolder {
    type Result = ();

    fn handle(&mut self, _: RenewNow, ctx: &mut Context<Self>) {
        self.step(Event::RenewNow, ctx);
    }
}

impl Handler<Inspect> for LeaseHolder {
    type Result = MessageResult<Inspect>;

    fn handle(&mut self, _: Inspect, _: &mut Context<Self>) -> Self::Result {
        let now = self.clock.now();
        let inspection: Inspection = self.core.inspection(now, &self.keeper.fence(), self.host.condition(now));
        MessageResult(inspection)
    }
}

impl Handler<Fenced> for LeaseHolder {
    type Result = ();

    fn handle(&mut self, Fenced { shard, held, recorded }: Fenced, ctx: &mut Context<Self>) {
        self.step(Event::Fenced { shard, held, recorded }, ctx);
    }
}

impl Handler<FromHost> for LeaseHolder {
    type Result = ();

    fn handle(&mut self, FromHost(event): FromHost, ctx: &mut Context<Self>) {
        // Every gained shard is accepted, and a step checks all shards: skip the steps that would change nothing.
        if !matches!(event, HostEvent::Accepted { shard, .. } if self.core.report().refused_at(shard).is_none()) {
            self.step(Event::Host(event), ctx);
        }
    }
}

impl Handler<Cleared> for LeaseHolder {
    type Result = ();

    fn handle(&mut self, Cleared { id, shards }: Cleared, ctx: &mut Context<Self>) {
        self.step(Event::Cleared { id, shards }, ctx);
    }
}

impl Handler<Shutdown> for LeaseHolder {
    type Result = ();

    fn handle(&mut self, _: Shutdown, ctx: &mut Context<Self>) {
        self.step(Event::Shutdown, ctx);
    }
}

impl Handler<Crash> for LeaseHolder {
    type Result = ();

    fn handle(&mut self, _: Crash, ctx: &mut Context<Self>) {
        tracing::info!(executor = %self.core.life().executor, "the executor is ended as if it had crashed");
        self.exit.send_replace(Some(Exit { code: 1, why: "ended as if it had crashed".to_owned() }));
        ctx.stop();
    }
}

impl LeaseHolder {
    /// Takes a set that was pushed or streamed.
    fn receive(&mut self, push: Push, ctx: &mut Context<Self>) -> Result<PushAnswer, CallError> {
        self.tokens += 1;
        let proven = self.is_proven(&push);
        self.step(Event::Pushed { token: Token(self.tokens), proven, push }, ctx);
        let answer = self.answer.take().expect("a push is answered in the step that takes it");
        answer.map_err(CallError::Refused)
    }

    /// R36, in a time that does not depend on where the hashes differ.
    fn is_proven(&self, push: &Push) -> bool {
        same_hash(&self.key_hash, &push.key_hash)
    }

    /// Takes the answer to a registration or renewal.
    fn answered(
        &mut self,
        attempt: Attempt,
        result: Result<Grant, CallError>,
        within: Duration,
        ctx: &mut Context<Self>,
    ) {
        self.follow(&result, within, ctx);
        let granted = result.is_ok();
        result.iter().for_each(|grant| self.host.retry(&grant.retries));
        result.iter().filter_map(|grant| grant.timeline).for_each(|timeline| self.host.granted_on(timeline));
        self.step(Event::Answered { attempt, result }, ctx);
        if granted {
            self.extending.close_if_idle(attempt.noted, self.manager.as_ref());
            self.host.advise(self.core.advice());
        }
    }

    /// Takes one step, and those that its effects bring about at once.
    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        // A sweep may clear its shards one by one. They are logged together with the next other step.
        let within_sweep = matches!(event, Event::Cleared { .. });
        let mut events = VecDeque::from([event]);
        let mut effects = Vec::new();
        while let Some(event) = events.pop_front() {
            let granted = if let Event::Answered { attempt, result: Ok(grant) } = &event {
                Some((*attempt, grant.clone()))
            } else {
                None
            };
            self.core.step(self.clock.now(), event, &mut effects);
            if self.core.is_leaving() && !std::mem::replace(&mut self.reporting.told_leaving, true) {
                self.host.leaving();
            }
            // Before the effects: whoever finds a shard closed finds the revision that closed it.
            self.keeper.know(self.core.applied());
            // Also before the effects: a renewal among them confirms this grant's allotments.
            if let Some((attempt, grant)) = granted
                && let Some(receipt) = self.core.receipt(attempt, &grant)
            {
                self.quotas.hear(&receipt, grant.quotas.as_ref());
            }
            for effect in effects.drain(..) {
                events.extend(self.perform(effect, ctx));
            }
        }
        if !within_sweep {
            self.changes.flush();
        }
    }

    /// A timer's nap is over.
    fn wake(&mut self, purpose: Purpose, ctx: &mut Context<Self>) {
        let Some(at) = self.timers.remove(&purpose).map(|timer| timer.at) else { return };
        if !self.host.is_alive() {
            self.step(Event::HostGone, ctx);
        }
        if self.clock.now() >= at {
            self.step(Event::Timer(purpose), ctx);
        } else {
            self.arm(purpose, at, ctx);
        }
    }

    fn arm(&mut self, purpose: Purpose, at: Tick, ctx: &mut Context<Self>) {
        let handle = ctx.run_later(nap(self.clock.now(), at), move |holder, ctx| holder.wake(purpose, ctx));
        if let Some(before) = self.timers.insert(purpose, Timer { at, handle }) {
            ctx.cancel_future(before.handle);
        }
    }

    // --- Effects ---

    /// Does what the core wants. Returns what that brings about at once.
    fn perform(&mut self, effect: Effect, ctx: &mut Context<Self>) -> Option<Event> {
        match effect {
            Effect::Call { attempt, request, within } => return self.call(attempt, request, within, ctx),
            Effect::AskWitness { call, request, within } => self.ask_witness(call, request, within, ctx),
            Effect::Extended(deadline) => self.quotas.extend_lease(deadline),
            Effect::CancelCall => {
                if let Some(call) = self.call.take() {
                    ctx.cancel_future(call);
                }
            }
            Effect::Arm { purpose, at } => self.arm(purpose, at, ctx),
            Effect::SizeFence(count) => {
                assert!(self.keeper.size(count), "the fence was sized for another count than {count}");
            }
            Effect::OpenShard(shard, epoch) => self.keeper.open(shard, epoch),
            Effect::CloseShard(shard) => self.keeper.close(shard),
            Effect::ArmFence(deadline) => self.keeper.arm(deadline),
            Effect::CloseFence => {
                self.keeper.close_all();
                // The step that notices a lapse may also bring the next lease.
                if self.core.deadline() <= self.clock.now() {
                    self.quotas.end_lease();
                }
            }
            Effect::Lost { shards, why } => self.host.lost(&shards, why),
            Effect::Sweep { id, shards, grace } => {
                self.metrics.sweeps.inc();
                let cleared = ctx.address().recipient();
                let done = self.host.sweep(Sweep { id, shards, grace, cleared });
                Self::report(done, id, Event::Swept, ctx);
            }
            Effect::Recover { id, shards } => {
                self.metrics.recoveries.inc();
                let done = self.host.recover(Recover { shards });
                Self::report(done, id, Event::Recovered, ctx);
            }
            Effect::AnswerPush { answer, .. } => self.answer = Some(answer),
            Effect::AskIdentity => {
                self.tunnel.publish(None);
                self.quotas.begin_life();
                let life = (self.mint)();
                self.key_hash = key_hash(&life.lease_key);
                self.current.begin(life.executor);
                return Some(Event::NewIdentity(life));
            }
            Effect::Exit(exit) => self.end(exit, ctx),
            Effect::Note(note) => {
                self.note(&note);
                if matches!(note, Note::LeaseLive { .. }) && self.reporting.lapse.is_some() {
                    self.reporting.lapse.take_if(|lapse| lapse.told);
                    return self.report_soon();
                }
            }
        }
        None
    }

    /// Calls the manager. The core noted the instant before this, so before the call is first polled (R2).
    fn call(&mut self, attempt: Attempt, request: Request, within: Duration, ctx: &mut Context<Self>) -> Option<Event> {
        let manager = Arc::clone(&self.manager);
        let gone = !self.host.is_alive();
        let handle = match request {
            Request::Register(mut registration) => {
                registration.progress = Some(self.progress(attempt, &Holdings::default(), ctx));
                registration.asks_witnesses = self.extending.is_possible();
                registration.tunnel_hash = self.tunnel.hash(self.core.life());
                let answer = timed(within, async move { manager.register(*registration).await });
                ctx.spawn(answer.into_actor(self).map(move |result, holder, ctx| {
                    count(&holder.metrics.registrations, "granted", &result);
                    if result.is_ok() {
                        holder.tunnel.publish(Some(holder.core.life()));
                    }
                    holder.answered(attempt, result, within, ctx);
                }))
            }
            Request::Renew(mut renewal) => {
                renewal.progress = Some(self.progress(attempt, &renewal.claim.shards, ctx));
                renewal.asks_witnesses = self.extending.is_possible();
                renewal.quotas = Some(self.quotas.report());
                renewal.condition = self.host.condition(attempt.noted);
                renewal.problems = self.host.problems();
                let answer = timed(within, async move { manager.renew(*renewal).await });
                ctx.spawn(answer.into_actor(self).map(move |result, holder, ctx| {
                    count(&holder.metrics.renewals, "granted", &result);
                    holder.answered(attempt, result, within, ctx);
                }))
            }
            Request::Deregister(mut deregistration) => {
                deregistration.quotas = Some(self.quotas.final_report());
                deregistration.ending = self.ending();
                let answer = timed(within, async move { manager.deregister(deregistration).await });
                let handle = ctx.spawn(answer.into_actor(self).map(move |result, holder, ctx| {
                    count(&holder.metrics.deregistrations, "done", &result);
                    holder.step(Event::Deregistered { attempt, result }, ctx);
                }));
                self.call = Some(handle);
                return None;
            }
        };
        self.call = Some(handle);
        // Never renew with a dead host behind: the core cancels what has not been polled yet.
        gone.then_some(Event::HostGone)
    }

    /// When the host has answered, it is done; when it cannot answer, it is gone.
    fn report(done: HostWork, id: WorkId, event: fn(WorkId) -> Event, ctx: &mut Context<Self>) {
        ctx.spawn(actix::fut::wrap_future::<_, Self>(done).map(move |answer, holder, ctx| {
            holder.step(if answer.is_ok() { event(id) } else { Event::HostGone }, ctx);
        }));
    }

    fn end(&mut self, exit: Exit, ctx: &mut Context<Self>) {
        self.changes.flush();
        if exit.code == 0 {
            tracing::info!(why = exit.why, "the executor leaves");
        } else {
            tracing::error!(why = exit.why, code = exit.code, "the executor ends");
        }
        self.exit.send_replace(Some(exit));
        ctx.stop();
    }
}

/// How long a timer for `at` sleeps before it reads the holder's clock again.
pub(crate) fn nap(now: Tick, at: Tick) -> Duration {
    at.since(now).clamp(SHORTEST_NAP, LONGEST_NAP)
}

/// Waits for `call` for at most `within`: after that its outcome is unknown.
async fn timed<T>(within: Duration, call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    let late = |_| Err(CallError::Unknown(format!("no answer within {within:?}")));
    tokio::time::timeout(within, call).await.unwrap_or_else(late)
}

fn count<T>(
    family: &prometheus_client::metrics::family::Family<Outcome, prometheus_client::metrics::counter::Counter>,
    success: &'static str,
    result: &Result<T, CallError>,
) {
    let outcome = match result {
        Ok(_) => success,
        Err(error) => error.reason(),
    };
    family.get_or_create(&Outcome { outcome }).inc();
}

// --- Spawning ---

/// Starts a `LeaseHolder` on a thread and a runtime of its own (R45). `connect` is called there, because a client belongs to the
/// runtime that it was made in. The thread ends with the actor.
///
/// # Errors
/// When the thread or its runtime cannot be made.
pub fn spawn_on_own_thread(
    parts: HolderParts,
    connect: impl FnOnce() -> Arc<dyn Manager> + Send + 'static,
) -> std::io::Result<(Addr<LeaseHolder>, ExitWatch)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (started, address) = std::sync::mpsc::sync_channel(1);
    std::thread::Builder::new().name("lease-holder".to_owned()).spawn(move || {
        let local = tokio::task::LocalSet::new();
        local.block_on(&runtime, async move {
            let (holder, exit) = LeaseHolder::new(parts, connect());
            let mut ended = exit.clone();
            // Nobody waits only if the caller was torn down meanwhile.
            let _ = started.send((holder.launch(), exit));
            ended.ended().await;
        });
    })?;
    address.recv().map_err(|_| std::io::Error::other("the lease holder's thread ended before it began"))
}
