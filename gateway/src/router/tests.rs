//! The router in virtual time, between a scripted manager and scripted executors.

mod calls;
mod keys;
mod limits;
mod outcomes;
mod tables;

use super::*;
use futures::StreamExt;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::message::{Owner, Route, RoutingTable};
use leasehold_model::refusal::QuotaExhausted;
use leasehold_model::routing::{Pace, Update};
use leasehold_model::{Address, ClusterName, ExecutorId, ExecutorName, ManagerId, Revision, ShardEpoch, ShardId};
use leasehold_rpc::routing::{LastRouting, Updates};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::sleep;
use tokio_stream::wrappers::WatchStream;

/// What a scripted executor does with a call.
#[derive(Debug, Clone)]
enum Reply {
    Answer,
    Refuse(Refusal),
    Unreachable,
    Unknown,
    Silence,
    /// Answers after so many milliseconds.
    Slow(u64),
}

struct Executor {
    owner: Owner,
    replies: Mutex<Vec<Reply>>,
    keys: Mutex<Vec<String>>,
}

impl Executor {
    fn calls(&self) -> usize {
        self.keys.lock().unwrap().len()
    }

    fn replies(&self, replies: &[Reply]) {
        *self.replies.lock().unwrap() = replies.to_vec();
    }

    /// Does as its script says; the last reply of it is repeated for ever.
    async fn act(&self, key: String) -> Result<(), CallError> {
        self.keys.lock().unwrap().push(key);
        let reply = {
            let mut replies = self.replies.lock().unwrap();
            if replies.len() > 1 { replies.remove(0) } else { replies[0].clone() }
        };
        match reply {
            Reply::Answer => {}
            Reply::Refuse(refusal) => return Err(refusal.into()),
            Reply::Unreachable => return Err(CallError::unreachable("connection refused")),
            Reply::Unknown => return Err(CallError::Unknown("connection reset".into())),
            Reply::Silence => std::future::pending().await,
            Reply::Slow(ms) => sleep(Duration::from_millis(ms)).await,
        }
        Ok(())
    }
}

#[async_trait]
impl Invoker for Executor {
    async fn invoke(&self, invocation: Invocation, _: Duration) -> Result<InvocationAnswer, CallError> {
        self.act(invocation.idempotency_key.expect("the router attaches a key")).await?;
        Ok(InvocationAnswer {
            payload: invocation.payload,
            shard: SHARD,
            epoch: ShardEpoch::new(1).unwrap(),
            executor: self.owner.name.clone(),
            replayed: false,
        })
    }

    async fn delete(&self, agent: AgentId, _: Duration) -> Result<DeletionAnswer, CallError> {
        self.act(format!("delete {agent}")).await?;
        let (epoch, executor) = (ShardEpoch::new(1).unwrap(), self.owner.name.clone());
        Ok(DeletionAnswer { shard: SHARD, epoch, executor })
    }
}

/// A manager that answers `GetRoutingTable` with what it has, and streams changes only if it is told to.
struct Manager {
    table: watch::Sender<Arc<RoutingTable>>,
    asked: AtomicU64,
    at_once: AtomicU64,
    most_at_once: AtomicU64,
    away: std::sync::atomic::AtomicBool,
    /// Stands by, naming this leader.
    names: Mutex<Option<Address>>,
    /// What it gives out as stale.
    kept: Mutex<Option<Arc<RoutingTable>>>,
    streams: bool,
    latency: Duration,
}

impl Manager {
    fn leads(&self) -> Result<(), CallError> {
        match self.names.lock().unwrap().clone() {
            None => Ok(()),
            leader => Err(Refusal::NotLeader { leader }.into()),
        }
    }
}

#[async_trait]
impl leasehold_rpc::manager::Manager for Manager {
    async fn routing(&self) -> Result<Routing, CallError> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        let at_once = self.at_once.fetch_add(1, Ordering::SeqCst) + 1;
        self.most_at_once.fetch_max(at_once, Ordering::SeqCst);
        sleep(self.latency).await;
        self.at_once.fetch_sub(1, Ordering::SeqCst);
        if self.away.load(Ordering::SeqCst) {
            return Err(CallError::unreachable("no manager"));
        }
        self.leads()?;
        Ok(self.table.borrow().clone().into())
    }
    async fn last_routing(&self) -> Result<LastRouting, CallError> {
        let table = self.kept.lock().unwrap().clone().ok_or(Refusal::NotLeader { leader: None })?;
        Ok(LastRouting { routing: table.into(), age: secs(60) })
    }
    async fn watch_routing(&self, _: Pace) -> Result<Updates, CallError> {
        if !self.streams || self.away.load(Ordering::SeqCst) {
            return Err(CallError::unreachable("no stream"));
        }
        self.leads()?;
        Ok(WatchStream::new(self.table.subscribe()).map(|table| Ok(Update::Table(table.into()).into())).boxed())
    }
}

/// One shard, so that every agent is on it.
const SHARD: ShardId = ShardId(0);

struct Scene {
    manager: Arc<Manager>,
    executors: Vec<Arc<Executor>>,
}

fn owner(at: usize) -> Owner {
    Owner {
        executor: ExecutorId::from_u128(100 + at as u128),
        name: ExecutorName::new(format!("executor-{at}")).unwrap(),
        address: Address::new(format!("host-{at}:1")).unwrap(),
    }
}

fn table(manager: u128, revision: u64, route: Route) -> Arc<RoutingTable> {
    let owners = (0..3).map(owner).collect();
    let (manager, revision) = (ManagerId::from_u128(manager), Revision(revision));
    Arc::new(RoutingTable {
        cluster: ClusterName::new("main").unwrap(),
        manager,
        revision,
        owners,
        routes: vec![route],
    })
}

fn owned(at: u32, epoch: u64) -> Route {
    Route::Owned(at, ShardEpoch::new(epoch).unwrap())
}

impl Scene {
    /// Three executors that answer; the first owns the shard at revision 1 of manager 1.
    fn new(streams: bool, latency_ms: u64) -> Self {
        let executor = |at| {
            let (replies, keys) = (Mutex::new(vec![Reply::Answer]), Mutex::default());
            Arc::new(Executor { owner: owner(at), replies, keys })
        };
        let manager = Manager {
            table: watch::Sender::new(table(1, 1, owned(0, 1))),
            asked: AtomicU64::new(0),
            at_once: AtomicU64::new(0),
            most_at_once: AtomicU64::new(0),
            away: false.into(),
            names: Mutex::default(),
            kept: Mutex::default(),
            streams,
            latency: Duration::from_millis(latency_ms),
        };
        Self { manager: Arc::new(manager), executors: (0..3).map(executor).collect() }
    }

    fn router(&self) -> Router {
        self.router_with(RouterSettings::default())
    }

    fn router_with(&self, settings: RouterSettings) -> Router {
        let by_address: BTreeMap<Address, Arc<Executor>> =
            self.executors.iter().map(|executor| (executor.owner.address.clone(), Arc::clone(executor))).collect();
        let dial = move |address: &Address| match by_address.get(address) {
            Some(executor) => Ok(Arc::clone(executor) as Arc<dyn Invoker>),
            None => Err(CallError::unreachable("no such address")),
        };
        Router::new(list(std::slice::from_ref(&self.manager)), Arc::new(dial), settings)
    }

    async fn ready(&self) -> Router {
        let router = self.router();
        router.subscribe().wait_for(Option::is_some).await.unwrap();
        // Past the refresher's pace, so that the next refresh begins when it is asked for.
        sleep(secs(1)).await;
        router
    }

    fn tell(&self, told: Arc<RoutingTable>) {
        self.manager.table.send_replace(told);
    }

    fn away(&self, away: bool) {
        self.manager.away.store(away, Ordering::SeqCst);
    }
}

/// These managers at addresses of their own.
fn list(managers: &[Arc<Manager>]) -> Managers {
    let address = |at: usize| Address::new(format!("manager-{at}:1")).unwrap();
    let by_address: BTreeMap<_, _> =
        managers.iter().enumerate().map(|(at, manager)| (address(at), Arc::clone(manager))).collect();
    let addresses: Vec<_> = by_address.keys().cloned().collect();
    Managers::over(&addresses, move |address| {
        Arc::clone(&by_address[address]) as Arc<dyn leasehold_rpc::manager::Manager>
    })
}

fn call() -> Invocation {
    let agent = AgentId::new("counter/a").unwrap();
    Invocation { agent, method: "add".into(), payload: b"1".to_vec(), idempotency_key: None }
}

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn not_ready() -> Refusal {
    Refusal::ShardingNotReady { executor: "executor-0".into() }
}

fn wrong_owner(hint: Option<usize>) -> Refusal {
    Refusal::WrongOwner { shard: SHARD, owner: hint.map(owner), revision: Revision(9) }
}
