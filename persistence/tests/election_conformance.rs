//! What every election must do, on etcd and on PostgreSQL.

use crate::writes::{SHARDS, cluster, count, first_write};
use leasehold_harness::{Etcd, Postgres};
use leasehold_model::election::{CandidacyId, Kept, Leading};
use leasehold_model::report::ManagerRole;
use leasehold_model::{Address, Ttl};
use leasehold_persistence::Elections;
use leasehold_persistence::cluster::{Error, Transaction};
use leasehold_persistence::election::{
    EtcdElections, EtcdRoster, PostgresElections, PostgresOptions, PostgresRoster, Roster,
};
use leasehold_persistence::etcd::{EtcdConnection, EtcdOptions};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// Where a test waits for its end.
pub const SHORT: Duration = Duration::from_secs(5);
/// A ttl that no test outlasts: whatever happens sooner did not wait for it.
pub const LONG: Duration = Duration::from_secs(600);
pub const PATIENCE: Duration = Duration::from_secs(60);

pub fn address(port: u16) -> Address {
    Address::new(format!("127.0.0.1:{port}")).unwrap()
}

/// A store that holds elections.
pub trait Backend {
    /// One process's way to the election.
    fn elections(&self, ttl: Duration) -> Arc<dyn Elections>;
    fn roster(&self) -> Arc<dyn Roster>;
}

fn etcd_options(etcd: &Etcd) -> EtcdOptions {
    EtcdOptions { endpoints: etcd.endpoints(), request_timeout: PATIENCE, ..EtcdOptions::default() }
}

impl Backend for Etcd {
    fn elections(&self, _: Duration) -> Arc<dyn Elections> {
        Arc::new(EtcdElections::new(EtcdConnection::lazy(etcd_options(self)).unwrap(), cluster()))
    }

    fn roster(&self) -> Arc<dyn Roster> {
        Arc::new(EtcdRoster::new(&etcd_options(self), cluster()).unwrap())
    }
}

pub fn postgres_options(url: &str, ttl: Duration) -> PostgresOptions {
    PostgresOptions::new(url.to_owned(), Ttl::from_duration(ttl).unwrap(), PATIENCE)
}

/// The URL of PostgreSQL.
impl Backend for String {
    fn elections(&self, ttl: Duration) -> Arc<dyn Elections> {
        Arc::new(PostgresElections::new(&postgres_options(self, ttl), &cluster(), Handle::current()).unwrap())
    }

    fn roster(&self) -> Arc<dyn Roster> {
        Arc::new(PostgresRoster::new(&postgres_options(self, LONG), &cluster()).unwrap())
    }
}

/// A process that has joined and enlisted.
pub struct Candidate {
    pub elections: Arc<dyn Elections>,
    pub id: CandidacyId,
    pub address: Address,
}

impl Candidate {
    pub async fn stand(backend: &impl Backend, port: u16, ttl: Duration) -> Self {
        let (elections, address) = (backend.elections(ttl), address(port));
        let (id, _) = elections.join(Ttl::from_duration(ttl).unwrap()).await.unwrap();
        assert_eq!(elections.enlist(id, &address).await.unwrap(), Kept::Held(()));
        Self { elections, id, address }
    }

    /// Observes until it leads. A failure is repeated, as the election's core does.
    pub async fn win(&self) -> Leading {
        let mut known = None;
        let won = async {
            loop {
                match self.elections.observe(known.as_ref()).await {
                    Ok(Some(leading)) if leading.candidacy == self.id => return leading,
                    Ok(other) => known = other,
                    Err(_) => sleep(Duration::from_millis(50)).await,
                }
            }
        };
        let leading = timeout(PATIENCE, won).await.unwrap();
        assert_eq!(leading.address, self.address);
        leading
    }

    pub async fn leader(&self) -> Option<Leading> {
        timeout(PATIENCE, self.elections.observe(None)).await.unwrap().unwrap()
    }
}

fn write() -> Transaction {
    let (write, _) = first_write();
    Transaction::new(write.tag, write.expected, write.next, write.changes)
}

async fn the_first_leads_and_the_next_one_when_it_leaves(backend: impl Backend) {
    let mut leader = Candidate::stand(&backend, 1, LONG).await;
    let mut leading = leader.win().await;
    for port in 2..=4 {
        let next = Candidate::stand(&backend, port, LONG).await;
        assert_eq!(leader.elections.enlist(leader.id, &leader.address).await.unwrap(), Kept::Held(()));
        assert!(matches!(leader.elections.keep_alive(leader.id).await.unwrap(), Kept::Held(_)));
        assert_eq!(next.leader().await.as_ref(), Some(&leading));
        let unchanged = timeout(Duration::from_millis(300), next.elections.observe(Some(&leading))).await;
        assert!(unchanged.is_err(), "{unchanged:?}");
        leader.elections.leave(leader.id).await.unwrap();
        leading = next.win().await;
        // What is gone has been left.
        leader.elections.leave(leader.id).await.unwrap();
        assert_eq!(leader.elections.keep_alive(leader.id).await.unwrap(), Kept::Gone);
        assert_eq!(leader.elections.enlist(leader.id, &leader.address).await.unwrap(), Kept::Gone);
        assert_eq!(leader.leader().await.as_ref(), Some(&leading));
        leader = next;
    }
}

async fn of_several_that_stand_at_once_one_is_confirmed(backend: impl Backend) {
    let all = futures::future::join_all((1..=5).map(|port| Candidate::stand(&backend, port, LONG))).await;
    let seen = futures::future::join_all(all.iter().map(Candidate::leader)).await;
    assert!(seen.iter().all(|leading| *leading == seen[0]), "{seen:?}");
    let leading = seen[0].clone().unwrap();
    for candidate in &all {
        let own = Leading { candidacy: candidate.id, address: candidate.address.clone(), ..leading };
        let confirmed = candidate.elections.store(&own).confirm_leadership().await;
        assert_eq!(confirmed.is_ok(), candidate.id == leading.candidacy, "{confirmed:?}");
    }
}

async fn a_leader_that_left_neither_confirms_nor_writes(backend: impl Backend) {
    let leader = Candidate::stand(&backend, 1, LONG).await;
    let store = leader.elections.store(&leader.win().await);
    store.load(&cluster(), count(SHARDS)).await.unwrap();
    store.confirm_leadership().await.unwrap();
    leader.elections.leave(leader.id).await.unwrap();
    assert!(matches!(store.confirm_leadership().await, Err(Error::NotOwner(_))));
    assert!(matches!(store.commit(&write()).await, Err(Error::NotOwner(_))));
}

async fn a_successor_loads_what_was_written_and_another_shard_count_is_refused(backend: impl Backend) {
    let (leader, next) = (Candidate::stand(&backend, 1, LONG).await, Candidate::stand(&backend, 2, LONG).await);
    let store = leader.elections.store(&leader.win().await);
    store.load(&cluster(), count(SHARDS)).await.unwrap();
    next.elections.check(&cluster(), count(8)).await.unwrap();
    store.commit(&write()).await.unwrap();
    next.elections.check(&cluster(), count(SHARDS)).await.unwrap();
    let refused = next.elections.check(&cluster(), count(8)).await;
    assert!(matches!(&refused, Err(Error::Incompatible(why)) if why.contains("shard_count 1024")), "{refused:?}");
    leader.elections.leave(leader.id).await.unwrap();
    let loaded = next.elections.store(&next.win().await).load(&cluster(), count(SHARDS)).await.unwrap();
    assert_eq!(loaded, first_write().1);
}

/// Case 27.
async fn a_leadership_that_nobody_keeps_alive_ends(backend: impl Backend) {
    let leader = Candidate::stand(&backend, 1, SHORT).await;
    let store = leader.elections.store(&leader.win().await);
    Candidate::stand(&backend, 2, LONG).await.win().await;
    assert_eq!(leader.elections.keep_alive(leader.id).await.unwrap(), Kept::Gone);
    assert!(matches!(store.confirm_leadership().await, Err(Error::NotOwner(_))));
}

async fn the_roster_lists_who_is_announced_until_it_stops(backend: impl Backend) {
    let leader = Candidate::stand(&backend, 1, LONG).await;
    leader.win().await;
    let standby = Candidate::stand(&backend, 2, LONG).await;
    let (roster, announcing) = (backend.roster(), backend.roster());
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stopped = Box::pin(async { drop(stopped.await) });
    let announced = tokio::spawn(async move { announcing.announce(&address(2), 80, stopped).await });
    let lists = async |expected: &[(u16, ManagerRole)], port: Option<u16>| {
        let expected: Vec<_> = expected.iter().map(|(port, role)| (address(*port), *role)).collect();
        let listed = async || {
            let managers = roster.managers().await.ok()?.into_iter().map(|it| (it.address, it.role));
            Some((managers.collect::<Vec<_>>(), roster.http_port(&address(2)).await.ok()?))
        };
        while listed().await != Some((expected.clone(), port)) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, lists(&[(1, ManagerRole::Leader), (2, ManagerRole::Standby)], Some(80))).await.unwrap();
    standby.elections.leave(standby.id).await.unwrap();
    drop(stop);
    announced.await.unwrap();
    timeout(PATIENCE, lists(&[(1, ManagerRole::Leader)], None)).await.unwrap();
}

macro_rules! on_every_store {
    ($($case:ident),* $(,)?) => {
        mod on_etcd {
            $(#[tokio::test]
            async fn $case() {
                super::$case(super::Etcd::start()).await;
            })*
        }

        mod on_postgres {
            $(#[tokio::test]
            async fn $case() {
                let server = super::Postgres::start();
                super::$case(server.url()).await;
            })*
        }
    };
}

on_every_store!(
    the_first_leads_and_the_next_one_when_it_leaves,
    of_several_that_stand_at_once_one_is_confirmed,
    a_leader_that_left_neither_confirms_nor_writes,
    a_successor_loads_what_was_written_and_another_shard_count_is_refused,
    a_leadership_that_nobody_keeps_alive_ends,
    the_roster_lists_who_is_announced_until_it_stops,
);
