//! What a tunnel costs: in calls per second, in latency beside bulk transfers, and in a gateway's memory.
//!
//! Each gateway is a process of its own, and runs `shard-executor route`.

use crate::cluster::{cluster_name, folder, registration, settled};
use crate::figure::{Measured, Result};
use crate::library::Stateless;
use crate::load::rate_of;
use crate::processes::{Process, binary, free_address};
use crate::rounds::in_turns;
use crate::tls::{CONNECTIONS, invoke};
use axum::body::{Body, Bytes};
use axum::http::Request;
use axum::routing::get;
use futures::future::{join_all, try_join_all};
use futures::{FutureExt, TryStreamExt};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use leasehold::certificates::{Authority, valid_for};
use leasehold::serve::manager::ManagerProcess;
use leasehold_actors::lease_key::{fresh, key_hash};
use leasehold_config::{Sources, load};
use leasehold_model::Address;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::membership::Members;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::AgentClient;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::security::Security;
use leasehold_rpc::tunnel::{TunnelClient, TunnelLife, TunnelService};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const FREE_PORTS: [&str; 2] = ["listen.grpc=127.0.0.1:0", "listen.http=127.0.0.1:0"];
const PATIENCE: Duration = Duration::from_secs(120);
const IDLE_TUNNELS: usize = 5000;
const SMALL_CALLS: usize = 1000;
const BULK_ANSWERS: usize = 64;
const BULK_BYTES: usize = 1024 * 1024;
/// A slow reader takes this many bytes after each pause: about 1 MiB in three seconds.
const READ_BYTES: u32 = 16 * 1024;
const READ_PAUSE: Duration = Duration::from_millis(50);

fn spawn(folder: &TempDir, command: &str, settings: &[String]) -> Result<Process> {
    let mut child = Command::new(binary()?.with_file_name("shard-executor"));
    child.current_dir(folder).arg(command).arg(format!("--set=cluster.name={}", cluster_name()?));
    Process::start(child.args(settings.iter().map(|setting| format!("--set={setting}"))))
}

/// A manager, and a gateway that accepts tunnels.
struct Edge {
    gateway: Process,
    manager: ManagerProcess,
    grpc: Address,
    http: Address,
    tunnels: Address,
    folder: TempDir,
}

impl Edge {
    async fn start(folder: TempDir, more: &[&str]) -> Result<Self> {
        // The executors of the idle tunnels never renew.
        let overrides = [
            "cluster.name=bench",
            "cluster.shard_count=64",
            "lease.duration=10m",
            "rebalance.settle=100ms",
            "store.url=memory:",
        ];
        let overrides = overrides.into_iter().chain(FREE_PORTS).map(String::from).collect();
        let manager = ManagerProcess::from_loaded(&load(&Sources { overrides, ..Sources::default() })?).await?;
        let (grpc, http, tunnels) = (free_address()?, free_address()?, free_address()?);
        let addresses = [("listen.grpc", &grpc), ("listen.http", &http), ("tunnels.address", &tunnels)];
        let mut settings = addresses.map(|(key, address)| format!("{key}={address}")).to_vec();
        settings.push(format!("route.managers={}", manager.grpc));
        settings.extend(more.iter().map(ToString::to_string));
        let edge = Self { gateway: spawn(&folder, "route", &settings)?, manager, grpc, http, tunnels, folder };
        edge.wait_until(|members| !members.gateways.is_empty()).await?;
        Ok(edge)
    }

    async fn wait_until(&self, done: impl Fn(&Members) -> bool) -> Result<()> {
        let wait = async {
            while !done(&self.manager.handle.routing().await?.members) {
                sleep(Duration::from_millis(50)).await;
            }
            Ok(())
        };
        timeout(PATIENCE, wait).await?
    }

    /// Starts an executor, and connects callers to the gateway. Oplogs are in memory, so that no disk hides the transport.
    async fn executor(&self, gateways: &str) -> Result<(Process, Arc<[AgentClient]>)> {
        let mut settings =
            vec![format!("executor.managers={}", self.manager.grpc), format!("executor.gateways={gateways}")];
        settings.extend(FREE_PORTS.into_iter().chain(["oplog.url=memory:"]).map(String::from));
        let executor = spawn(&self.folder, "serve", &settings)?;
        settled(&self.manager.handle).await?;
        Ok((executor, (0..CONNECTIONS).map(|_| AgentClient::new(Dialer::tcp().dial(&self.grpc))).collect()))
    }

    async fn stop(self) {
        drop(self.gateway);
        self.manager.stop().await;
    }
}

/// `tunnel_vs_direct`: 64 callers increment a counter each, through a gateway.
pub async fn against_direct() -> Result<Measured> {
    let edges = [Edge::start(folder()?, &[]).await?, Edge::start(folder()?, &[]).await?];
    let (tunnelled, direct) = (edges[0].executor(edges[0].tunnels.as_str()).await?, edges[1].executor("").await?);
    let measured = in_turns(61, async || invoke(&tunnelled.1).await, async || invoke(&direct.1).await).await?;
    drop((tunnelled, direct));
    join_all(edges.map(Edge::stop)).await;
    Ok(measured)
}

/// An HTTP/2 connection to the gateway. Its small window keeps the kernel from reading ahead for a slow reader.
struct Caller(http2::SendRequest<Body>);

impl Caller {
    async fn connect(gateway: &Address) -> Result<Self> {
        let stream = TcpStream::connect(gateway.as_str()).await?;
        stream.set_nodelay(true)?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        let (sender, connection) =
            builder.initial_stream_window_size(READ_BYTES).handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    async fn get(&self, path: &str) -> Result<Body> {
        let request = Request::get(format!("http://bench{path}")).header("leasehold-key", "key").body(Body::empty())?;
        let (head, body) = self.0.clone().send_request(request).await?.into_parts();
        if head.status.is_success() { Ok(Body::new(body)) } else { Err(format!("{path}: {}", head.status).into()) }
    }

    /// The calls are spread over seconds, so that bulk answers begin and end among them.
    async fn small_p99_ms(&self) -> Result<f64> {
        let mut times = Vec::new();
        for _ in 0..SMALL_CALLS {
            sleep(Duration::from_millis(3)).await;
            let began = Instant::now();
            axum::body::to_bytes(self.get("/small").await?, 64).await?;
            times.push(began.elapsed());
        }
        times.sort();
        Ok(times[SMALL_CALLS * 99 / 100].as_secs_f64() * 1e3)
    }

    /// Reads one large answer after another, until one fails.
    async fn read_slowly(&self) -> Result<()> {
        loop {
            let chunks = self.get("/bulk").await?.into_data_stream();
            chunks.try_for_each(|chunk| sleep(READ_PAUSE * chunk.len() as u32 / READ_BYTES).map(Ok)).await?;
        }
    }
}

/// `tunnel_p99_beside_bulk_ms`: what 64 slow readers add to the p99 of small requests. The baseline is the p99 alone.
pub async fn p99_beside_bulk() -> Result<Measured> {
    let edge = Edge::start(folder()?, &[]).await?;
    let routes =
        axum::Router::new().route("/small", get("small")).route("/bulk", get(Bytes::from(vec![7; BULK_BYTES])));
    let builder = leasehold_shards::join_via(&edge.tunnels).cluster(cluster_name()?).name("edge");
    let service = builder.start_tunnelled(Stateless, |_| routes).await?;
    let (small, bulk) = (Caller::connect(&edge.http).await?, Caller::connect(&edge.http).await?);
    let beside_bulk = async || {
        tokio::select! {
            Err(error) = try_join_all((0..BULK_ANSWERS).map(|_| bulk.read_slowly())) => Err(error),
            p99 = small.small_p99_ms() => p99,
        }
    };
    let Measured { value, baseline } = in_turns(3, beside_bulk, async || small.small_p99_ms().await).await?;
    service.leave().await?;
    drop(service);
    edge.stop().await;
    Ok(Measured { value: value - baseline, baseline })
}

async fn register(manager: &ManagerProcess, number: usize) -> Result<watch::Sender<Option<TunnelLife>>> {
    let (mut registration, (_, secret)) = (registration(number)?, fresh());
    let executor = registration.executor.into_follower();
    (registration.executor, registration.kind) = (executor, ExecutorKind::Follower);
    registration.tunnel_hash = Some(key_hash(&secret));
    manager.handle.register(registration).await?;
    Ok(watch::Sender::new(Some(TunnelLife { executor, secret, manager_losses: 0 })))
}

/// `tunnel_idle_kib`: a gateway's growth for each of 5,000 executors with an idle TLS tunnel. The baseline is the part
/// of it that came with the routing table, before any tunnel was open.
pub async fn idle_memory() -> Result<Measured> {
    let folder = folder()?;
    let certificate = Authority::create(folder.path(), valid_for(1))?.issue("bench", &["127.0.0.1"], valid_for(1))?;
    let dialer = Dialer::tcp().secured(&Security::load(&certificate)?);
    let edge = Edge::start(folder, &["tls.cert_file=bench.pem", "tls.key_file=bench.key"]).await?;
    let empty = edge.gateway.resident_mib()?;
    let growth_kib = async || {
        // The last table reaches the gateway.
        sleep(Duration::from_secs(2)).await;
        Result::Ok((edge.gateway.resident_mib()? - empty) * 1024.0 / IDLE_TUNNELS as f64)
    };
    let mut lives = Vec::new();
    for first in (0..IDLE_TUNNELS).step_by(250) {
        lives.extend(try_join_all((first..first + 250).map(|number| register(&edge.manager, number))).await?);
    }
    let baseline = growth_kib().await?;
    let (gateway, receivers): (_, Vec<_>) =
        (edge.tunnels.clone(), lives.iter().map(watch::Sender::subscribe).collect());
    let open = move |_, number: usize| {
        let client = TunnelClient::new(dialer.clone(), [gateway.clone()], number as u64);
        let mut status = client.status();
        tokio::spawn(client.run(receivers[number].clone(), TunnelService::http(axum::Router::new())));
        async move { Ok(timeout(PATIENCE, status.wait_for(|status| status.opened > 0)).await?.map(drop)?) }
    };
    eprintln!("  {:.0} tunnels opened per second", rate_of(CONNECTIONS, IDLE_TUNNELS, open).await?);
    edge.wait_until(|members| members.tunnels.iter().all(|(_, record)| record.holder().is_some())).await?;
    // Every tunnel carries a ping in each direction first.
    sleep(leasehold_rpc::tunnel::Timing::default().ping_interval).await;
    let value = growth_kib().await?;
    drop(lives);
    edge.stop().await;
    Ok(Measured { value, baseline })
}
