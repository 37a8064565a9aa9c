//! The gateway against nginx. `wrk` sends small requests on 64 connections, and the upstream is another nginx.

use crate::cluster::{cluster_name, folder, settled};
use crate::figure::{Measured, Result};
use crate::library::Stateless;
use crate::processes::{Process, binary, free_address};
use crate::rounds::in_turns;
use leasehold::serve::manager::ManagerProcess;
use leasehold_config::{Sources, load};
use leasehold_model::Address;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const ROUNDS: usize = 15;
const PATIENCE: Duration = Duration::from_secs(60);
/// Goes round 1,000 prepared requests. The arguments are a method, a path with `%d`, and `key` to add `Leasehold-Key`.
const SCRIPT: &str = r#"
local requests, at = {}, 0
function init(args)
  for n = 1, 1000 do
    requests[n] = wrk.format(args[1], string.format(args[2], n), args[3] and {["Leasehold-Key"] = "key-" .. n} or {})
  end
end
function request()
  at = at % 1000 + 1
  return requests[at]
end"#;
const MANAGER: &str = "cluster.name=bench cluster.shard_count=64 rebalance.settle=100ms store.url=memory: \
    listen.grpc=127.0.0.1:0 listen.http=127.0.0.1:0";
const FORWARDED: &[&str] = &["GET", "/items/%d", "key"];

/// An nginx with its workers.
struct Nginx {
    process: Option<Process>,
    address: Address,
    _folder: TempDir,
}

impl Nginx {
    async fn start(workers: &str, upstream: &str, location: &str) -> Result<Self> {
        let (folder, address) = (folder()?, free_address()?);
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {of};"));
        let config = format!(
            "daemon off; worker_processes {workers}; pid nginx.pid; error_log stderr; events {{}}
             http {{ access_log off; keepalive_requests 100000000; {} {upstream}
                     server {{ listen {address} reuseport; location / {{ {location} }} }} }}",
            temporary.concat()
        );
        std::fs::write(folder.path().join("nginx.conf"), config)?;
        let mut command = Command::new("/usr/sbin/nginx");
        let process = Process::start(command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder.path()))?;
        let nginx = Self { process: Some(process), address, _folder: folder };
        listening(&nginx.address).await?;
        Ok(nginx)
    }
}

/// SIGKILL would leave the workers behind.
impl Drop for Nginx {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.process.take().map(Process::end) {
            eprintln!("  nginx did not end in order: {error}");
        }
    }
}

async fn listening(address: &Address) -> Result<()> {
    let connect = async {
        while TcpStream::connect(address.as_str()).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    Ok(timeout(PATIENCE, connect).await?)
}

/// A manager, a gateway, and nginx in front of the upstream.
struct Stand {
    gateway: (Process, Address),
    proxy: Nginx,
    upstream: Nginx,
    manager: ManagerProcess,
    folder: TempDir,
}

impl Stand {
    async fn start() -> Result<Self> {
        let folder = folder()?;
        std::fs::write(folder.path().join("requests.lua"), SCRIPT)?;
        let overrides = MANAGER.split(' ').map(String::from).collect();
        let manager = ManagerProcess::from_loaded(&load(&Sources { overrides, ..Sources::default() })?).await?;
        let upstream = Nginx::start("1", "", "return 200 '{\"value\":1}\\n';").await?;
        let pool =
            format!("upstream up {{ server {}; keepalive 64; keepalive_requests 100000000; }}", upstream.address);
        let pass = "proxy_pass http://up; proxy_http_version 1.1; proxy_set_header Connection '';";
        let (proxy, http) = (Nginx::start("auto", &pool, pass).await?, free_address()?);
        let settings =
            [format!("route.managers={}", manager.grpc), format!("listen.http={http}"), "route.forward=http".into()];
        let gateway = (executor(&folder, "route", &settings)?, http);
        listening(&gateway.1).await?;
        Ok(Self { gateway, proxy, upstream, manager, folder })
    }

    /// Requests per second. Any answer but 2xx fails the run.
    async fn wrk(&self, address: &Address, requests: &[&str]) -> Result<f64> {
        let mut wrk = tokio::process::Command::new("wrk");
        wrk.current_dir(&self.folder).args(["-t1", "-c64", "-d2s", "--timeout", "10s", "-s", "requests.lua"]);
        let report =
            String::from_utf8(wrk.arg(format!("http://{address}")).arg("--").args(requests).output().await?.stdout)?;
        let rate = report.lines().find_map(|line| line.strip_prefix("Requests/sec:")?.trim().parse().ok());
        Ok(rate
            .filter(|rate| *rate > 0.0 && !report.contains("Non-2xx") && !report.contains("Socket errors"))
            .ok_or(report)?)
    }

    async fn compare(&self, requests: &[&str]) -> Result<Measured> {
        let ours = async || self.wrk(&self.gateway.1, requests).await;
        in_turns(ROUNDS, ours, async || self.wrk(&self.proxy.address, FORWARDED).await).await
    }

    async fn stop(self) {
        drop(self.gateway);
        self.manager.stop().await;
    }
}

fn executor(folder: &TempDir, command: &str, settings: &[String]) -> Result<Process> {
    let mut child = Command::new(binary()?.with_file_name("shard-executor"));
    child.current_dir(folder).args([
        command,
        "--set=listen.grpc=127.0.0.1:0",
        &format!("--set=cluster.name={}", cluster_name()?),
    ]);
    Process::start(child.args(settings.iter().map(|setting| format!("--set={setting}"))))
}

/// `forwarded_vs_nginx`: the owner of every shard gives the upstream's address as its own.
pub async fn forwarded() -> Result<Measured> {
    let stand = Stand::start().await?;
    let builder = leasehold_shards::join(stand.manager.grpc).cluster(cluster_name()?);
    let owner = builder.address(&stand.upstream.address).start(Stateless).await?;
    let measured = stand.compare(FORWARDED).await?;
    owner.leave().await?;
    drop(owner);
    stand.stop().await;
    Ok(measured)
}

/// `invocation_vs_nginx`: reads of 1,000 counters on one executor, with oplogs on SQLite.
pub async fn invocations() -> Result<Measured> {
    let stand = Stand::start().await?;
    let settings = [
        format!("executor.managers={}", stand.manager.grpc),
        "listen.http=127.0.0.1:0".into(),
        "oplog.url=sqlite:oplogs".into(),
    ];
    let executor = executor(&stand.folder, "serve", &settings)?;
    settled(&stand.manager.handle).await?;
    stand.wrk(&stand.gateway.1, &["POST", "/v1/agents/counter/%d/increment"]).await?;
    let measured = stand.compare(&["POST", "/v1/agents/counter/%d/get"]).await?;
    drop(executor);
    stand.stop().await;
    Ok(measured)
}
