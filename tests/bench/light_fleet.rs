//! Many [`LightHost`]s on one thread.

use crate::figure::Result;
use crate::light_host::{Controls, LightHost, SharedTally};
use leasehold::runtime::on_own_thread;
use leasehold_model::Address;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::Manager;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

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
    clients: Vec<Arc<dyn Manager>>,
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

impl LightFleet {
    /// No hosts yet, for the manager of so many `shards` at `address`. They will share their connections.
    pub fn new(address: &Address, shards: u32) -> Result<Self> {
        Self::over(shards, CONNECTIONS, || Arc::new(ManagerClient::new(Dialer::tcp().dial(address))))
    }

    /// No hosts yet. They will take turns at so many `clients`, each made by `dial`.
    pub fn over(shards: u32, clients: usize, dial: impl Fn() -> Arc<dyn Manager>) -> Result<Self> {
        let (running, dropped) = oneshot::channel();
        let runtime = on_own_thread("hosts", async { dropped.await.unwrap_or(()) })?;
        let clients = {
            let _entered = runtime.enter();
            (0..clients).map(|_| dial()).collect()
        };
        let (tally, hosts) = (SharedTally::default(), VecDeque::new());
        Ok(Self { tally, shards, hosts, started: 0, clients, runtime, _running: running })
    }

    /// Starts so many hosts, as fast as their thread takes them up.
    pub fn join(&mut self, count: usize) -> Result<()> {
        for number in self.started..self.started + count {
            let (controls, client) = (Arc::<Controls>::default(), self.clients[number % self.clients.len()].clone());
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
