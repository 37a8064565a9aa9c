//! Quotas through `leasehold-shards`, against a manager with SQLite on a disk, over gRPC on the loopback.

use crate::admission::{cost, two_threads_against_one};
use crate::cluster::{Manager, folder};
use crate::figure::{Measured, Result};
use crate::library::{Stateless, host};
use crate::rounds::{Dice, in_turns_sync};
use futures::FutureExt;
use futures::future::try_join_all;
use leasehold_actors::clock::{Clock, HolderClock};
use leasehold_model::Ttl;
use leasehold_model::quota::{Definition, Limit, MAX_AMOUNT, NANO, QuotaChange, Rate, TimeUnit, WhenExhausted};
use leasehold_rpc::manager::Manager as _;
use leasehold_shards::{QuotaError, Quotas, Shards};
use std::hint::black_box;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

const LEASE_MS: u64 = 3000;
const ROUNDS: usize = 9;
/// The limit per second, and the burst.
const RATE: u64 = 1000;
/// Calls per second of each executor: 80 % of the limit in all.
const LOADS: [u32; 8] = [560, 60, 50, 40, 35, 25, 20, 10];
const SPAN: Duration = Duration::from_secs(20);

/// One limit of each kind that no thread can exhaust.
pub const AMPLE: [Limit; 3] = [
    per_second(NANO),
    Limit::Concurrency { slots: 1000, linger_ms: 0 },
    Limit::Capacity { amount: MAX_AMOUNT, renews: None },
];

const fn per_second(amount: u64) -> Limit {
    Limit::Rate { rate: Rate { amount, per: TimeUnit::Second }, burst: amount }
}

pub async fn define(manager: &Manager, name: &str, limit: Limit, when_exhausted: WhenExhausted) -> Result<()> {
    Ok(manager.handle.change_quota(QuotaChange::Set(name.parse()?, Definition { limit, when_exhausted })).await?)
}

struct Cluster {
    manager: Manager,
    hosts: Vec<Shards<Stateless>>,
    _folder: TempDir,
}

impl Cluster {
    /// Each resource is named after its kind.
    async fn start(executors: usize, limits: &[Limit], mode: WhenExhausted) -> Result<Self> {
        let folder = folder()?;
        let manager = Manager::with_lease(&folder.path().join("manager.db"), Ttl::from_ms(LEASE_MS)?).await?;
        for limit in limits {
            define(&manager, limit.kind().as_str(), *limit, mode).await?;
        }
        let mut hosts = Vec::new();
        for number in 0..executors {
            hosts.push(host(&manager, &format!("executor-{number}"), 0).await?);
        }
        Ok(Self { manager, hosts, _folder: folder })
    }

    /// Renewals so far, regular and early, whatever their outcome.
    fn renewals(&self) -> Result<f64> {
        let text: String = self.hosts.iter().map(Shards::metrics).collect();
        let counts =
            text.lines().filter_map(|line| line.strip_prefix("leasehold_executor_renewals_total")?.split_once(' '));
        Ok(counts.map(|(_, count)| count.parse::<f64>()).sum::<std::result::Result<_, _>>()?)
    }

    /// Offers [`LOADS`] for `span`, at random instants. Returns each executor's calls and refusals.
    async fn offer(&self, span: Duration) -> Result<Vec<(f64, f64)>> {
        let began = Instant::now();
        let offer = async |(host, load): (&Shards<Stateless>, u32)| {
            let dice = Dice::new(load.into());
            let call = |_| {
                let (quotas, at) =
                    (host.quotas().clone(), began + Duration::from_micros(dice.roll(span.as_micros() as u64)));
                tokio::spawn(async move {
                    sleep_until(at).await;
                    quotas.reserve("rate", 1).await.map(drop)
                })
            };
            let calls = u64::from(load) * span.as_secs();
            let mut refused = 0.0;
            for outcome in try_join_all((0..calls).map(call)).await? {
                match outcome {
                    Err(QuotaError::Exhausted { .. }) => refused += 1.0,
                    other => other?,
                }
            }
            Ok((calls as f64, refused))
        };
        try_join_all(self.hosts.iter().zip(LOADS).map(offer)).await
    }

    async fn stop(self) -> Result<()> {
        try_join_all(self.hosts.iter().map(Shards::leave)).await?;
        self.manager.stop().await
    }
}

/// Nanoseconds for `reserve(…).await` and `used`.
fn reservations(quotas: &Quotas, name: &str) -> f64 {
    cost(|_| {
        let reserved = quotas.reserve(black_box(name), 1).now_or_never().expect("the allotment is local");
        reserved.expect("the lease is live").used(1);
    })
}

/// Measures each kind of resource, and returns the one with the highest ratio.
async fn worst_kind(measure: fn(&Quotas, &str) -> Result<Measured>) -> Result<Measured> {
    let cluster = Cluster::start(1, &AMPLE, WhenExhausted::Wait).await?;
    let mut all = Vec::new();
    for limit in AMPLE {
        let (quotas, name) = (cluster.hosts[0].quotas().clone(), limit.kind().as_str());
        eprintln!("  {name}");
        quotas.reserve(name, limit.most_at_once() / 2).await?.cancel();
        // A rate's share follows its first tokens.
        sleep(Duration::from_secs(1)).await;
        // Not on this thread, where the manager must go on granting.
        all.push(tokio::task::spawn_blocking(move || measure(&quotas, name)).await??);
    }
    cluster.stop().await?;
    Ok(all.into_iter().max_by(|a, b| a.ratio().total_cmp(&b.ratio())).ok_or("nothing was measured")?)
}

/// `reserve_ns`; the baseline is the clock alone.
pub async fn reserve() -> Result<Measured> {
    worst_kind(|quotas, name| {
        let clock = |_| {
            black_box(HolderClock.now());
        };
        futures::executor::block_on(in_turns_sync(ROUNDS, || reservations(quotas, name), || cost(clock)))
    })
    .await
}

/// `reserve_two_threads`: both use the same resource.
pub async fn reserve_on_two_threads() -> Result<Measured> {
    worst_kind(|quotas, name| futures::executor::block_on(two_threads_against_one(|| reservations(quotas, name)))).await
}

/// `quota_calls_per_1000`, from a cold start: the renewals beyond those that an idle cluster sends in the same time. The
/// baseline is one call for each reservation.
pub async fn calls() -> Result<Measured> {
    let limits = [per_second(RATE)];
    let idle = Cluster::start(LOADS.len(), &limits, WhenExhausted::Wait).await?;
    let busy = Cluster::start(LOADS.len(), &limits, WhenExhausted::Wait).await?;
    let extra_renewals = || Result::Ok(busy.renewals()? - idle.renewals()?);

    let before = extra_renewals()?;
    let reservations: f64 = busy.offer(SPAN).await?.iter().map(|(calls, _)| calls).sum();
    let value = (extra_renewals()? - before) * 1000.0 / reservations;
    idle.stop().await?;
    busy.stop().await?;
    Ok(Measured { value, baseline: 1000.0 })
}

/// `quota_use_of_limit`: every executor asks without a pause. The limit allows its burst and its rate.
pub async fn use_of_limit() -> Result<Measured> {
    let cluster = Cluster::start(LOADS.len(), &[per_second(RATE)], WhenExhausted::Wait).await?;
    let until = Instant::now() + SPAN;
    let ask = async |host: &Shards<Stateless>| -> Result<u64> {
        let mut served = 0;
        while let Ok(call) = timeout_at(until, host.quotas().reserve("rate", 1)).await
            && Instant::now() < until
        {
            call?.used(1);
            served += 1;
        }
        Ok(served)
    };
    let served: u64 = try_join_all(cluster.hosts.iter().map(ask)).await?.iter().sum();
    cluster.stop().await?;
    let allowed = RATE + RATE * SPAN.as_secs();
    if served > allowed {
        return Err(format!("{served} calls were served, but the limit allows {allowed}").into());
    }
    Ok(Measured { value: served as f64 / allowed as f64, baseline: 1.0 })
}

/// `quota_quietest_refused`, from a cold start in reject mode. The baseline is the same for the hot executor.
pub async fn quietest_refused() -> Result<Measured> {
    let cluster = Cluster::start(LOADS.len(), &[per_second(RATE)], WhenExhausted::Reject).await?;
    let refused: Vec<_> = cluster.offer(SPAN).await?.iter().map(|(calls, refused)| refused / calls).collect();
    cluster.stop().await?;
    Ok(Measured { value: refused[LOADS.len() - 1], baseline: refused[0] })
}

/// `quota_writes_per_steady_renewal`: every executor uses a rate and a slot. The baseline is one write for each renewal.
pub async fn steady_writes() -> Result<Measured> {
    let cluster = Cluster::start(LOADS.len(), &[per_second(RATE), AMPLE[1]], WhenExhausted::Wait).await?;
    let work = async |host: &Shards<Stateless>| -> Result<()> {
        loop {
            let _slot = host.quotas().reserve("concurrency", 1).await?;
            sleep(Duration::from_millis(20)).await;
        }
    };
    let measure = async {
        cluster.offer(SPAN / 2).await?;
        let (writes, renewals) = (cluster.manager.counters.read(), cluster.renewals()?);
        cluster.offer(SPAN / 2).await?;
        Result::Ok(cluster.manager.counters.read().since(writes).commits as f64 / (cluster.renewals()? - renewals))
    };
    let value = tokio::select! {
        value = measure => value?,
        Err(error) = try_join_all(cluster.hosts.iter().map(work)) => return Err(error),
    };
    cluster.stop().await?;
    Ok(Measured { value, baseline: 1.0 })
}
