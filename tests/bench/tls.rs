//! What mutual TLS and tokens cost, against the same work without them.

use crate::cluster::{Manager, Member, folder, populate, settled};
use crate::figure::{Measured, Result};
use crate::load::{Serving, listener, rate};
use crate::renewals::SPAN;
use crate::rounds::in_turns;
use leasehold::certificates::{Authority, valid_for};
use leasehold::dev::{Cluster, Plan};
use leasehold_model::message::Invocation;
use leasehold_model::{Address, AgentId};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::{AgentClient, ManagerClient};
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::manager::Manager as _;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::{Access, ManagerServer};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const EXECUTORS: usize = 1000;
pub const CONNECTIONS: usize = 64;
const ROUNDS: usize = 11;

fn security(folder: &Path) -> Result<Security> {
    let mut settings = Authority::create(folder, valid_for(1))?.issue("bench", &["127.0.0.1"], valid_for(1))?;
    let token = folder.join("token");
    std::fs::write(&token, format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()))?;
    (settings.join_token_file, settings.caller_token_file) = (Some(token.clone()), Some(token));
    Ok(Security::load(&settings)?)
}

/// `renewal_tls_vs_plain`: 1,000 executors renew over 64 connections, at two listeners of one manager.
pub async fn renewals() -> Result<Measured> {
    let folder = folder()?;
    let security = security(folder.path())?;
    let manager = Manager::start(&folder.path().join("manager.db"), 1024, Duration::from_millis(500)).await?;
    let members = Arc::new(populate(&manager, EXECUTORS).await?);
    let (listener, address) = listener().await?;
    let server = ManagerServer::new(Arc::new(manager.handle.clone())).access(&Access::new(Role::Manager, &security));
    let server = Serving::start(|stop| server.serve(listener, stop));
    let connect = |dialer: Dialer, address: &Address| -> Arc<[ManagerClient]> {
        (0..CONNECTIONS).map(|_| ManagerClient::new(dialer.dial(address))).collect()
    };
    let (tls, plain) = (connect(Dialer::tcp().secured(&security), &address), connect(Dialer::tcp(), &manager.address));
    let round = async |clients| renew_all(&members, clients, SPAN).await;
    let measured = in_turns(ROUNDS, async || round(&tls).await, async || round(&plain).await).await?;
    drop((tls, plain));
    server.stop().await?;
    manager.stop().await?;
    Ok(measured)
}

/// Renewals a second, with all `members` renewing at once over `clients`.
pub async fn renew_all(members: &Arc<Vec<Member>>, clients: &Arc<[ManagerClient]>, span: Duration) -> Result<f64> {
    let (count, members, clients) = (members.len(), Arc::clone(members), Arc::clone(clients));
    let renew = move |executor: usize| {
        let (members, clients) = (Arc::clone(&members), Arc::clone(&clients));
        async move {
            clients[executor % clients.len()].renew(members[executor].renewal()).await?;
            members[executor].granted();
            Ok(())
        }
    };
    rate(count, span, renew).await
}

/// `invocation_tls_vs_plain`: 64 callers increment a counter each, through a gateway. Both hops are secured.
pub async fn invocations() -> Result<Measured> {
    let folders = [folder()?, folder()?];
    let (tls_cluster, tls) = cluster(folders[0].path(), &security(folders[0].path())?).await?;
    let (plain_cluster, plain) = cluster(folders[1].path(), &Security::default()).await?;
    let measured = in_turns(ROUNDS, async || invoke(&tls).await, async || invoke(&plain).await).await?;
    drop((tls, plain));
    tls_cluster.stop().await;
    plain_cluster.stop().await;
    Ok(measured)
}

async fn cluster(folder: &Path, security: &Security) -> Result<(Cluster, Arc<[AgentClient]>)> {
    let cluster = Cluster::start(&Plan { executors: 1, shards: 64, folder: folder.to_owned() }, security).await?;
    settled(&cluster.manager.handle).await?;
    let gateway = Address::new(cluster.gateway.grpc.to_string())?;
    let dialer = Dialer::tcp().secured(security).via_gateway();
    Ok((cluster, (0..CONNECTIONS).map(|_| AgentClient::new(dialer.dial(&gateway))).collect()))
}

/// Calls a second, with one caller on each of [`CONNECTIONS`] clients.
pub async fn invoke(clients: &Arc<[AgentClient]>) -> Result<f64> {
    let clients = Arc::clone(clients);
    let call = move |caller: usize| {
        let clients = Arc::clone(&clients);
        async move {
            let (agent, method) = (AgentId::new(format!("counter/{caller}"))?, "increment".to_owned());
            let invocation = Invocation { agent, method, payload: Vec::new(), idempotency_key: None };
            clients[caller].invoke(invocation, Duration::from_secs(30)).await?;
            Ok(())
        }
    };
    rate(CONNECTIONS, SPAN, call).await
}
