//! The `LeaseHolder` with the real `AgentHost` and its agents: how lost shards are let go of.

use crate::bench::{FLOOR, ScriptedManager, TTL, identity, local, secs, set, settings};
use actix::{Addr, AsyncContext, Context};
use leasehold_actors::clock::{Clock, VirtualClock};
use leasehold_actors::holder::lease_holder::{HolderParts, LeaseHolder};
use leasehold_actors::holder::lease_metrics::LeaseMetrics;
use leasehold_actors::holder::message::{Assign, CurrentLife};
use leasehold_actors::lease_key::key_hash;
use leasehold_actors::quotas::{Quotas, QuotasExt};
use leasehold_actors::supervision::planted::plant;
use leasehold_actors::supervision::{Kind, spawn_vital};
use leasehold_agents::agent::Surroundings;
use leasehold_agents::agent_host::{AgentHost, HostLimits, HostParts, HostQueue, Invoke};
use leasehold_agents::agent_type::{AgentState, AgentType, AgentTypes, Decision, Unreadable};
use leasehold_agents::link::HostLink;
use leasehold_agents::message::Pulse;
use leasehold_agents::metrics::ExecutorMetrics;
use leasehold_agents::quotas::Reserver;
use leasehold_model::error::CallError;
use leasehold_model::fence::{Fence, FenceKeeper};
use leasehold_model::holder::Life;
use leasehold_model::message::{Invocation, InvocationAnswer, LeaseKey, Push};
use leasehold_model::{AgentId, ExecutorId, ExecutorName, ShardId, Tick};
use leasehold_persistence::oplog::Gate;
use leasehold_persistence::oplog::memory::{Call, Fault, MemoryOplogStore};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const LIFE: ExecutorId = ExecutorId::from_u128(1);
const KEY: LeaseKey = LeaseKey([1; 32]);

/// Notes whatever it is told.
struct Notes;

impl AgentType for Notes {
    fn name(&self) -> &str {
        "notes"
    }
    fn start(&self, _: &str) -> Box<dyn AgentState> {
        Box::new(Self)
    }
}

impl AgentState for Notes {
    fn decide(&self, _: &str, payload: &Value) -> Decision {
        Decision::Append { events: vec![payload.clone()], answer: json!("noted") }
    }
    fn apply(&mut self, _: &Value) -> Result<(), Unreadable> {
        Ok(())
    }
    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }
    fn restore(&mut self, _: &[u8]) -> Result<(), Unreadable> {
        Ok(())
    }
}

struct Executor {
    holder: Addr<LeaseHolder>,
    host: Addr<AgentHost>,
    manager: ScriptedManager,
    fence: Fence,
    clock: VirtualClock,
    store: Arc<MemoryOplogStore>,
}

impl Executor {
    /// One that was granted `pairs`.
    async fn holding(pairs: &[(u32, u64)]) -> Self {
        let clock = VirtualClock::start();
        let shared: Arc<dyn Clock> = Arc::new(clock.clone());
        let manager = ScriptedManager::new(shared.clone(), TTL, pairs);
        let unstarted = Context::<AgentHost>::new();
        let host = unstarted.address();
        let (keeper, current, pulse) = (FenceKeeper::new(), CurrentLife::new(LIFE), Arc::new(Pulse::default()));
        let (fence, store) = (keeper.fence(), Arc::new(MemoryOplogStore::new()));
        let parts = HolderParts {
            quotas: Quotas::new(shared.clone()),
            settings: settings(FLOOR),
            identity: identity(),
            mint: Box::new(|| Life { executor: LIFE, lease_key: KEY, kind: Default::default() }),
            seed: 11,
            keeper,
            clock: shared.clone(),
            current: current.clone(),
            host: Box::new(HostLink::new(&host, pulse.clone(), Default::default())),
            metrics: LeaseMetrics::default(),
        };
        let (holder, _) = LeaseHolder::new(parts, Arc::new(manager.clone()));
        let holder = holder.launch();
        // A store that takes its time is not to end an invocation before the grace does.
        let limits = HostLimits { store_timeout: secs(1000), ..HostLimits::default() };
        let around = Surroundings {
            fence: fence.clone(),
            quotas: Reserver::detached(Arc::clone(&shared)),
            clock: shared,
            store: store.clone(),
            archiver: None,
            store_timeout: limits.store_timeout,
            metrics: ExecutorMetrics::default(),
            pulse,
        };
        let agent_host = AgentHost::new(HostParts {
            name: ExecutorName::new("a").unwrap(),
            life: current,
            around,
            types: AgentTypes::new([Arc::new(Notes) as Arc<dyn AgentType>]),
            fenced: holder.clone().recipient(),
            limits,
        });
        spawn_vital(Kind::AgentHost, unstarted, agent_host);
        tokio::time::sleep(secs(1)).await;
        Self { holder, host, manager, fence, clock, store }
    }

    /// Calls an agent on `shard`.
    fn invoke(&self, shard: u32, key: &str) -> JoinHandle<Result<InvocationAnswer, CallError>> {
        let admitted = self.fence.admit(self.clock.now(), ShardId(shard)).unwrap();
        let agent = AgentId::new(format!("notes/{shard}-{key}")).unwrap();
        let invocation = Invocation { agent, method: "note".into(), payload: b"1".into(), idempotency_key: None };
        let place = HostQueue::default().enter().unwrap();
        let answer = self.host.send(Invoke { invocation, admitted, until: Tick::NEVER, place });
        tokio::task::spawn_local(async move { answer.await.unwrap() })
    }

    /// An invocation on `shard` that runs until the gate is opened.
    async fn busy(&self, shard: u32) -> (Gate, JoinHandle<Result<InvocationAnswer, CallError>>) {
        let gate = Gate::default();
        self.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let running = self.invoke(shard, "busy");
        gate.reached().await;
        (gate, running)
    }

    /// The manager moves away all but `pairs`.
    async fn keep(&self, revision: u64, pairs: &[(u32, u64)]) {
        let set = set(revision, pairs);
        self.manager.script().set = set.clone();
        let push = Push { executor: LIFE, key_hash: key_hash(&KEY), set };
        assert!(self.holder.send(Assign(push)).await.unwrap().unwrap().applied);
    }

    /// The shards claimed by each renewal since the first `seen` ones.
    fn claims(&self, seen: usize) -> Vec<Vec<u32>> {
        let renewals = self.manager.renewals();
        renewals[seen..].iter().map(|(_, told)| told.claim.shards.iter().map(|(shard, _)| shard.0).collect()).collect()
    }
}

/// R20, R22, R26: the invocation that runs on shard 1 keeps nothing but shard 1 out of service, and all of that, although its other agent
/// has stopped. Of the other shards, some have idle agents and some none; they go together, in one renewal.
#[tokio::test(start_paused = true)]
async fn a_running_invocation_keeps_only_its_own_shard_when_several_are_lost_at_once() {
    local(async {
        let held: Vec<_> = (1..=40).map(|shard| (shard, 7)).collect();
        let executor = Executor::holding(&held).await;
        for shard in 1..=20 {
            executor.invoke(shard, "idle").await.unwrap().unwrap();
        }
        let (gate, running) = executor.busy(1).await;
        let seen = executor.manager.renewals().len();
        executor.keep(11, &[(40, 7)]).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(executor.claims(seen), [[1, 40]], "shard 1 drains, 40 stays");
        gate.release();
        assert_eq!(running.await.unwrap().unwrap().payload, b"\"noted\"");
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(executor.claims(seen), [vec![1, 40], vec![40]]);
    })
    .await;
}

/// R20, R29: what is given back while others of its sweep still drain is admitted again, with its state, and lost again as any other.
#[tokio::test(start_paused = true)]
async fn a_shard_that_comes_back_while_others_of_its_sweep_drain_is_served_and_can_be_lost_again() {
    local(async {
        let executor = Executor::holding(&[(1, 7), (2, 7)]).await;
        executor.invoke(2, "idle").await.unwrap().unwrap();
        let (first, slow) = executor.busy(1).await;
        executor.keep(11, &[]).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        executor.keep(12, &[(2, 9)]).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(executor.invoke(2, "idle").await.unwrap().unwrap().epoch.get(), 9);
        let (second, running) = executor.busy(2).await;
        let seen = executor.manager.renewals().len();
        executor.keep(13, &[]).await;
        first.release();
        slow.await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(executor.claims(seen), [[2]], "the end of the first sweep says nothing of the second");
        second.release();
        running.await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(executor.claims(seen), [vec![2], vec![]]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h1_a_failed_lease_holder_or_agent_host_closes_the_fence_and_is_not_restarted() {
    for kind in [Kind::LeaseHolder, Kind::AgentHost] {
        local(async {
            let executor = Executor::holding(&[(0, 1)]).await;
            executor.invoke(0, "a").await.unwrap().unwrap();

            assert!(plant(kind));
            tokio::time::sleep(secs(2)).await;

            assert!(executor.fence.admit(executor.clock.now(), ShardId(0)).is_err());
            assert!(!plant(kind), "no {kind:?} runs");
        })
        .await;
    }
}
