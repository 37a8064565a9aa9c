//! 50,000 light hosts and a real manager with the default lease.

use crate::cores;
use crate::figure::{Measured, Result};
use crate::light_fleet::LightFleet;
use crate::rounds::median;
use crate::served::ServedManager;
use crate::viewers::view;
use futures::FutureExt;
use leasehold::runtime::on_own_thread;
use leasehold_model::Address;
use leasehold_model::status::Detail;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::Manager as _;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

const HOSTS: usize = 50_000;
const SHARDS: u32 = 65_536;
const REPLACED: usize = HOSTS / 100;
/// A manager allows one stream of shard sets for each connection that it allows. The others shorten the first rebalance, in
/// which most shards move.
const SETTINGS: [&str; 3] = ["limits.connections=65536", "rebalance.settle=10s", "rebalance.max_moves_per_pass=2048"];
const LEASE: Duration = Duration::from_secs(60);
/// Every host renews once in a round.
const ROUND: Duration = Duration::from_secs(20);
const ROUNDS: usize = 5;
const SLOW_SYNC: Duration = Duration::from_millis(500);
const STATUS_PAUSE: Duration = Duration::from_secs(1);

struct Figures {
    lost: Measured,
    first_renewal_us: Measured,
    status_delay_ms: Measured,
}

async fn figures() -> Result<&'static Figures> {
    static FIGURES: OnceCell<Figures> = OnceCell::const_new();
    FIGURES.get_or_try_init(run).await
}

/// `fleet_leases_lost`; the baseline is the number of hosts.
pub async fn leases_lost() -> Result<Measured> {
    Ok(figures().await?.lost)
}

/// `first_renewal_vs_steady`: all the CPU time of the restarted manager until every host has renewed and has its stream
/// again, for each host; against its CPU time for each renewal in the steady fleet.
pub async fn first_renewal() -> Result<Measured> {
    Ok(figures().await?.first_renewal_us)
}

/// `renewal_delay_by_status_ms`; the baseline is the p99 while nobody looks.
pub async fn status_delay() -> Result<Measured> {
    Ok(figures().await?.status_delay_ms)
}

/// `storm_leases_lost`: all join at once, and return at once to a restarted manager, whose every sync is slow. A host that
/// gives up fails the run.
pub async fn storm() -> Result<Measured> {
    let mut manager = ServedManager::start(SHARDS, &SETTINGS).await?;
    manager.slow_down_disk(SLOW_SYNC).await?;
    let (mut fleet, began) = (LightFleet::new(&manager.grpc, SHARDS)?, Instant::now());
    fleet.join(HOSTS)?;
    fleet.followed(1).await?;
    eprintln!("  {:.1?}: joined; failed calls {:?}", began.elapsed(), fleet.tally.lock().failures);
    manager.restart().await?;
    fleet.followed(2).await?;
    eprintln!("  {:.1?}: returned; failed calls {:?}", began.elapsed(), fleet.tally.lock().failures);
    sleep(LEASE).await;
    manager.show_warnings()?;
    let lost = fleet.tally.lock().lost;
    Ok(Measured { value: lost as f64, baseline: HOSTS as f64 })
}

async fn run() -> Result<Figures> {
    let mut manager = ServedManager::start(SHARDS, &SETTINGS).await?;
    let mut fleet = LightFleet::new(&manager.grpc, SHARDS)?;
    let figures = phases(&mut manager, &mut fleet).await;
    manager.show_warnings()?;
    figures
}

async fn phases(manager: &mut ServedManager, fleet: &mut LightFleet) -> Result<Figures> {
    let began = Instant::now();
    let reached = |what: &str, manager: &ServedManager, fleet: &LightFleet| -> Result<()> {
        let (at, cpu, tally) = (began.elapsed(), manager.cpu()?, fleet.tally.lock());
        eprintln!(
            "  {at:.1?}: {what}; manager's CPU {cpu:.1?}, {} lost, failed calls {:?}",
            tally.lost, tally.failures
        );
        Ok(())
    };
    fleet.join(HOSTS)?;
    fleet.followed(1).await?;
    reached("joined", manager, fleet)?;
    fleet.settled().await?;
    reached("settled", manager, fleet)?;

    let (steady_us, status_delay_ms) = cores::apart(manager.process()?.id(), steady(manager, fleet)).await?;
    reached("steady", manager, fleet)?;

    fleet.leave(REPLACED).await?;
    fleet.join(REPLACED)?;
    fleet.followed(1).await?;
    fleet.settled().await?;
    reached("replaced", manager, fleet)?;

    manager.restart().await?;
    fleet.followed(2).await?;
    let first_us = manager.cpu()?.as_secs_f64() * 1e6 / HOSTS as f64;
    reached("restarted", manager, fleet)?;
    // Every lease from before the restart ends in this time, on both sides.
    sleep(LEASE).await;
    fleet.settled().await?;
    reached("a lease later", manager, fleet)?;

    let lost = Measured { value: fleet.tally.lock().lost as f64, baseline: HOSTS as f64 };
    Ok(Figures { lost, first_renewal_us: Measured { value: first_us, baseline: steady_us }, status_delay_ms })
}

/// The manager's CPU time for one renewal in microseconds, and what an operator adds to the p99.
async fn steady(manager: &ServedManager, fleet: &LightFleet) -> Result<(f64, Measured)> {
    let (mut costs, mut quiet, mut watched) = (Vec::new(), Vec::new(), Vec::new());
    let (_running, ended) = oneshot::channel::<()>();
    let operator = on_own_thread("operator", ended.map(drop))?;
    // An operator has a machine of its own. Here its decoding must at least give way to the hosts.
    operator.spawn(async { rustix::process::nice(19) }).await??;
    for number in 1..=ROUNDS {
        let (cost, alone) = round(manager, fleet).await?;
        let mut watching = JoinSet::new();
        watching.spawn_on(watch(manager.http.clone(), manager.grpc.clone()), &operator);
        let (watched_cost, beside) = tokio::select! {
            measured = round(manager, fleet) => measured?,
            Some(failed) = watching.join_next() => match failed?? {},
        };
        eprintln!(
            "  round {number}: p99 {beside:.2} against {alone:.2} ms, CPU {watched_cost:.0} against {cost:.0} us"
        );
        costs.push(cost);
        quiet.push(alone);
        watched.push(beside);
    }
    let baseline = median(quiet);
    Ok((median(costs), Measured { value: median(watched) - baseline, baseline }))
}

/// The manager's CPU time for each renewal of a round in microseconds, and their p99 in milliseconds.
async fn round(manager: &ServedManager, fleet: &LightFleet) -> Result<(f64, f64)> {
    fleet.tally.lock().renewals.clear();
    let before = manager.cpu()?;
    sleep(ROUND).await;
    let cpu = manager.cpu()? - before;
    let mut took = std::mem::take(&mut fleet.tally.lock().renewals);
    took.sort_unstable();
    let p99 = took.get(took.len() * 99 / 100).ok_or("nobody renewed")?;
    Ok((cpu.as_secs_f64() * 1e6 / took.len() as f64, p99.as_secs_f64() * 1e3))
}

/// Keeps the page open, and makes the call of `shard-manager status` again and again.
async fn watch(http: Address, grpc: Address) -> Result<Infallible> {
    let page = async {
        tokio::io::copy_buf(&mut view(&http).await?, &mut tokio::io::sink()).await?;
        Err("the page lost its stream".into())
    };
    let status = async {
        let client = ManagerClient::new(Dialer::tcp().dial(&grpc));
        loop {
            client.status(Detail::Full).await?;
            sleep(STATUS_PAUSE).await;
        }
    };
    tokio::select! {
        failed = page => failed,
        failed = status => failed,
    }
}
