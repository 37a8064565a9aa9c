//! Real `visits` processes and a real manager, with default settings. They are judged by what they print and by the
//! counters of the loopback interface, in a network namespace that nothing else uses.

use crate::figure::{Measured, Result};
use crate::light_fleet::is_even;
use crate::rounds::median;
use crate::served::ServedManager;
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdout};
use tokio::time::{sleep, timeout};

/// The argument of `make trial NAME=crowd`.
pub const TEST: &str = "test-crowd";
/// The first argument of the process in the namespace. The second names its job.
pub const CHILD: &str = "in-namespace";
const RESTARTS: &str = "restarts";

/// Processes and shards.
const CROWD: (u16, u32) = (600, 30_720);
const RESTARTED_AMONG: (u16, u32) = (200, 10_240);
const ROUNDS: u16 = 5;
/// Below the ports that the kernel gives to outgoing connections.
const FIRST_PORT: u16 = 20_000;
/// About 20,000 shards move before the crowd is even, which takes minutes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(600);
/// How long the last routing updates of a restart are waited for.
const AFTERMATH: Duration = Duration::from_secs(2);
/// The default lease: a host that cannot renew loses its shards within it.
const LEASE: Duration = Duration::from_secs(60);

/// `restart_mb`; the baseline is the traffic of the same time without a restart.
pub async fn restart_mb() -> Result<Measured> {
    let (value, baseline) = serde_json::from_slice(&in_namespace(RESTARTS)?)?;
    Ok(Measured { value, baseline })
}

/// 600 processes that start at once settle, and none gives up or loses a shard.
pub fn test() -> Result<()> {
    in_namespace(TEST).map(drop)
}

/// Does `job` in a new network namespace, and returns what it printed.
fn in_namespace(job: &str) -> Result<Vec<u8>> {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net"]).arg(std::env::current_exe()?).args([CHILD, job]);
    let output = command.stderr(Stdio::inherit()).output()?;
    if output.status.success() { Ok(output.stdout) } else { Err(format!("{job} failed").into()) }
}

/// The process in the namespace.
pub async fn child(job: &str) -> Result<()> {
    if !Command::new("ip").args(["link", "set", "lo", "up"]).status()?.success() {
        return Err("the loopback interface does not come up".into());
    }
    let (hosts, shards) = if job == RESTARTS { RESTARTED_AMONG } else { CROWD };
    let manager = ServedManager::start(shards, &[]).await?;
    let began = Instant::now();
    let hosts = (0..hosts).map(|number| Visits::start(&manager, number)).collect::<Result<_>>()?;
    let mut crowd = Crowd { hosts, shards, manager };
    let outcome = async {
        crowd.settled().await?;
        let (count, took, cpu) = (crowd.hosts.len(), began.elapsed(), crowd.manager.cpu()?);
        eprintln!("  {count} processes settled in {took:.1?}; manager's CPU {cpu:.1?}");
        if job == RESTARTS {
            return crowd.restarts().await;
        }
        sleep(LEASE).await;
        crowd.settled().await.inspect(|()| eprintln!("  a lease later, none has given up or lost a shard"))
    };
    let outcome = outcome.await;
    crowd.manager.show_warnings()?;
    outcome
}

struct Crowd {
    hosts: Vec<Visits>,
    shards: u32,
    manager: ServedManager,
}

impl Crowd {
    /// Waits until the shards are even. Fails if a process has ended or lost a shard.
    async fn settled(&mut self) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        loop {
            for host in &mut self.hosts {
                host.check().await?;
            }
            let held = || self.hosts.iter().map(|host| host.counts.held.load(Ordering::Relaxed));
            if is_even(held(), self.shards) {
                return Ok(());
            }
            if Instant::now() > until {
                let (sum, least, most) = (held().sum::<u32>(), held().min(), held().max());
                return Err(format!("not settled: {sum} shards are held, from {least:?} to {most:?} each").into());
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Prints the megabytes of a restart, and of the same time without one.
    async fn restarts(&mut self) -> Result<()> {
        let (mut restarts, mut idle) = (Vec::new(), Vec::new());
        sleep(AFTERMATH).await;
        for number in 0..ROUNDS {
            let (before, began) = (loopback_mb()?, Instant::now());
            self.hosts.remove(0).stop().await?;
            self.settled().await?;
            self.hosts.push(Visits::start(&self.manager, number)?);
            self.settled().await?;
            sleep(AFTERMATH).await;
            let (after, took) = (loopback_mb()?, began.elapsed());
            sleep(took).await;
            let (with, without) = (after - before, loopback_mb()? - after);
            eprintln!("  round {}: {with:.2} against {without:.2} in {took:.1?}", number + 1);
            restarts.push(with);
            idle.push(without);
        }
        println!("{}", serde_json::json!([median(restarts), median(idle)]));
        Ok(())
    }
}

/// What the loopback interface has carried, with TCP and IP headers.
fn loopback_mb() -> Result<f64> {
    let interfaces = std::fs::read_to_string("/proc/self/net/dev")?;
    let counters = interfaces.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|it| it.split_whitespace().next()).ok_or("no loopback counters")?.parse::<f64>()? / 1e6)
}

/// One process, killed when this is dropped.
struct Visits {
    process: Child,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    held: AtomicU32,
    lost: AtomicU32,
}

impl Visits {
    fn start(manager: &ServedManager, number: u16) -> Result<Self> {
        let mut command = tokio::process::Command::new(std::env::current_exe()?.with_file_name("visits"));
        command.arg(manager.grpc.as_str()).arg(format!("127.0.0.1:{}", FIRST_PORT + number));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let (mut process, counts) = (command.spawn()?, Arc::<Counts>::default());
        tokio::spawn(count(process.stdout.take().ok_or("no output")?, Arc::clone(&counts)));
        Ok(Self { process, counts })
    }

    async fn check(&mut self) -> Result<()> {
        if let Some(status) = self.process.try_wait()? {
            let mut why = String::new();
            self.process.stderr.as_mut().ok_or("no output")?.read_to_string(&mut why).await?;
            return Err(format!("a process gave up ({status}): {}", why.trim()).into());
        }
        match self.counts.lost.load(Ordering::Relaxed) {
            0 => Ok(()),
            lost => Err(format!("a process lost {lost} shards").into()),
        }
    }

    /// Ctrl-C.
    async fn stop(mut self) -> Result<()> {
        let pid = self.process.id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or("it has ended already")?;
        kill_process(pid, Signal::INT)?;
        let status = timeout(PATIENCE, self.process.wait()).await??;
        if status.success() { Ok(()) } else { Err(format!("a process did not leave in order: {status}").into()) }
    }
}

async fn count(output: ChildStdout, counts: Arc<Counts>) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match line.split(' ').next() {
            Some("got") => counts.held.fetch_add(1, Ordering::Relaxed),
            Some("handed") => counts.held.fetch_sub(1, Ordering::Relaxed),
            Some("lost") => counts.lost.fetch_add(1, Ordering::Relaxed),
            Some(_) | None => 0,
        };
    }
}
