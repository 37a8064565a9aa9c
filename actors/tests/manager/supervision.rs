//! What callers hear of a leadership that fails or stops under them.

use crate::world::{Scripted, World, local, refused, settings};
use async_trait::async_trait;
use leasehold_actors::clock::VirtualClock;
use leasehold_actors::manager::{ExecutorLinks, ManagerContext, ManagerMetrics, start};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::history::Entry;
use leasehold_model::state::ClusterState;
use leasehold_model::status::Detail;
use leasehold_model::{Address, ClusterName, Revision, ShardCount};
use leasehold_persistence::StateStore;
use leasehold_persistence::cluster::{Error, MemoryClusterStore, Transaction};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::manager::Manager;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A store whose driver panics when told to. It has only the methods that a custom store must have.
#[derive(Default)]
pub struct Panicking {
    inner: MemoryClusterStore,
    panics: Arc<AtomicBool>,
}

#[async_trait]
impl StateStore for Panicking {
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        self.inner.load(cluster, shard_count).await
    }
    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        assert!(!self.panics.load(Ordering::Relaxed), "a broken driver");
        self.inner.commit(write).await
    }
    fn keeps_records(&self) -> bool {
        false
    }
    async fn history(&self, _: Revision) -> Result<Vec<Entry>, Error> {
        Ok(Vec::new())
    }
    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        self.inner.outcome(tag).await
    }
    async fn confirm_leadership(&self) -> Result<(), Error> {
        self.inner.confirm_leadership().await
    }
    async fn compact(&self, upto: Revision) -> Result<(), Error> {
        self.inner.compact(upto).await
    }
}

struct Nowhere(Arc<dyn ExecutorApi>);

impl ExecutorLinks for Nowhere {
    fn link(&self, _: &Address) -> Arc<dyn ExecutorApi> {
        Arc::clone(&self.0)
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_stores_driver_answers_the_write_unknown_and_the_next_leadership_serves() {
    local(async {
        let panics = Arc::new(AtomicBool::new(false));
        let store = Arc::new(Panicking { inner: MemoryClusterStore::new(), panics: Arc::clone(&panics) });
        let (a, b) = (Scripted::new(1), Scripted::new(2));
        let with = ManagerContext {
            proven: None,
            timelines: None,
            witnesses: None,
            links: Arc::new(Nowhere(Arc::clone(&a) as _)),
            clock: Arc::new(VirtualClock::start()),
            metrics: ManagerMetrics::register(&mut Registry::default()),
        };
        let running = start(settings(8), store, with).await.unwrap();
        a.register(&running.handle).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        panics.store(true, Ordering::Relaxed);
        let registered = b.register(&running.handle).await;
        assert!(matches!(registered, Err(CallError::Unknown(_))), "{registered:?}");

        panics.store(false, Ordering::Relaxed);
        sleep(Duration::from_secs(1)).await;
        a.renew(&running.handle).await.unwrap();
        assert_eq!(*running.ended.borrow(), None);
        assert!(running.handle.status(Detail::Brief).await.is_ok());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn renewals_that_a_stopped_leader_never_took_are_refused_and_not_left_waiting() {
    local(async {
        let w = World::new(8).await;
        let (a, b) = (Scripted::new(1), Scripted::new(2));
        w.join(&[&a, &b]).await;
        w.manager.stop().await;
        for _ in 0..2 {
            let both = async { tokio::join!(a.renew(&w.manager), b.renew(&w.manager)) };
            let answers = timeout(Duration::from_secs(1), both).await.expect("nobody is left waiting");
            assert_eq!(<[_; 2]>::from(answers).map(refused), [const { Refusal::NotLeader { leader: None } }; 2]);
        }
    })
    .await;
}
