//! Opens the store that a URL names.

use super::layers::ChunkStore;
use super::{Error, MemoryOplogStore, Warning};
use crate::url::StoreUrl;
use leasehold_model::{ClusterName, StoreMark};
use std::sync::Arc;
use std::time::Duration;

/// The mark of every store in memory. All executors of a cluster must have the same mark. So executors with oplogs in
/// memory can join the same cluster, but cannot be mixed with executors that have a durable store.
const MEMORY_MARK: StoreMark = StoreMark::from_u128(1);

/// A store, and what an operator should know of it.
pub struct Opened {
    /// The store. Wrap it in [`super::layers::Layered`] to use its archive layer.
    pub store: Arc<dyn ChunkStore>,
    /// Settings of the server that weaken what it promises.
    pub warnings: Vec<Warning>,
    /// The store's mark: a random id that tells it from other stores. It is written when the store is first opened.
    pub mark: StoreMark,
}

impl Opened {
    fn without_warnings(store: impl ChunkStore, mark: StoreMark) -> Self {
        Self { store: Arc::new(store), warnings: Vec::new(), mark }
    }
}

/// Refuses a malformed `url`, without connecting to it.
///
/// # Errors
/// [`Error::Invalid`], as [`open`] would.
pub fn check(url: &StoreUrl) -> Result<(), Error> {
    match url {
        #[cfg(feature = "postgres")]
        StoreUrl::Postgres(url) => Ok(crate::postgres::address::Address::parse(url).map(drop)?),
        #[cfg(not(feature = "postgres"))]
        StoreUrl::Postgres(_) => Ok(()),
        #[cfg(feature = "redis")]
        StoreUrl::Redis { url, ca_file } => super::redis::client(url, ca_file.as_deref()).map(drop),
        #[cfg(not(feature = "redis"))]
        StoreUrl::Redis { .. } => Ok(()),
        StoreUrl::Memory | StoreUrl::Sqlite(_) | StoreUrl::Etcd(_) => Ok(()),
    }
}

/// Opens the oplogs of `cluster` at `url`.
///
/// `step_around_after` applies only to SQLite, whose `Settings` explain it. A store in SQLite belongs to one cluster.
///
/// # Errors
/// [`Error::Invalid`] when the backend was not built in (names the cargo feature), or keeps no oplogs; otherwise as the
/// backend's own opening.
pub async fn open(url: &StoreUrl, cluster: &ClusterName, step_around_after: Duration) -> Result<Opened, Error> {
    let fresh = StoreMark(uuid::Uuid::new_v4());

    // The two `let _` avoid warnings in builds that lack a backend, or have all of them.
    let _ = (cluster, step_around_after, fresh);
    let absent = |name: &str, feature: &str| {
        Error::Invalid(format!("{url}: this build has no {name} store; build it with the cargo feature `{feature}`"))
    };
    let _ = &absent;

    match url {
        StoreUrl::Memory => Ok(Opened::without_warnings(MemoryOplogStore::new(), MEMORY_MARK)),
        #[cfg(feature = "sqlite")]
        StoreUrl::Sqlite(folder) => {
            let settings = super::sqlite::Settings { step_around_after, ..Default::default() };
            let store = super::SqliteOplogStore::open(folder, settings).await?;
            // The folder may be registered to another cluster name, and yet hold no oplog. Assume that it was opened
            // under that name by mistake, and let this cluster take it.
            if super::sqlite::owner::check(folder, cluster).is_err() && store.is_empty().await? {
                super::sqlite::owner::forget(folder)?;
            }
            super::sqlite::owner::note(folder, cluster)?;
            let mark = store.mark(fresh).await?;
            Ok(Opened::without_warnings(store, mark))
        }
        #[cfg(not(feature = "sqlite"))]
        StoreUrl::Sqlite(_) => Err(absent("SQLite", "sqlite")),
        #[cfg(feature = "postgres")]
        StoreUrl::Postgres(url) => {
            let store = super::PostgresOplogStore::open(url, cluster, Default::default()).await?;
            Ok(Opened { mark: store.mark(fresh).await?, warnings: store.warnings().to_vec(), store: Arc::new(store) })
        }
        #[cfg(not(feature = "postgres"))]
        StoreUrl::Postgres(_) => Err(absent("PostgreSQL", "postgres")),
        #[cfg(feature = "redis")]
        StoreUrl::Redis { url, ca_file } => {
            let settings = super::redis::Settings { ca_file: ca_file.clone(), ..Default::default() };
            let store = super::RedisOplogStore::open(url, cluster, settings).await?;
            Ok(Opened { mark: store.mark(fresh).await?, warnings: store.warnings().to_vec(), store: Arc::new(store) })
        }
        #[cfg(not(feature = "redis"))]
        StoreUrl::Redis { .. } => Err(absent("Redis", "redis")),
        StoreUrl::Etcd(_) => {
            Err(Error::Invalid(format!("{url}: etcd keeps no oplogs; use sqlite:, postgres: or redis:")))
        }
    }
}
