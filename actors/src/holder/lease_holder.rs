//! `LeaseHolder`: the actor that keeps an executor's lease, and lets the executor serve shards only while that lease lasts.
//!
//! It registers with the manager, renews the lease, and asks witnesses when no leader answers. It opens and closes shards in
//! the *fence*, which admits or refuses each call. It tells its *host*, the [`ShardHost`] that works on the shards, to
//! *recover* (load) gained shards and to *sweep* (let go of) the others. It also carries the executor's quota allotments.
//! A *life* is one registration, with its own id and lease key. A process that registers again begins a new life.
//!
//! Every decision is made by the *core*, [`leasehold_model::holder::Holder`]. This actor performs the core's effects. One
//! call to the manager is in flight at a time, and only the core repeats a call.
//!
//! A process has one `LeaseHolder`. In production it has a thread of its own ([`spawn_on_own_thread`]), so that the
//! executor's work cannot delay a renewal. Tests run it on any `LocalSet`.
//!
//! *Limits*: [`MAILBOX`] messages may wait. Timers read the clock again at least every [`LONGEST_NAP`], because the lease
//! runs on while the machine sleeps, and the runtime's timers do not.
//!
//! *Stop or panic*: the actor is never restarted. Dropping it closes the fence for good, and [`ExitWatch`] tells whoever
//! waits. If the host has ended, the actor closes the fence, gives its shards back, and ends too.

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
use crate::throttle::Throttle;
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
use leasehold_model::protocol::{Deregistration, Grant, Registration, Renewal};
use leasehold_model::set::Holdings;
use leasehold_model::{LeaseKeyHash, Tick};
use leasehold_rpc::manager::Manager;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The most messages that may wait in the mailbox.
pub const MAILBOX: usize = 1024;
/// The longest a timer sleeps before it looks at the clock again.
pub const LONGEST_NAP: Duration = Duration::from_secs(1);
/// The shortest that a timer sleeps. Otherwise it could spin when the runtime's clock and the lease's disagree a little.
const SHORTEST_NAP: Duration = Duration::from_millis(1);

/// Stops the executor in order: lets the leader drain it, closes the shards that are left, deregisters, and ends.
///
/// A second `Shutdown` ends it at once.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Shutdown;

/// Ends the executor at once, as if it were killed: the fence closes, and nothing is swept or given back. This is for `dev`.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Crash;

/// Lets other code learn when and how a `LeaseHolder` has ended.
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
    /// The timing of calls, drains and stops.
    pub settings: Settings,
    /// How the executor describes itself when it registers.
    pub identity: Identity,
    /// Makes a fresh life whenever one is needed: [`crate::lease_key::fresh`] in production.
    pub mint: Box<dyn FnMut() -> Life + Send>,
    /// The seed of all jitter. It should differ between processes.
    pub seed: u64,
    /// The admission fence; closed for good when the `LeaseHolder` goes away.
    pub keeper: FenceKeeper,
    /// [`crate::clock::HolderClock`] in production.
    pub clock: SharedClock,
    /// Where the current life is published.
    pub current: CurrentLife,
    /// The process's quotas, which get their allotments with each grant. They must read the same clock as `clock`.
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

/// The actor that keeps an executor's lease.
pub struct LeaseHolder {
    core: Holder,
    /// The hash of the current life's lease key. A push must carry it.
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
    /// The latest call to the manager.
    call: Option<SpawnHandle>,
    stream: Option<following::OpenStream>,
    stream_failures: Throttle,
    /// Numbers the pushes for the core.
    pushes_received: u64,
    /// The core's answer to the push that is being handled.
    push_answer: Option<Result<PushAnswer, Refusal>>,
    changes: ChangeLog,
    extending: extending::Extending,
    reporting: reporting::Reporting,
}

impl LeaseHolder {
    /// A lease holder that begins when it is started. `manager` must belong to the thread that it will run on.
    #[must_use]
    pub fn new(parts: HolderParts, manager: Arc<dyn Manager>) -> (Self, ExitWatch) {
        let HolderParts { settings, identity, mut mint, seed, keeper, clock, current, quotas, host, metrics } = parts;
        let life = mint();
        current.begin(life.executor);

        let (exit, watch) = watch::channel(None);
        let key_hash = key_hash(&life.lease_key);
        let core = Holder::new(settings, identity, life);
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
            timers: BTreeMap::new(),
            call: None,
            stream: None,
            stream_failures: Throttle::default(),
            pushes_received: 0,
            push_answer: None,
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
        let early_renewals = self.quotas.early_renewals().into_actor(self);
        ctx.spawn(early_renewals.map(|(), holder, ctx| holder.step(Event::RenewNow, ctx)).finish());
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
        // The host reports `Accepted` for every gained shard, and each step of the core checks all shards. That report is
        // news only if the host had refused the shard before, so skip the step otherwise.
        if let HostEvent::Accepted { shard, .. } = &event
            && self.core.report().refused_at(*shard).is_none()
        {
            return;
        }
        self.step(Event::Host(event), ctx);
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
    /// Gives the core a set of shards that the leader has pushed or streamed, and returns the core's answer.
    fn receive(&mut self, push: Push, ctx: &mut Context<Self>) -> Result<PushAnswer, CallError> {
        self.pushes_received += 1;
        let proven = same_hash(&self.key_hash, &push.key_hash);
        self.step(Event::Pushed { token: Token(self.pushes_received), proven, push }, ctx);

        let answer = self.push_answer.take().expect("a push is answered in the step that takes it");
        answer.map_err(CallError::Refused)
    }

    /// Handles the answer to a registration or renewal.
    fn answered(
        &mut self,
        attempt: Attempt,
        result: Result<Grant, CallError>,
        within: Duration,
        ctx: &mut Context<Self>,
    ) {
        self.follow(&result, within, ctx);

        // The host must know the grant's timeline before the step assigns the grant's shards.
        if let Ok(grant) = &result {
            self.host.retry(&grant.retries);
            if let Some(timeline) = grant.timeline {
                self.host.granted_on(timeline);
            }
        }

        let is_granted = result.is_ok();
        self.step(Event::Answered { attempt, result }, ctx);

        if is_granted {
            self.extending.close_if_idle(attempt.noted, self.manager.as_ref());
            self.host.advise(self.core.advice());
        }
    }

    /// Gives the core `event` and performs its effects. An effect may cause another event, which is handled at once too.
    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        let is_part_of_sweep = matches!(event, Event::Cleared { .. });

        let mut events = VecDeque::from([event]);
        let mut effects = Vec::new();
        while let Some(event) = events.pop_front() {
            self.decide(event, &mut effects);
            for effect in effects.drain(..) {
                events.extend(self.perform(effect, ctx));
            }
        }

        // A sweep may clear its shards one by one. To save log lines, they are logged together at the next step that is
        // not a `Cleared`.
        if !is_part_of_sweep {
            self.changes.flush();
        }
    }

    /// Steps the core, and tells the host, the fence and the quotas what they must know before `effects` are performed.
    fn decide(&mut self, event: Event, effects: &mut Vec<Effect>) {
        let granted = if let Event::Answered { attempt, result: Ok(grant) } = &event {
            Some((*attempt, grant.clone()))
        } else {
            None
        };
        self.core.step(self.clock.now(), event, effects);

        if self.core.is_leaving() && !self.reporting.told_leaving {
            self.reporting.told_leaving = true;
            self.host.leaving();
        }

        // An effect may close a shard. So publish the revision first: a call that finds the shard closed must also see
        // the revision that closed it.
        self.keeper.know(self.core.applied());

        // An effect may send a renewal, which confirms this grant's quota allotments to the leader. So the quotas must
        // apply the grant first.
        if let Some((attempt, grant)) = granted
            && let Some(receipt) = self.core.receipt(attempt, &grant)
        {
            self.quotas.hear(&receipt, grant.quotas.as_ref());
        }
    }

    /// Handles a timer that has slept for one [`nap`]. If its time has not come yet, it sleeps again.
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

    /// Performs one effect of the core. Returns the event that follows from it at once, if there is one.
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
                // The step that noticed the lapse may also have started a new lease. In that case the quotas must keep
                // the new lease.
                if self.core.deadline() <= self.clock.now() {
                    self.quotas.end_lease();
                }
            }
            Effect::Lost { shards, why } => self.host.lost(&shards, why),
            Effect::Sweep { id, shards, grace } => {
                self.metrics.sweeps.inc();
                let cleared = ctx.address().recipient();
                let done = self.host.sweep(Sweep { id, shards, grace, cleared });
                Self::step_when_done(done, id, Event::Swept, ctx);
            }
            Effect::Recover { id, shards } => {
                self.metrics.recoveries.inc();
                let done = self.host.recover(Recover { shards });
                Self::step_when_done(done, id, Event::Recovered, ctx);
            }
            Effect::AnswerPush { answer, .. } => self.push_answer = Some(answer),
            Effect::AskIdentity => return Some(Event::NewIdentity(self.begin_life())),
            Effect::Exit(exit) => self.end(exit, ctx),
            Effect::Note(note) => {
                self.note(&note);

                // A new lease has ended a lapse, so tell the leader soon. Keep the lapse if no call has reported it yet.
                if matches!(note, Note::LeaseLive { .. })
                    && let Some(lapse) = &self.reporting.lapse
                {
                    if lapse.told {
                        self.reporting.lapse = None;
                    }
                    return self.report_soon();
                }
            }
        }
        None
    }

    /// Ends the tunnel and the quotas of the current life, and makes the next life.
    fn begin_life(&mut self) -> Life {
        self.tunnel.publish(None);
        self.quotas.begin_life();

        let life = (self.mint)();
        self.key_hash = key_hash(&life.lease_key);
        self.current.begin(life.executor);
        life
    }

    /// Calls the manager. The lease counts from `attempt.noted`, a time that the core took before the request is sent.
    fn call(&mut self, attempt: Attempt, request: Request, within: Duration, ctx: &mut Context<Self>) -> Option<Event> {
        let is_host_gone = !self.host.is_alive();
        let asks_for_lease = !matches!(request, Request::Deregister(_));

        let handle = match request {
            Request::Register(registration) => self.register(attempt, registration, within, ctx),
            Request::Renew(renewal) => self.renew(attempt, renewal, within, ctx),
            Request::Deregister(deregistration) => self.deregister(attempt, deregistration, within, ctx),
        };
        self.call = Some(handle);

        // A dead host must get no lease. The call has not been polled yet, so the core can still cancel it.
        if asks_for_lease && is_host_gone { Some(Event::HostGone) } else { None }
    }

    fn register(
        &mut self,
        attempt: Attempt,
        mut registration: Box<Registration>,
        within: Duration,
        ctx: &mut Context<Self>,
    ) -> SpawnHandle {
        registration.progress = Some(self.progress(attempt, &Holdings::default(), ctx));
        registration.asks_witnesses = self.extending.is_possible();
        registration.tunnel_hash = self.tunnel.hash(self.core.life());

        let manager = Arc::clone(&self.manager);
        let answer = timed(within, async move { manager.register(*registration).await });
        ctx.spawn(answer.into_actor(self).map(move |result, holder, ctx| {
            count(&holder.metrics.registrations, "granted", &result);
            if result.is_ok() {
                holder.tunnel.publish(Some(holder.core.life()));
            }
            holder.answered(attempt, result, within, ctx);
        }))
    }

    fn renew(
        &mut self,
        attempt: Attempt,
        mut renewal: Box<Renewal>,
        within: Duration,
        ctx: &mut Context<Self>,
    ) -> SpawnHandle {
        renewal.progress = Some(self.progress(attempt, &renewal.claim.shards, ctx));
        renewal.asks_witnesses = self.extending.is_possible();
        renewal.quotas = Some(self.quotas.report());
        renewal.condition = self.host.condition(attempt.noted);
        renewal.problems = self.host.problems();

        let manager = Arc::clone(&self.manager);
        let answer = timed(within, async move { manager.renew(*renewal).await });
        ctx.spawn(answer.into_actor(self).map(move |result, holder, ctx| {
            count(&holder.metrics.renewals, "granted", &result);
            holder.answered(attempt, result, within, ctx);
        }))
    }

    fn deregister(
        &self,
        attempt: Attempt,
        mut deregistration: Deregistration,
        within: Duration,
        ctx: &mut Context<Self>,
    ) -> SpawnHandle {
        deregistration.quotas = Some(self.quotas.final_report());
        deregistration.ending = self.ending();

        let manager = Arc::clone(&self.manager);
        let answer = timed(within, async move { manager.deregister(deregistration).await });
        ctx.spawn(answer.into_actor(self).map(move |result, holder, ctx| {
            count(&holder.metrics.deregistrations, "done", &result);
            holder.step(Event::Deregistered { attempt, result }, ctx);
        }))
    }

    /// Gives the core `event` once the host has `done` the work `id`, or `HostGone` if the host ends first.
    fn step_when_done(done: HostWork, id: WorkId, event: fn(WorkId) -> Event, ctx: &mut Context<Self>) {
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

/// How long a timer for `at` sleeps before it reads the lease holder's clock again.
pub(crate) fn nap(now: Tick, at: Tick) -> Duration {
    at.since(now).clamp(SHORTEST_NAP, LONGEST_NAP)
}

/// Waits for `call` for at most `within`: after that its outcome is unknown.
async fn timed<T>(within: Duration, call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    let late = |_| Err(CallError::Unknown(format!("no answer within {within:?}")));
    tokio::time::timeout(within, call).await.unwrap_or_else(late)
}

/// Counts a call in `family`, under the label `success` or under the reason of its error.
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

/// Starts a `LeaseHolder` on a thread and a runtime of its own, so that no other work delays its renewals.
///
/// `connect` is called there, because a client belongs to the runtime that it was made in. The thread ends with the
/// actor.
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
            // The send fails only if the caller has been torn down meanwhile.
            let _ = started.send((holder.launch(), exit));
            ended.ended().await;
        });
    })?;

    address.recv().map_err(|_| std::io::Error::other("the lease holder's thread ended before it began"))
}
