//! How soon the next manager grants when the leading one ends: three real processes on a real store, 200 executors that renew.

use crate::cluster::{Idle, Member, Obedient, cluster_name, registration};
use crate::figure::{Measured, Result};
use crate::load::{Serving, listener};
use crate::processes::{Process, binary, free_address};
use crate::rounds::{Dice, median};
use leasehold_harness::{Etcd, Postgres};
use leasehold_model::lease::{Jitter, retry_pause};
use leasehold_model::report::{ManagerRole, ManagerStatus};
use leasehold_model::{Address, ManagerId, Ttl};
use leasehold_persistence::election::{EtcdRoster, PostgresOptions, PostgresRoster, Roster};
use leasehold_persistence::etcd::{EtcdConnection, EtcdOptions};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::server::ExecutorServer;
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// `leadership.leader_lease_ttl`, in seconds. etcd's least.
pub const TTL_S: f64 = 2.0;
const MANAGERS: usize = 3;
const EXECUTORS: usize = 200;
const RUNS: usize = 20;
/// How often an executor renews while all is well, at the most.
const PERIOD: Duration = Duration::from_millis(500);
/// What is left of an executor's lease, about, while it looks for the next leader.
const LEFT: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(60);

/// Whose grants are heard, and since when.
type Heard = Option<(ManagerId, Instant)>;

/// Renews for ever; where that fails it tries again after the pauses of a real executor (R13).
async fn renew(managers: Managers, mut member: Member, heard: watch::Sender<Heard>, seed: u64) {
    let (dice, mut failures) = (Dice::new(seed), 0);
    loop {
        let pause = match managers.renew(member.renewal()).await {
            Ok(grant) => {
                let (from, now) = (grant.set.manager, Instant::now());
                heard.send_if_modified(|heard| {
                    let another = heard.is_none_or(|(before, _)| before != from);
                    if another {
                        *heard = Some((from, now));
                    }
                    another
                });
                (member, failures) = (member.with(grant), 0);
                PERIOD / 2 + PERIOD.mul_f64(dice.roll(1000) as f64 / 2000.0)
            }
            Err(_) => {
                failures += 1;
                retry_pause(failures, LEFT, Jitter::new(u16::try_from(dice.roll(1 << 16)).unwrap_or_default()))
            }
        };
        sleep(pause).await;
    }
}

/// Where the managers hold their election.
struct Store {
    /// What tells a manager to use it.
    settings: Vec<String>,
    roster: Box<dyn Roster>,
}

impl Store {
    fn etcd(etcd: &Etcd) -> Result<Self> {
        let roster = Box::new(EtcdRoster::new(&etcd_options(etcd), cluster_name()?)?);
        Ok(Self { settings: vec![format!("store.url=etcd:{}", etcd.endpoint())], roster })
    }

    fn postgres(server: &Postgres) -> Result<Self> {
        let options = PostgresOptions::new(server.url(), Ttl::from_duration(PATIENCE)?, PATIENCE);
        let roster = Box::new(PostgresRoster::new(&options, &cluster_name()?)?);
        Ok(Self { settings: vec![format!("store.url={}", options.url), "leadership.standbys=true".to_owned()], roster })
    }
}

fn etcd_options(etcd: &Etcd) -> EtcdOptions {
    EtcdOptions { endpoints: etcd.endpoints(), ..EtcdOptions::default() }
}

/// How a leader ends. A process that is answered stays until its successor grants.
type End = fn(Process) -> Result<Option<Process>>;

fn kill(process: Process) -> Result<Option<Process>> {
    drop(process);
    Ok(None)
}

fn freeze(process: Process) -> Result<Option<Process>> {
    kill_process(Pid::from_raw(process.id().try_into()?).ok_or("no process id")?, Signal::STOP)?;
    Ok(Some(process))
}

/// Everything that runs.
struct World {
    binary: PathBuf,
    store: Store,
    processes: Vec<(Address, Process)>,
    heard: watch::Receiver<Heard>,
    executors: JoinSet<()>,
    server: Serving,
}

fn manager(binary: &Path, store: &Store, address: &Address) -> Result<Process> {
    let mut command = Command::new(binary);
    command.arg("serve").stdout(Stdio::null());
    command.args(store.settings.iter().flat_map(|setting| ["--set", setting]));
    for setting in [
        format!("listen.grpc={address}"),
        "listen.http=127.0.0.1:0".to_owned(),
        format!("cluster.name={}", cluster_name()?),
        "cluster.shard_count=1024".to_owned(),
        "lease.profile=lan".to_owned(),
        format!("leadership.leader_lease_ttl={TTL_S}s"),
        "store.request_timeout=1s".to_owned(),
        "leadership.standby_grpc=redirect".to_owned(),
    ] {
        command.args(["--set", &setting]);
    }
    Process::start(&mut command)
}

impl World {
    async fn start(store: Store) -> Result<Self> {
        let binary = binary()?;
        let mut processes = Vec::new();
        for _ in 0..MANAGERS {
            let address = free_address()?;
            let process = manager(&binary, &store, &address)?;
            processes.push((address, process));
        }
        let addresses: Vec<_> = processes.iter().map(|(address, _)| address.clone()).collect();
        let (listener, address) = listener().await?;
        let apis = (Arc::new(Obedient::default()) as Arc<dyn ExecutorApi>, Arc::new(Idle) as _);
        let server = Serving::start(|stop| ExecutorServer::new(apis.0, apis.1).serve(listener, stop));
        let (heard, hears) = watch::channel(None);
        let mut executors = JoinSet::new();
        for number in 0..EXECUTORS {
            let managers = Managers::dial(Dialer::tcp(), &addresses).deadline(Duration::from_secs(1));
            let mut from = registration(number)?;
            from.address = address.clone();
            let registering = async {
                loop {
                    match managers.register(from.clone()).await {
                        Ok(grant) => return grant,
                        Err(_) => sleep(Duration::from_millis(100)).await,
                    }
                }
            };
            let grant = timeout(PATIENCE, registering).await?;
            let member = Member::new(from.executor, from.lease_key, grant);
            executors.spawn(renew(managers, member, heard.clone(), number as u64));
        }
        let world = Self { binary, store, processes, heard: hears, executors, server };
        world.complete().await?;
        Ok(world)
    }

    /// Waits until three managers take part in the election, and lets the executors find the leader.
    async fn complete(&self) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        let present = |manager: &&ManagerStatus| manager.role != ManagerRole::Missing;
        while self.store.roster.managers().await?.iter().filter(present).count() != MANAGERS {
            if Instant::now() > until {
                return Err("the managers do not come back".into());
            }
            sleep(Duration::from_millis(50)).await;
        }
        sleep(2 * PERIOD).await;
        Ok(())
    }

    /// One end of a leader by `end`; how long it was until somebody else granted. Puts a new process in its place.
    async fn lose_leader(&mut self, end: End) -> Result<Duration> {
        let managers = self.store.roster.managers().await?;
        let first = managers.iter().find(|manager| manager.role == ManagerRole::Leader).ok_or("nobody leads")?;
        let led = self.heard.borrow_and_update().map(|(manager, _)| manager);
        let at = self.processes.iter().position(|(address, _)| *address == first.address);
        let (address, process) = self.processes.remove(at.ok_or("the leader is none of these processes")?);
        let began = Instant::now();
        let ended = tokio::task::spawn_blocking(move || end(process));
        let another = |heard: &Heard| heard.is_some_and(|(manager, _)| Some(manager) != led);
        let heard = timeout(PATIENCE, self.heard.wait_for(another)).await??.ok_or("nobody grants")?;
        let took = heard.1.duration_since(began);
        drop(ended.await??);
        let process = manager(&self.binary, &self.store, &address)?;
        self.processes.push((address, process));
        self.complete().await?;
        Ok(took)
    }

    async fn stop(mut self) -> Result<()> {
        self.executors.shutdown().await;
        self.server.stop().await?;
        for (_, process) in self.processes {
            process.end()?;
        }
        Ok(())
    }
}

/// Loses the leader so many times.
async fn runs(store: Store, end: End) -> Result<Vec<f64>> {
    let (mut world, mut took) = (World::start(store).await?, Vec::new());
    for run in 0..RUNS {
        let seconds = world.lose_leader(end).await?.as_secs_f64();
        eprintln!("  run {}: {:.0} ms", run + 1, seconds * 1e3);
        took.push(seconds);
    }
    world.stop().await?;
    Ok(took)
}

/// From the end of the leading manager to the next one's first grant, the worst of 20; against the ttl of its lease.
async fn worst(store: Store, end: End) -> Result<Measured> {
    Ok(Measured { value: runs(store, end).await?.into_iter().fold(0.0, f64::max), baseline: TTL_S })
}

/// `failover_kill_s`: after `kill -9`, on etcd.
pub async fn killed() -> Result<Measured> {
    worst(Store::etcd(&Etcd::start())?, kill).await
}

/// `postgres_failover_kill_s`: after `kill -9`, on PostgreSQL.
pub async fn killed_on_postgres() -> Result<Measured> {
    worst(Store::postgres(&Postgres::start())?, kill).await
}

/// `postgres_failover_frozen_s`: after SIGSTOP, on PostgreSQL.
pub async fn frozen_on_postgres() -> Result<Measured> {
    worst(Store::postgres(&Postgres::start())?, freeze).await
}

/// `failover_graceful_ms`: after SIGTERM, the median of 20 less one round trip to etcd, which is the baseline.
pub async fn stopped() -> Result<Measured> {
    let etcd = Etcd::start();
    let took = median(runs(Store::etcd(&etcd)?, |process| process.end().map(|()| None)).await?);
    let (connection, mut reads) = (EtcdConnection::open(etcd_options(&etcd)).await?, Vec::new());
    for _ in 0..51 {
        let began = Instant::now();
        connection.revision().await?;
        reads.push(began.elapsed().as_secs_f64());
    }
    let round_trip = median(reads);
    Ok(Measured { value: (took - round_trip) * 1e3, baseline: round_trip * 1e3 })
}
