//! Mailbox tests in virtual time: the host and its agents against a scriptable store.

use super::super::agent_event::AgentLimits;
use super::super::agent_type::{AgentState, AgentType, Decision, Unreadable};
use super::super::archiver::Archiver;
use super::super::front::{Draining, ExecutorFront};
use super::super::message::Pulse;
use super::super::metrics::ExecutorMetrics;
use super::*;
use crate::quotas::Reserver;
use leasehold_actors::clock::{Clock, VirtualClock};
use leasehold_actors::holder::message::{Assign, Cleared, Inspect, RenewNow, Sweep};
use leasehold_actors::quotas::TestManager;
use leasehold_model::agents::ShardsQuery;
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder::WorkId;
use leasehold_model::message::{Inspection, Push, PushAnswer};
use leasehold_model::routing::shard_of;
use leasehold_model::{ExecutorId, Revision, ShardCount};
use leasehold_persistence::OplogStore;
use leasehold_persistence::oplog::memory::{Call, Fault, MemoryOplogStore};
use leasehold_persistence::oplog::{EntryIndex, Gate, Writer};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::invoker::Invoker;
use serde_json::{Value, json};
use std::future::Future;
use std::sync::Mutex;

#[path = "agent_host_archive_tests.rs"]
mod archive;
#[path = "agent_host_front_tests.rs"]
mod front;
#[path = "agent_host_lifecycle_tests.rs"]
mod lifecycle;
#[path = "agent_host_quota_tests.rs"]
mod quotas;
#[path = "agent_host_recovery_tests.rs"]
mod recovery;
#[path = "agent_host_restart_tests.rs"]
mod restarts;
#[path = "agent_host_store_tests.rs"]
mod store;

/// Adds up; panics when told to.
struct Sum;
struct SumState(i64);

impl AgentType for Sum {
    fn name(&self) -> &str {
        "sum"
    }
    fn start(&self, key: &str) -> Box<dyn AgentState> {
        assert_ne!(key, restarts::PANICS_AT_START, "an agent type's bug");
        Box::new(SumState(0))
    }
}

impl AgentState for SumState {
    fn decide(&self, method: &str, payload: &Value) -> Decision {
        match method {
            "add" => Decision::Append {
                events: vec![payload.clone()],
                answer: json!(self.0 + payload.as_i64().unwrap_or_default()),
            },
            "get" => Decision::Answer(json!(self.0)),
            "panic" => panic!("an agent type's bug"),
            "panic_later" => Decision::Append { events: vec![json!("panic")], answer: Value::Null },
            _ => Decision::UnknownMethod,
        }
    }
    fn apply(&mut self, event: &Value) -> Result<(), Unreadable> {
        assert_ne!(event, "panic", "an agent type's bug");
        self.0 += event.as_i64().ok_or_else(|| Unreadable(event.to_string()))?;
        Ok(())
    }
    fn snapshot(&self) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), Unreadable> {
        self.0 = serde_json::from_slice(snapshot).map_err(|error| Unreadable(error.to_string()))?;
        Ok(())
    }
}

/// Stands for the LeaseHolder: notes what it is told.
#[derive(Clone, Default)]
struct Holder {
    fenced: Arc<Mutex<Vec<Fenced>>>,
    cleared: Arc<Mutex<Vec<Cleared>>>,
    mute: bool,
}

impl Actor for Holder {
    type Context = Context<Self>;
}

impl Handler<Fenced> for Holder {
    type Result = ();
    fn handle(&mut self, fenced: Fenced, _: &mut Self::Context) {
        self.fenced.lock().unwrap().push(fenced);
    }
}

impl Handler<Cleared> for Holder {
    type Result = ();
    fn handle(&mut self, cleared: Cleared, _: &mut Self::Context) {
        self.cleared.lock().unwrap().push(cleared);
    }
}

impl Handler<RenewNow> for Holder {
    type Result = ();

    fn handle(&mut self, _: RenewNow, _: &mut Self::Context) {}
}

impl Handler<Assign> for Holder {
    type Result = ResponseFuture<Result<PushAnswer, CallError>>;
    fn handle(&mut self, _: Assign, _: &mut Self::Context) -> Self::Result {
        let mute = self.mute;
        Box::pin(async move {
            if mute {
                std::future::pending::<()>().await;
            }
            Ok(PushAnswer { applied: true, claim: None })
        })
    }
}

impl Handler<Inspect> for Holder {
    type Result = actix::MessageResult<Inspect>;
    fn handle(&mut self, _: Inspect, _: &mut Self::Context) -> Self::Result {
        actix::MessageResult(Inspection {
            executor: life(1),
            name: ExecutorName::new("executor-1").unwrap(),
            manager: None,
            applied: Revision(4),
            lease_remaining_ms: 0,
            held: leasehold_model::set::Holdings::default(),
            draining: leasehold_model::set::Holdings::default(),
            condition: leasehold_model::message::Condition::default(),
        })
    }
}

fn life(n: u128) -> ExecutorId {
    ExecutorId::from_u128(n)
}

fn epoch(n: u64) -> ShardEpoch {
    ShardEpoch::new(n).unwrap()
}

fn writer(at: u64, executor: u128) -> Writer {
    Writer { epoch: epoch(at), executor: life(executor) }
}

fn agent(key: &str) -> AgentId {
    AgentId::new(format!("sum/{key}")).unwrap()
}

/// One shard, so that every agent is on it.
const SHARD: ShardId = ShardId(0);

/// One executor: its host, its fence, its handle on the store.
struct Rig {
    host: Addr<AgentHost>,
    keeper: FenceKeeper,
    clock: VirtualClock,
    store: Arc<MemoryOplogStore>,
    pulse: Arc<Pulse>,
    holder: Holder,
    metrics: ExecutorMetrics,
    life: CurrentLife,
    epoch: ShardEpoch,
    manager: TestManager,
}

impl Rig {
    /// An executor that holds the shard at epoch 1.
    fn new() -> Self {
        Self::with(Arc::new(MemoryOplogStore::new()), 1, HostLimits::default())
    }

    fn limited(limits: HostLimits) -> Self {
        Self::with(Arc::new(MemoryOplogStore::new()), 1, limits)
    }

    /// The executor `n`, which holds the shard at epoch `n` on `store`.
    fn with(store: Arc<MemoryOplogStore>, n: u64, limits: HostLimits) -> Self {
        Self::over((Arc::clone(&store) as _, None), store, n, limits)
    }

    /// The same, whose agents see `store` through something.
    fn over(
        seen: (Arc<dyn OplogStore>, Option<Archiver>),
        store: Arc<MemoryOplogStore>,
        n: u64,
        limits: HostLimits,
    ) -> Self {
        let types = AgentTypes::new([Arc::new(Sum) as Arc<dyn AgentType>, Arc::new(lifecycle::Asker)]);
        Self::hosting(types, seen, store, n, limits)
    }

    fn hosting(
        types: AgentTypes,
        (seen, archiver): (Arc<dyn OplogStore>, Option<Archiver>),
        store: Arc<MemoryOplogStore>,
        n: u64,
        limits: HostLimits,
    ) -> Self {
        let keeper = FenceKeeper::new();
        assert!(keeper.size(ShardCount::new(1).unwrap()));
        keeper.open(SHARD, epoch(n));
        keeper.arm(Tick::NEVER);
        let (clock, pulse, holder) = (VirtualClock::start(), Arc::new(Pulse::default()), Holder::default());
        let (metrics, life) = (ExecutorMetrics::default(), CurrentLife::new(life(u128::from(n))));
        let manager = TestManager::start();
        let host = AgentHost::new(HostParts {
            name: ExecutorName::new(format!("executor-{n}")).unwrap(),
            life: life.clone(),
            around: Surroundings {
                fence: keeper.fence(),
                clock: Arc::new(clock.clone()),
                store: seen,
                archiver,
                store_timeout: limits.store_timeout,
                metrics: metrics.clone(),
                pulse: pulse.clone(),
                quotas: Reserver::new(manager.quotas(), Arc::new(clock.clone())),
            },
            types,
            fenced: holder.clone().start().recipient(),
            limits,
        })
        .start();
        Self { host, keeper, clock, store, pulse, holder, metrics, life, epoch: epoch(n), manager }
    }

    /// What the rpc side sends once the fence has admitted it.
    fn invoke(&self, key: &str, method: &str, payload: Value) -> Running {
        self.keyed(key, method, payload, None)
    }

    fn keyed(&self, key: &str, method: &str, payload: Value, idempotency_key: Option<&str>) -> Running {
        let invocation = Invocation {
            agent: agent(key),
            method: method.into(),
            payload: payload.to_string().into(),
            idempotency_key: idempotency_key.map(str::to_owned),
        };
        let admitted = Admitted { shard: SHARD, epoch: self.epoch };
        let host = self.host.clone();
        tokio::task::spawn_local(async move {
            host.send(Invoke { invocation, admitted, until: Tick::NEVER, place: place() }).await.unwrap()
        })
    }

    async fn add(&self, key: &str, n: i64) -> Value {
        value(self.invoke(key, "add", json!(n)).await.unwrap())
    }

    async fn get(&self, key: &str) -> Value {
        value(self.invoke(key, "get", Value::Null).await.unwrap())
    }

    /// The shard is given up: the fence first, then the sweep, as a LeaseHolder does it.
    fn sweep(&self, grace: Duration) -> tokio::task::JoinHandle<()> {
        self.keeper.close(SHARD);
        let (host, holder) = (self.host.clone(), self.holder.clone());
        let cleared = holder.clone().start().recipient();
        let sweep = Sweep { id: WorkId(1), shards: vec![(SHARD, self.epoch)], grace, cleared };
        tokio::task::spawn_local(async move {
            host.send(sweep).await.unwrap();
            assert!(holder.cleared.lock().unwrap().is_empty(), "there is one shard, which this answer tells of");
        })
    }

    /// The shard is held at `epoch` from now on.
    async fn regain(&mut self, at: u64) {
        self.epoch = epoch(at);
        self.keeper.open(SHARD, self.epoch);
        self.recover().await;
    }

    async fn recover(&self) {
        self.recovering().await.unwrap();
    }

    fn recovering(&self) -> tokio::task::JoinHandle<()> {
        let (host, shards) = (self.host.clone(), vec![(SHARD, self.epoch)]);
        tokio::task::spawn_local(async move { host.send(Recover { shards }).await.unwrap() })
    }

    fn calls(&self, call: Call) -> u64 {
        self.store.counts().calls.get(&call).copied().unwrap_or_default()
    }

    fn told(&self) -> Vec<(ShardEpoch, Option<ShardEpoch>)> {
        self.holder.fenced.lock().unwrap().iter().map(|fenced| (fenced.held, fenced.recorded)).collect()
    }

    fn condition(&self) -> leasehold_model::message::Condition {
        self.pulse.condition(self.clock.now())
    }

    async fn entries(&self, key: &str, writer: Writer) -> usize {
        self.store.handle().read(&agent(key), writer, EntryIndex(1), 1000).await.unwrap().len()
    }
}

fn place() -> OwnedSemaphorePermit {
    HostQueue::default().enter().unwrap()
}

type Answer = Result<InvocationAnswer, CallError>;
type Running = tokio::task::JoinHandle<Answer>;

fn value(answer: Answer) -> Value {
    serde_json::from_slice(&answer.unwrap().payload).unwrap()
}

fn reason(answer: &Answer) -> &'static str {
    match answer {
        Ok(_) => "ok",
        Err(CallError::Refused(refusal)) => refusal.reason(),
        Err(CallError::Unreachable(_)) => "unreachable",
        Err(CallError::Unknown(_)) => "unknown",
    }
}

/// Runs a test on paused time.
fn paused(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}

/// Lets everything that can run do so, without time passing.
async fn settled() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

/// A store deadline that no test reaches by accident while it holds a gate.
fn patient() -> HostLimits {
    HostLimits { store_timeout: Duration::from_secs(100_000), ..HostLimits::default() }
}

fn front(rig: &Rig, holder: Holder) -> ExecutorFront {
    let holder = holder.start();
    ExecutorFront {
        name: ExecutorName::new("executor-1").unwrap(),
        life: rig.life.clone(),
        pulse: Arc::default(),
        fence: rig.keeper.fence(),
        clock: Arc::new(rig.clock.clone()),
        types: AgentTypes::new([Arc::new(Sum) as Arc<dyn AgentType>]),
        host: rig.host.clone().recipient(),
        delete: rig.host.clone().recipient(),
        queue: HostQueue::default(),
        list: rig.host.clone().recipient(),
        renew: holder.clone().recipient(),
        assign: holder.clone().recipient(),
        inspect: holder.recipient(),
        draining: Draining::default(),
        metrics: rig.metrics.clone(),
    }
}

fn invocation(agent: &str, method: &str, payload: &[u8], key: Option<&str>) -> Invocation {
    let agent = AgentId::new(agent).unwrap();
    Invocation { agent, method: method.into(), payload: payload.into(), idempotency_key: key.map(str::to_owned) }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn an_invocation_is_stored_under_the_epoch_and_life_that_it_was_admitted_for() {
    paused(async {
        let rig = Rig::new();
        let answer = rig.invoke("a", "add", json!(5)).await.unwrap().unwrap();
        assert_eq!((answer.shard, answer.epoch, answer.replayed), (SHARD, epoch(1), false));
        assert_eq!((answer.executor.as_str(), answer.payload.as_slice()), ("executor-1", &b"5"[..]));
        assert_eq!(rig.entries("a", writer(1, 1)).await, 1);
        assert_eq!(rig.get("a").await, json!(5));
    });
}

#[test]
fn a_process_that_registered_anew_writes_as_its_new_life() {
    paused(async {
        let mut rig = Rig::new();
        rig.add("a", 1).await;
        rig.sweep(Duration::ZERO).await.unwrap();
        rig.life.begin(life(77));
        rig.regain(2).await;
        assert_eq!(rig.add("a", 1).await, json!(2));
        assert_eq!(rig.store.recorded(&agent("a")).await.unwrap(), Some(writer(2, 77)));
    });
}

/// Idempotency: within a process, after a move, and for a key older than the newest snapshot.
#[test]
fn a_repeated_key_is_answered_from_the_oplog_and_run_once() {
    paused(async {
        let rig = Rig::new();
        for replayed in [false, true] {
            let answer = rig.keyed("a", "add", json!(5), Some("k")).await.unwrap().unwrap();
            assert_eq!((answer.payload.as_slice(), answer.replayed), (&b"5"[..], replayed));
        }
        for _ in 0..250 {
            rig.add("a", 1).await;
        }
        let next = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits::default());
        let answer = next.keyed("a", "add", json!(5), Some("k")).await.unwrap().unwrap();
        assert_eq!((answer.payload.as_slice(), answer.replayed, answer.epoch), (&b"5"[..], true, epoch(2)));
        assert_eq!(next.calls(Call::Find), 1);
        assert_eq!(next.get("a").await, json!(255));
    });
}

/// R20, case 32: what runs is finished and answered, then the sweep is; what waits is refused at once.
#[test]
fn a_sweep_waits_for_the_running_invocation_and_refuses_the_queued_ones() {
    paused(async {
        let rig = Rig::limited(patient());
        rig.add("a", 1).await;
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let running = rig.invoke("a", "add", json!(1));
        gate.reached().await;
        let queued = rig.invoke("a", "add", json!(1));
        settled().await;
        let swept = rig.sweep(Duration::from_secs(10));
        assert_eq!(reason(&queued.await.unwrap()), "HANDOFF_IN_PROGRESS");
        settled().await;
        assert!(!running.is_finished() && !swept.is_finished());
        gate.release();
        swept.await.unwrap();
        assert_eq!(value(running.await.unwrap()), json!(2));
        assert_eq!((rig.condition().agents, rig.condition().running), (0, 0));
    });
}

/// R20: never longer than the grace; what is under way then may or may not be stored, and is never called a success.
#[test]
fn a_sweep_ends_with_its_grace_even_if_the_store_hangs() {
    paused(async {
        for grace in [Duration::ZERO, Duration::from_secs(10)] {
            let rig = Rig::limited(patient());
            rig.store.script(Call::Append, Fault::HoldBefore(Gate::default()));
            let running = rig.invoke("a", "add", json!(1));
            settled().await;
            let began = tokio::time::Instant::now();
            rig.sweep(grace).await.unwrap();
            assert_eq!(began.elapsed().as_secs(), grace.as_secs());
            assert_eq!(reason(&running.await.unwrap()), "unknown");
        }
    });
}

#[test]
fn a_sweep_ends_a_replay_at_once_and_refuses_who_waits_for_it() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 1).await;
        let mut next = Rig::with(Arc::new(rig.store.handle()), 2, patient());
        let gate = Gate::default();
        next.store.script(Call::Read, Fault::HoldBefore(gate.clone()));
        let waiting = next.invoke("a", "add", json!(1));
        gate.reached().await;
        next.sweep(Duration::from_secs(10)).await.unwrap();
        assert_eq!(reason(&waiting.await.unwrap()), "HANDOFF_IN_PROGRESS");
        next.regain(3).await;
        assert_eq!(next.add("a", 1).await, json!(2), "a fresh agent at the new epoch");
    });
}

/// Whatever was queued behind a sweep is refused although the fence had admitted it.
#[test]
fn an_invocation_queued_behind_a_sweep_is_refused() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 1).await;
        let swept = rig.sweep(Duration::ZERO);
        let (live, fresh) = (rig.invoke("a", "add", json!(1)), rig.invoke("b", "add", json!(1)));
        assert_eq!(reason(&live.await.unwrap()), "HANDOFF_IN_PROGRESS");
        assert_eq!(reason(&fresh.await.unwrap()), "HANDOFF_IN_PROGRESS");
        swept.await.unwrap();
        assert_eq!(rig.store.running(SHARD, None, 9).await.unwrap(), [agent("a")], "no agent was started");
    });
}

/// Cases 16 and 34: the lease lapsed (here: the machine slept); the running write lands and is answered, nothing new begins.
#[test]
fn when_the_lease_lapses_the_running_append_is_answered_and_nothing_new_begins() {
    paused(async {
        let rig = Rig::limited(patient());
        rig.keeper.arm(rig.clock.now().plus(Duration::from_secs(60)));
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let running = rig.invoke("a", "add", json!(1));
        gate.reached().await;
        let queued = rig.invoke("a", "get", Value::Null);
        settled().await;
        rig.clock.sleep_machine(Duration::from_secs(120));
        let late = rig.invoke("a", "get", Value::Null);
        assert_eq!(reason(&late.await.unwrap()), "SHARDING_NOT_READY");
        gate.release();
        assert_eq!(value(running.await.unwrap()), json!(1));
        assert_eq!(reason(&queued.await.unwrap()), "SHARDING_NOT_READY");
    });
}

#[test]
fn a_full_queue_is_overloaded_and_drains_in_order() {
    paused(async {
        let agent = AgentLimits { queue: 2, ..AgentLimits::default() };
        let rig = Rig::limited(HostLimits { agent, ..patient() });
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let mut calls = Vec::new();
        for n in 1..=4 {
            calls.push(rig.invoke("a", "add", json!(n)));
            settled().await;
        }
        assert_eq!(reason(&calls.pop().unwrap().await.unwrap()), "OVERLOADED");
        assert_eq!(value(rig.invoke("b", "add", json!(1)).await.unwrap()), json!(1), "others are not held up");
        gate.release();
        let mut sums = Vec::new();
        for call in calls {
            sums.push(value(call.await.unwrap()));
        }
        assert_eq!(sums, [json!(1), json!(3), json!(6)]);
    });
}

#[test]
fn the_agent_idle_longest_makes_room_and_comes_back_with_its_state() {
    paused(async {
        let rig = Rig::limited(HostLimits { agents: 2, ..HostLimits::default() });
        rig.add("a", 1).await;
        rig.add("b", 2).await;
        rig.add("a", 1).await;
        rig.add("c", 3).await;
        settled().await;
        let running = rig.store.running(SHARD, None, 9).await.unwrap();
        assert_eq!(running, [agent("a"), agent("c")], "b was idle longest; the next owner need not recover it");
        assert_eq!((rig.condition().agents, rig.metrics.suspensions.get()), (2, 1));
        assert_eq!(rig.get("b").await, json!(2));
    });
}

#[test]
fn when_every_agent_is_busy_a_newcomer_is_refused_as_overloaded() {
    paused(async {
        let rig = Rig::limited(HostLimits { agents: 1, ..patient() });
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let busy = rig.invoke("a", "add", json!(1));
        gate.reached().await;
        assert_eq!(reason(&rig.invoke("b", "add", json!(1)).await.unwrap()), "OVERLOADED");
        gate.release();
        busy.await.unwrap().unwrap();
        assert_eq!(rig.add("b", 1).await, json!(1));
    });
}

#[test]
fn an_invocation_of_an_agent_that_is_being_suspended_waits_and_runs() {
    paused(async {
        let rig = Rig::limited(HostLimits { agents: 1, ..patient() });
        rig.add("a", 1).await;
        let gate = Gate::default();
        rig.store.script(Call::Suspend, Fault::HoldBefore(gate.clone()));
        rig.add("b", 1).await;
        gate.reached().await;
        let parked = rig.invoke("a", "add", json!(1));
        settled().await;
        assert!(!parked.is_finished());
        gate.release();
        assert_eq!(value(parked.await.unwrap()), json!(2));
    });
}

#[test]
fn an_invocation_at_the_new_epoch_waits_for_the_old_agent_to_end() {
    paused(async {
        let mut rig = Rig::limited(patient());
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let running = rig.invoke("a", "add", json!(1));
        gate.reached().await;
        let swept = rig.sweep(Duration::from_secs(10));
        settled().await;
        rig.epoch = epoch(2);
        rig.keeper.open(SHARD, rig.epoch);
        let parked = rig.invoke("a", "add", json!(1));
        settled().await;
        assert!(!parked.is_finished() && !swept.is_finished());
        gate.release();
        assert_eq!(value(running.await.unwrap()), json!(1));
        let answer = parked.await.unwrap().unwrap();
        assert_eq!((answer.payload.as_slice(), answer.epoch), (&b"2"[..], epoch(2)));
        rig.regain(2).await;
        assert_eq!(rig.condition().running, 0);
    });
}

/// R20: an epoch that changed under an agent closes it, even before its sweep arrives: no write mixes two epochs.
#[test]
fn an_epoch_that_changed_before_the_sweep_arrived_ends_the_old_agent() {
    paused(async {
        let mut rig = Rig::limited(patient());
        rig.add("a", 1).await;
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let running = rig.invoke("a", "add", json!(1));
        gate.reached().await;
        let queued = rig.invoke("a", "add", json!(1));
        settled().await;
        rig.epoch = epoch(2);
        rig.keeper.open(SHARD, rig.epoch);
        gate.release();
        assert_eq!(value(running.await.unwrap()), json!(2));
        assert_eq!(reason(&queued.await.unwrap()), "HANDOFF_IN_PROGRESS");
        let answer = rig.invoke("a", "add", json!(1)).await.unwrap().unwrap();
        assert_eq!((answer.payload.as_slice(), answer.epoch), (&b"3"[..], epoch(2)));
        assert_eq!(rig.store.recorded(&agent("a")).await.unwrap(), Some(writer(2, 1)));
    });
}

#[test]
fn a_sweep_does_not_wait_for_an_agent_that_panicked() {
    paused(async {
        let rig = Rig::limited(patient());
        rig.add("a", 1).await;
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let boom = rig.invoke("a", "panic_later", Value::Null);
        gate.reached().await;
        let swept = rig.sweep(Duration::from_secs(10));
        settled().await;
        gate.release();
        let began = tokio::time::Instant::now();
        swept.await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(reason(&boom.await.unwrap()), "unknown");
    });
}
