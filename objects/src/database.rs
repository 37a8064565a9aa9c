//! Reaching the database. That comes before joining, so that a process without it takes no shard.

use crate::cache::Bounds;
use crate::storage::Storage;
use crate::{Error, Store, limits};
use futures::FutureExt;
use futures::future::{BoxFuture, select};
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::{self, Error as StoreError, ObjectStore};
use leasehold_shards::extension::AnyShards;
use leasehold_shards::{Handler, Shards};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// Begins to open the database at `postgres://USER@HOST/DATABASE` or `sqlite:FILE`. Await the result.
pub fn connect(store: impl Into<String>) -> Options {
    Options {
        store: store.into(),
        namespace: None,
        connect_timeout: Duration::from_secs(60),
        store_timeout: objects::DEFAULT_STORE_TIMEOUT,
        cache: Bounds { objects: 100_000, bytes: 256 << 20, idle: Duration::from_secs(300) },
        looks_for_restores: true,
    }
}

/// The options of [`connect`]. Awaiting them connects, and creates the tables if there are none.
///
/// That fails with [`Error::InvalidField`] for a wrong option or login, and else with [`Error::StoreUnavailable`].
#[derive(Clone)]
#[must_use = "nothing happens until it is awaited"]
pub struct Options {
    store: String,
    namespace: Option<String>,
    connect_timeout: Duration,
    store_timeout: Duration,
    cache: Bounds,
    /// Not in the testkit, where its reads and writes would take the faults that a test has planned.
    pub(crate) looks_for_restores: bool,
}

impl Options {
    /// Separates clusters that share a database: 1 to 128 letters, digits, `.`, `_` or `-`. Default: the cluster's name.
    pub fn namespace(self, namespace: impl Into<String>) -> Self {
        Self { namespace: Some(namespace.into()), ..self }
    }

    /// How long to try while the database is away, up to 1 h. Default: 60 s.
    pub fn connect_timeout(self, within: Duration) -> Self {
        Self { connect_timeout: within.min(LONGEST_TIMEOUT), ..self }
    }

    /// How long a load or a commit may take, 100 ms to 1 h. Default: 10 s.
    pub fn store_timeout(self, store_timeout: Duration) -> Self {
        Self { store_timeout, ..self }
    }

    /// The most objects in memory. Those in use always stay. Default: 100,000.
    pub fn cache_objects(self, objects: usize) -> Self {
        Self { cache: Bounds { objects, ..self.cache }, ..self }
    }

    /// The most bytes of encoded state in memory. Objects in use always stay. Default: 256 MiB.
    pub fn cache_bytes(self, bytes: usize) -> Self {
        Self { cache: Bounds { bytes, ..self.cache }, ..self }
    }

    /// An object that is not used for this long leaves memory. Default: 5 minutes.
    pub fn cache_idle(self, idle: Duration) -> Self {
        Self { cache: Bounds { idle, ..self.cache }, ..self }
    }

    async fn open(self) -> Result<Database, Error> {
        self.namespace.as_deref().map_or(Ok(()), |name| limits::check_name("namespace", name))?;
        if !(Duration::from_millis(100)..=LONGEST_TIMEOUT).contains(&self.store_timeout) {
            return Err(Error::InvalidField(format!(
                "store_timeout: {:?}; expected 100 ms to 1 h",
                self.store_timeout
            )));
        }
        Ok(Database {
            store: self.retry(|| objects::open_with_timeout(&self.store, self.store_timeout)).await?,
            options: self,
        })
    }

    async fn retry<T, F>(&self, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let (deadline, mut why) = (Instant::now() + self.connect_timeout, "no answer".to_owned());
        for failures in (0..).take_while(|_| Instant::now() < deadline) {
            match timeout_at(deadline, call()).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(StoreError::Invalid(why))) => return Err(Error::InvalidField(format!("store: {why}"))),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => break,
            }
            tracing::warn!(why, "the store of objects is unavailable; trying again");
            sleep_until(deadline.min(Instant::now() + doubled(FIRST_PAUSE, failures, LONGEST_PAUSE))).await;
        }
        Err(Error::StoreUnavailable(format!("store: not reached within {:?}: {why}", self.connect_timeout)))
    }
}

impl IntoFuture for Options {
    type Output = Result<Database, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.open())
    }
}

/// A database that was reached.
pub struct Database {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) options: Options,
}

impl Database {
    /// Begins to keep the objects of `shards`, until the process leaves the cluster. Call it once for a membership, and keep
    /// `shards`: objects do not keep the process in the cluster.
    ///
    /// # Errors
    /// The namespace has data of another shard count, or the database has gone away.
    pub async fn start<H: Handler>(self, shards: &Shards<H>) -> Result<Store, Error> {
        let (shards, bounds) = (AnyShards::new(shards), self.options.cache);
        Ok(Store::start(self.start_storage(shards.clone()).await?, shards, bounds))
    }

    /// The part of [`start`](Self::start) that the holder needs. Its application has the cache and the turns.
    #[doc(hidden)]
    pub async fn start_storage(self, shards: AnyShards) -> Result<Arc<Storage>, Error> {
        let (Self { store, options }, count) = (self, shards.shard_count());
        let namespace = options.namespace.as_deref().unwrap_or(shards.cluster());
        let recorded = options.retry(|| store.register(namespace, count)).await?;
        if recorded != count {
            return Err(Error::InvalidField(format!(
                "namespace: {namespace:?} has objects of a cluster with a shard_count of {recorded}, and this cluster has \
                 {count}; join that cluster, or choose another namespace"
            )));
        }
        let storage = Storage::start(store, namespace.into(), options.store_timeout, &shards);
        if options.looks_for_restores {
            tokio::spawn(select(Arc::clone(&storage).look_for_restores().boxed(), shards.left().boxed()));
        }
        Ok(storage)
    }
}

/// The URL may hold a password.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Database").field(&self.options).finish()
    }
}
