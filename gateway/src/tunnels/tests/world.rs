//! Gateways and executors on an in-memory network.

use super::manager::{Manager, address};
use crate::router::{Router, RouterError, RouterSettings};
use crate::tunnels::{Identity, Parts, Settings, Tunnels};
use async_trait::async_trait;
use leasehold_model::error::CallError;
use leasehold_model::membership::{TunnelNumber, TunnelRecord, TunnelState};
use leasehold_model::message::{Inspection, Invocation, InvocationAnswer, LeaseKey, Push, PushAnswer};
use leasehold_model::{Address, AgentId, ExecutorId, ShardEpoch, ShardId};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::AgentClient;
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::security::{Security, peer};
use leasehold_rpc::server::{Access, ExecutorServer};
use leasehold_rpc::tunnel::{Carrier, TunnelClient, TunnelLife};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{future, io};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;

pub const SECOND: Duration = Duration::from_secs(1);

/// Lets everything happen that waits for no timer.
pub async fn settle() {
    sleep(Duration::from_millis(5)).await;
}

/// What happens to the connections from one host to another.
#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    Reset,
    Drop,
}

type Port = mpsc::UnboundedSender<(DuplexStream, Option<SocketAddr>)>;

#[derive(Clone, Default)]
pub struct World {
    pub manager: Manager,
    /// For the gateways, routers and executors that start from now on.
    pub settings: Settings,
    pub security: Security,
    ports: Arc<Mutex<BTreeMap<Address, Port>>>,
    faults: watch::Sender<BTreeMap<(String, Address), Fault>>,
}

impl World {
    pub fn fault(&self, from: &str, to: &str, fault: Fault) {
        self.faults.send_modify(|faults| faults.extend([((from.to_owned(), address(to)), fault)]));
    }

    pub fn heal(&self) {
        self.faults.send_modify(BTreeMap::clear);
        self.manager.change(|state| state.cut_off.clear());
    }

    pub fn connect(&self, from: &str, to: Address) -> io::Result<DuplexStream> {
        let ((client, mut near), (mut far, server)) = (duplex(1 << 16), duplex(1 << 16));
        let (path, mut faults) = ((from.to_owned(), to), self.faults.subscribe());
        let port = self.ports.lock().unwrap().get(&path.1).cloned().filter(|_| !faults.borrow().contains_key(&path));
        port.and_then(|port| port.send((server, None)).ok()).ok_or(io::ErrorKind::ConnectionRefused)?;
        tokio::spawn(async move {
            tokio::select! {
                _ = copy_bidirectional(&mut near, &mut far) => return,
                _ = faults.wait_for(|faults| faults.contains_key(&path)) => {}
            }
            drop(faults.wait_for(|faults| faults.get(&path) != Some(&Fault::Drop)).await);
        });
        Ok(client)
    }

    pub fn dialer(&self, from: &str) -> Dialer {
        let (world, from) = (self.clone(), from.to_owned());
        let connect = move |to: Address| {
            let dropped = world.faults.borrow().get(&(from.clone(), to.clone())) == Some(&Fault::Drop);
            let connected = world.connect(&from, to);
            async move { if dropped { future::pending().await } else { connected } }
        };
        Dialer::with_connector(connect).secured(&self.security)
    }

    fn managers(&self, host: &'static str) -> Managers {
        let manager = Manager { host, ..self.manager.clone() };
        Managers::over(&[address("manager")], move |_| Arc::new(manager.clone()))
    }

    pub async fn router(&self, host: &'static str) -> Router {
        let dialer = self.dialer(host);
        let dial = move |to: &Address| Ok(Arc::new(AgentClient::new(dialer.dial(to))) as Arc<dyn Invoker>);
        let router = Router::new(self.managers(host), Arc::new(dial), RouterSettings::default());
        settle().await;
        router
    }

    pub async fn gateway(&self, host: &'static str) -> Tunnels {
        let (port, incoming) = mpsc::unbounded_channel();
        self.ports.lock().unwrap().insert(address(host), port);
        let parts = Parts {
            identity: Identity::random(address(host)),
            settings: self.settings,
            router: self.router(host).await,
            managers: self.managers(host),
            carrier: Carrier::new(self.dialer(host), [address("manager")]),
            access: Access::new(Role::Gateway, &self.security),
        };
        let gateway = Tunnels::start(parts, UnboundedReceiverStream::new(incoming));
        settle().await;
        gateway
    }

    pub fn register(&self, number: u8) {
        self.manager.change(|state| state.members.tunnels.insert(life(number).executor, record(number)));
    }

    /// Starts executor `eNUMBER` with a tunnel to the first of `gateways`.
    pub async fn executor(&self, number: u8, gateways: &[&str]) -> Arc<Executor> {
        self.register(number);
        let host = format!("e{number}");
        let executor = Arc::new(Executor { number, calls: AtomicUsize::new(0) });
        let service = ExecutorServer::new(executor.clone(), executor.clone()).tunnel_service();
        let client =
            TunnelClient::new(self.dialer(&host), gateways.iter().map(|it| address(it)).collect::<Vec<_>>(), 1);
        gateways[1..].iter().for_each(|other| self.fault(&host, other, Fault::Reset));
        tokio::spawn(async move {
            let (_alive, lives) = watch::channel(Some(life(number)));
            client.run(lives, service).await;
        });
        settle().await;
        self.faults.send_modify(BTreeMap::clear);
        executor
    }

    /// The address of the member that holds the executor's tunnel.
    pub fn holder(&self, number: u8) -> Option<Address> {
        let record = self.manager.state.borrow().members.tunnels.get(&life(number).executor)?.clone();
        record.holder().and(record.address)
    }
}

pub fn life(number: u8) -> TunnelLife {
    TunnelLife {
        executor: ExecutorId::from_u128(number.into()).into_follower(),
        secret: LeaseKey([number; 32]),
        manager_losses: 0,
    }
}

/// The record of an executor that has just registered.
pub fn record(number: u8) -> TunnelRecord {
    TunnelRecord {
        name: format!("e{number}").parse().unwrap(),
        secret_hash: peer::hash(&life(number).secret.0),
        number: TunnelNumber(0),
        state: TunnelState::Awaited,
        address: None,
    }
}

/// Answers a call after as many seconds as its method says.
pub struct Executor {
    number: u8,
    calls: AtomicUsize,
}

impl Executor {
    /// How many calls of any kind have arrived.
    pub fn calls(&self) -> usize {
        self.calls.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl Invoker for Executor {
    fn is(&self, executor: ExecutorId) -> bool {
        executor == life(self.number).executor
    }

    async fn invoke(&self, invocation: Invocation, _: Duration) -> Result<InvocationAnswer, CallError> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        sleep(SECOND * invocation.method.parse::<u32>().unwrap()).await;
        let (shard, epoch, executor) = (ShardId(0), ShardEpoch::new(1).unwrap(), record(self.number).name);
        Ok(InvocationAnswer { payload: invocation.payload, shard, epoch, executor, replayed: false })
    }
}

#[async_trait]
impl ExecutorApi for Executor {
    async fn assign(&self, _: Push, _: bool) -> Result<PushAnswer, CallError> {
        unreachable!("no push passes a gateway")
    }

    async fn inspect(&self) -> Result<Inspection, CallError> {
        Err(CallError::Unknown(format!("e{} was inspected", self.number)))
    }
}

/// An invocation that executor `number` answers after `seconds`.
pub fn invocation(router: &Router, number: u8, seconds: u32) -> Invocation {
    let mut agents = (0..).map(|id| AgentId::new(format!("a/{id}")).unwrap());
    let agent = agents.find(|agent| router.route(agent).unwrap().shard == ShardId(number.into())).unwrap();
    Invocation { agent, method: seconds.to_string(), payload: Vec::new(), idempotency_key: None }
}

/// Starts that invocation, with a deadline of a minute.
pub fn call(router: &Router, number: u8, seconds: u32) -> impl Future<Output = Result<(), RouterError>> + use<> {
    let (invocation, router) = (invocation(router, number, seconds), router.clone());
    let call = tokio::spawn(async move { router.call(invocation, 60 * SECOND).await });
    async move { call.await.unwrap().map(|answer| assert_eq!(answer.executor, record(number).name)) }
}

impl Tunnels {
    pub(super) fn router(&self) -> &Router {
        &self.shared.router
    }

    /// The sum of the series of the metric `tunnels_NAME`.
    pub(super) fn metric(&self, name: &str) -> u64 {
        let (mut registry, mut text) = (prometheus_client::registry::Registry::default(), String::new());
        self.register_metrics(&mut registry);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let series = text.lines().filter_map(|line| line.strip_prefix("tunnels_")?.strip_prefix(name));
        series
            .filter(|rest| rest.starts_with([' ', '{']))
            .map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    }
}
