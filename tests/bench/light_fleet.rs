//! Many [`LightHost`]s on one thread, which share their connections to a manager.

use crate::figure::Result;
use crate::light_host::{Controls, LightHost, SharedTally};
use leasehold::runtime::on_own_thread;
use leasehold_model::Address;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, sleep_until, timeout};

const CONNECTIONS: usize = 64;
/// How long a fleet may take to settle.
const PATIENCE: Duration = Duration::from_secs(600);

/// Dropping it ends every host at once.
pub struct LightFleet {
    pub tally: SharedTally,
    shards: u32,
    /// Oldest first.
    hosts: VecDeque<(Arc<Controls>, JoinHandle<()>)>,
    started: usize,
    clients: Vec<ManagerClient>,
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

impl LightFleet {
    /// No hosts yet, for the manager of so many `shards` at `address`.
    pub fn new(address: &Address, shards: u32) -> Result<Self> {
        let (running, dropped) = oneshot::channel();
        let runtime = on_own_thread("hosts", async { dropped.await.unwrap_or(()) })?;
        let clients = {
            let _entered = runtime.enter();
            (0..CONNECTIONS).map(|_| ManagerClient::new(Dialer::tcp().dial(address))).collect()
        };
        let (tally, hosts) = (SharedTally::default(), VecDeque::new());
        Ok(Self { tally, shards, hosts, started: 0, clients, runtime, _running: running })
    }

    /// Starts so many hosts, as fast as their thread takes them up.
    pub fn join(&mut self, count: usize) -> Result<()> {
        for number in self.started..self.started + count {
            let (controls, client) = (Arc::<Controls>::default(), self.clients[number % CONNECTIONS].clone());
            let host = LightHost::new(number, client, Arc::clone(&controls), self.tally.clone())?;
            self.hosts.push_back((controls, self.runtime.spawn(host.run())));
        }
        self.started += count;
        Ok(())
    }

    /// Makes the oldest hosts leave at once, and waits until they have.
    pub async fn leave(&mut self, count: usize) -> Result<()> {
        let leaving: Vec<_> = self.hosts.drain(..count).collect();
        leaving.iter().for_each(|(controls, _)| controls.leave.notify_one());
        for (_, task) in leaving {
            timeout(PATIENCE, task).await??;
        }
        Ok(())
    }

    /// Spreads the renewals evenly over their `period`. Hosts that joined in a burst renew in a burst, and then wait for the one
    /// thread that they share.
    pub async fn spread_renewals(&self, period: Duration) {
        let began = tokio::time::Instant::now();
        for (number, host) in self.each().enumerate() {
            sleep_until(began + period.mul_f64(number as f64 / self.hosts.len() as f64)).await;
            host.renew.notify_one();
        }
    }

    /// Waits until every shard is held, and no host has two more than another.
    pub async fn settled(&self) -> Result<()> {
        self.until("settle", || is_even(self.each().map(|host| host.held.load(Ordering::Relaxed)), self.shards)).await
    }

    /// Waits until every host has had a lease and a stream from so many manager processes.
    pub async fn followed(&self, managers: u32) -> Result<()> {
        self.until("follow the manager", || self.each().all(|host| host.managers.load(Ordering::Relaxed) >= managers))
            .await
    }

    fn each(&self) -> impl Iterator<Item = &Controls> {
        self.hosts.iter().map(|(controls, _)| &**controls)
    }

    async fn until(&self, what: &str, done: impl Fn() -> bool) -> Result<()> {
        let began = Instant::now();
        while !done() {
            {
                let tally = self.tally.lock();
                let (lost, failures) = (tally.lost, &tally.failures);
                if let Some(why) = tally.gave_up.first() {
                    return Err(
                        format!("{} hosts gave up: {why}; failed calls: {failures:?}", tally.gave_up.len()).into()
                    );
                }
                if began.elapsed() > PATIENCE {
                    return Err(
                        format!("the hosts do not {what}: {lost} leases lost; failed calls: {failures:?}").into()
                    );
                }
            }
            sleep((began.elapsed() / 20).min(Duration::from_millis(100))).await;
        }
        Ok(())
    }
}

/// Whether hosts that hold these counts hold all `shards`, and none has two more than another.
pub fn is_even(held: impl Iterator<Item = u32>, shards: u32) -> bool {
    let (sum, least, most) =
        held.fold((0, u32::MAX, 0), |(sum, least, most), held| (sum + held, held.min(least), held.max(most)));
    sum == shards && most - least <= 1
}
