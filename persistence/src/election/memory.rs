//! An election in memory, for tests. It runs on tokio's clock, and a test can inject faults into it.
//!
//! Each [`MemoryElections`] is one process's client of a shared queue. [`MemoryElections::another`] makes the client of
//! a further process.

use super::Elections;
use crate::cluster::{Error, MemoryClusterStore, StateStore, Transaction};
use async_trait::async_trait;
use leasehold_model::election::{Call, CandidacyId, Kept, Leading};
use leasehold_model::history::Entry;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::state::ClusterState;
use leasehold_model::{Address, ClusterName, Revision, ShardCount, Ttl};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// What happens to one call.
#[derive(Debug, Clone)]
pub enum Fault {
    /// Its answer takes this long.
    DelayAnswer(Duration),
    /// It is not applied, and fails at once.
    Refuse(String),
    /// It is applied, and never answered.
    LoseAnswer,
}

/// The state of the network between one process and the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Network {
    /// Requests and answers arrive.
    #[default]
    Fine,
    /// Connections are refused.
    Refused,
    /// Requests are lost, so nothing is applied or answered.
    BlackHole,
    /// Requests arrive, but their answers are lost.
    Deaf,
}

/// One process's client for an election in memory.
#[derive(Debug)]
pub struct MemoryElections {
    shared: Arc<Shared>,
    link: Arc<Mutex<Link>>,
}

/// The faults between one process and the store.
#[derive(Debug, Default)]
struct Link {
    network: Network,
    faults: BTreeMap<Call, VecDeque<Fault>>,
}

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    changed: watch::Sender<()>,
    data: MemoryClusterStore,
}

#[derive(Debug)]
struct Queue {
    leases: BTreeMap<CandidacyId, Lease>,
    places: Vec<Leading>,
    next: i64,
    least_ttl: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Lease {
    ttl: Ttl,
    ends: Instant,
}

impl Queue {
    fn expire(&mut self) {
        let now = Instant::now();
        self.leases.retain(|_, lease| lease.ends > now);
        let leases = &self.leases;
        self.places.retain(|place| leases.contains_key(&place.candidacy));
    }

    fn fresh(&mut self) -> i64 {
        self.next += 1;
        self.next
    }
}

impl Shared {
    /// The queue as it is now.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        let mut queue = self.queue.lock().unwrap_or_else(abort_or_recover);
        queue.expire();
        queue
    }

    fn first(&self) -> Option<Leading> {
        self.queue().places.first().cloned()
    }
}

impl Default for MemoryElections {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryElections {
    /// An empty queue over an empty store.
    #[must_use]
    pub fn new() -> Self {
        let queue = Queue { leases: BTreeMap::new(), places: Vec::new(), next: 0, least_ttl: Duration::ZERO };
        let changed = watch::Sender::new(());
        let data = MemoryClusterStore::new();
        Self { shared: Arc::new(Shared { queue: Mutex::new(queue), changed, data }), link: Arc::default() }
    }

    /// The client of another process, with the same queue and the same store.
    #[must_use]
    pub fn another(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), link: Arc::default() }
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().unwrap_or_else(abort_or_recover)
    }

    /// Sets the state of this process's network. Calls that were sent before are not affected.
    pub fn network(&self, network: Network) {
        self.link().network = network;
        self.shared.changed.send_replace(());
    }

    /// Injects `fault` into the next `call` of this process that has no fault yet.
    pub fn inject(&self, call: Call, fault: Fault) {
        self.link().faults.entry(call).or_default().push_back(fault);
    }

    /// Raises every shorter lease to `ttl`, as etcd does with its minimum.
    pub fn least_ttl(&self, ttl: Duration) {
        self.shared.queue().least_ttl = ttl;
    }

    /// Revokes a candidacy's lease without telling its manager.
    pub fn revoke(&self, id: CandidacyId) {
        self.shared.queue().leases.remove(&id);
        self.shared.changed.send_replace(());
    }

    /// Deletes a candidacy's place without telling its manager. The lease stays.
    pub fn delete_place(&self, id: CandidacyId) {
        self.shared.queue().places.retain(|place| place.candidacy != id);
        self.shared.changed.send_replace(());
    }

    /// The queue, first place first.
    #[must_use]
    pub fn places(&self) -> Vec<Leading> {
        self.shared.queue().places.clone()
    }

    /// The underlying state store, which a test can inspect and inject faults into.
    #[must_use]
    pub fn data(&self) -> &MemoryClusterStore {
        &self.shared.data
    }

    /// The state of the network, and the fault that was injected for the next `call`.
    fn next_conditions(&self, call: Call) -> (Network, Option<Fault>) {
        let mut link = self.link();
        let fault = link.faults.get_mut(&call).and_then(VecDeque::pop_front);
        (link.network, fault)
    }

    /// Runs `apply` as a remote call, whose request and answer are subject to the network and to injected faults.
    async fn call<T: Clone + Send>(
        &self,
        call: Call,
        apply: impl FnOnce(&mut Queue) -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        let (network, fault) = self.next_conditions(call);
        match network {
            Network::Fine | Network::Deaf => {}
            Network::Refused => return Err(Error::Unavailable("connection refused".to_owned())),
            Network::BlackHole => std::future::pending().await,
        }
        if let Some(Fault::Refuse(why)) = fault {
            return Err(Error::Unavailable(why));
        }

        let answer = apply(&mut self.shared.queue());
        self.shared.changed.send_replace(());

        match fault {
            Some(Fault::DelayAnswer(span)) => sleep(span).await,
            Some(Fault::LoseAnswer) => std::future::pending().await,
            Some(Fault::Refuse(_)) | None => {}
        }
        match network {
            Network::Deaf => std::future::pending().await,
            Network::Fine | Network::Refused | Network::BlackHole => answer,
        }
    }
}

#[async_trait]
impl Elections for MemoryElections {
    async fn check(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error> {
        let stored = self.shared.data.peek();
        self.call(Call::Join, move |_| match stored {
            Some(state) if state.cluster != *cluster || state.shard_count != shard_count => Err(Error::Incompatible(
                format!("the store has shard_count {}, this process {shard_count}", state.shard_count),
            )),
            Some(_) | None => Ok(()),
        })
        .await
    }

    async fn join(&self, ttl: Ttl) -> Result<(CandidacyId, Ttl), Error> {
        self.call(Call::Join, |queue| {
            let ttl = Ttl::from_duration(ttl.as_duration().max(queue.least_ttl)).unwrap_or(ttl);
            let id = CandidacyId(queue.fresh());
            queue.leases.insert(id, Lease { ttl, ends: Instant::now() + ttl.as_duration() });
            Ok((id, ttl))
        })
        .await
    }

    async fn enlist(&self, id: CandidacyId, address: &Address) -> Result<Kept<()>, Error> {
        let address = address.clone();
        self.call(Call::Enlist, move |queue| {
            if !queue.leases.contains_key(&id) {
                return Ok(Kept::Gone);
            }
            if queue.places.iter().all(|place| place.candidacy != id) {
                let since = queue.fresh();
                queue.places.push(Leading { candidacy: id, since, address });
            }
            Ok(Kept::Held(()))
        })
        .await
    }

    async fn keep_alive(&self, id: CandidacyId) -> Result<Kept<Ttl>, Error> {
        self.call(Call::KeepAlive, |queue| {
            let Some(lease) = queue.leases.get_mut(&id) else { return Ok(Kept::Gone) };
            lease.ends = Instant::now() + lease.ttl.as_duration();
            Ok(Kept::Held(lease.ttl))
        })
        .await
    }

    async fn observe(&self, known: Option<&Leading>) -> Result<Option<Leading>, Error> {
        let mut changed = self.shared.changed.subscribe();
        loop {
            changed.mark_unchanged();
            let first = self.call_observe().await?;
            if first.as_ref() != known {
                return Ok(first);
            }

            let next_end = self.shared.queue().leases.values().map(|lease| lease.ends).min();
            let expiry = async {
                match next_end {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // The sender lives as long as `self`.
                _ = changed.changed() => {}
                () = expiry => {}
            }
        }
    }

    fn store(&self, leading: &Leading) -> Arc<dyn StateStore> {
        Arc::new(LeaderStore {
            data: self.shared.data.another(),
            shared: Arc::clone(&self.shared),
            link: Arc::clone(&self.link),
            leading: leading.clone(),
        })
    }

    async fn leave(&self, id: CandidacyId) -> Result<(), Error> {
        self.call(Call::Leave, |queue| {
            queue.leases.remove(&id);
            queue.expire();
            Ok(())
        })
        .await
    }
}

impl MemoryElections {
    /// One read of the first place. Unlike [`Self::call`], it wakes no observer, because it changes nothing.
    async fn call_observe(&self) -> Result<Option<Leading>, Error> {
        let (network, fault) = self.next_conditions(Call::Observe);
        match (network, fault) {
            (Network::Refused, _) => Err(Error::Unavailable("connection refused".to_owned())),
            (_, Some(Fault::Refuse(why))) => Err(Error::Unavailable(why)),
            // A real connection fails only when its ping goes unanswered.
            (Network::BlackHole | Network::Deaf, _) | (_, Some(Fault::LoseAnswer)) => {
                sleep(Duration::from_secs(2)).await;
                Err(Error::Unavailable("the connection is dead".to_owned()))
            }
            (Network::Fine, Some(Fault::DelayAnswer(span))) => {
                sleep(span).await;
                Ok(self.shared.first())
            }
            (Network::Fine, None) => Ok(self.shared.first()),
        }
    }
}

/// The state store of one leader, which it reaches over its process's network.
struct LeaderStore {
    data: MemoryClusterStore,
    shared: Arc<Shared>,
    link: Arc<Mutex<Link>>,
    leading: Leading,
}

impl LeaderStore {
    /// Fails unless the store can be reached, and this leader still has the first place.
    async fn reach(&self) -> Result<(), Error> {
        let network = self.link.lock().unwrap_or_else(abort_or_recover).network;
        match network {
            Network::Fine => {}
            Network::Refused => return Err(Error::Unavailable("connection refused".to_owned())),
            Network::BlackHole | Network::Deaf => std::future::pending().await,
        }
        let first = self.shared.first();
        if first.as_ref().is_some_and(|first| first.since == self.leading.since) {
            return Ok(());
        }
        Err(Error::NotOwner(format!("the place of candidacy {} is not the first", self.leading.candidacy)))
    }
}

#[async_trait]
impl StateStore for LeaderStore {
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        self.reach().await?;
        self.data.load(cluster, shard_count).await
    }

    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        self.reach().await?;
        self.data.commit(write).await
    }

    fn keeps_records(&self) -> bool {
        true
    }

    async fn history(&self, after: Revision) -> Result<Vec<Entry>, Error> {
        self.data.history(after).await
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        self.reach().await?;
        self.data.outcome(tag).await
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        self.reach().await?;
        self.data.confirm_leadership().await
    }

    async fn timeline(&self) -> Result<Option<u32>, Error> {
        self.data.timeline().await
    }

    async fn compact(&self, upto: Revision) -> Result<(), Error> {
        self.data.compact(upto).await
    }
}
