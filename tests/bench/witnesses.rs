//! 2,000 light hosts with connections of their own, and three witnesses on a PostgreSQL that goes away. One run gives three figures.

use crate::figure::{Measured, Result};
use crate::light_fleet::LightFleet;
use crate::processes::free_address;
use crate::served::ServedManager;
use leasehold_harness::Postgres;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

const HOSTS: usize = 2000;
const SHARDS: u32 = 8192;
/// The default of `witness.lease`.
const LEASE: Duration = Duration::from_secs(6);
const STEADY: Duration = Duration::from_secs(30);
const OUTAGE: Duration = Duration::from_secs(60);

struct Figures {
    messages: Measured,
    writes: Measured,
    lost: Measured,
}

async fn figures() -> Result<&'static Figures> {
    static FIGURES: OnceCell<Figures> = OnceCell::const_new();
    FIGURES.get_or_try_init(run).await
}

/// `witness_messages_while_granting`; the baseline is the number of renewals in the same time.
pub async fn messages() -> Result<Measured> {
    Ok(figures().await?.messages)
}

/// `witness_writes_while_granting`, with the same baseline.
pub async fn writes() -> Result<Measured> {
    Ok(figures().await?.writes)
}

/// `ride_through_leases_lost`, from the first join on; the baseline is the number of hosts.
pub async fn leases_lost() -> Result<Measured> {
    Ok(figures().await?.lost)
}

async fn run() -> Result<Figures> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let (mut postgres, addresses) = (Postgres::start(), [free_address()?, free_address()?, free_address()?]);
    let settings = [
        &format!("store.url={}", postgres.url()),
        &format!("witness.managers={}", addresses.each_ref().map(|address| address.as_str()).join(",")),
        "leadership.standbys=true",
        "leadership.standby_grpc=redirect",
        "rebalance.settle=10s",
    ];
    let mut managers = Vec::new();
    for address in &addresses {
        managers.push(ServedManager::start_at(address.clone(), SHARDS, &settings).await?);
    }
    let dial = || Managers::dial(Dialer::tcp(), &addresses);
    let mut fleet = LightFleet::over(SHARDS, HOSTS, || Arc::new(dial().without_deadline()))?;
    fleet.join(HOSTS)?;
    fleet.followed(1).await?;
    fleet.settled().await?;
    sleep(LEASE).await;

    // Requests to witnesses, commits and renewals so far.
    let totals = async |phase: &str, revision: u64| -> Result<[f64; 3]> {
        let (requests, tally) = (witness_requests(&managers).await?, fleet.tally.lock());
        eprintln!(
            "  {phase}: {} lost, {requests} requests to witnesses, failed calls {:?}",
            tally.lost, tally.failures
        );
        Ok([requests, revision as f64, tally.renewals.len() as f64])
    };
    let revision = async || dial().routing().await.map(|routing| routing.table.revision.0);
    let before = totals("settled", revision().await?).await?;
    sleep(STEADY).await;
    let after = totals("steady", revision().await?).await?;
    let [messages, writes] =
        [0, 1].map(|at| Measured { value: after[at] - before[at], baseline: after[2] - before[2] });

    postgres.stop();
    sleep(OUTAGE).await;
    postgres.start_again();
    fleet.followed(2).await?;
    // By then the new leader would have refused or reaped whoever did not come back.
    sleep(LEASE * 4).await;
    fleet.settled().await?;
    if totals("after the outage", revision().await?).await?[0] <= after[0] {
        return Err("the witnesses count no request during an outage".into());
    }
    let lost = Measured { value: fleet.tally.lock().lost as f64, baseline: HOSTS as f64 };
    Ok(Figures { messages, writes, lost })
}

/// What all witnesses have answered so far.
async fn witness_requests(managers: &[ServedManager]) -> Result<f64> {
    let mut metrics = String::new();
    for manager in managers {
        let mut stream = TcpStream::connect(manager.http.as_str()).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await?;
        timeout(STEADY, stream.read_to_string(&mut metrics)).await??;
    }
    let counters = metrics.lines().filter(|line| line.starts_with("leasehold_witness_requests_total"));
    counters.filter_map(|line| line.rsplit(' ').next()).map(|count| Ok(count.parse::<f64>()?)).sum()
}
