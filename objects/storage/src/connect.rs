//! Connects to the database. A process does so before it joins the cluster, so that it takes no shard which it cannot
//! serve.

use crate::{AnyShards, Error, Storage, limits};
use futures::FutureExt;
use futures::future::select;
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::{self, Error as StoreError, ObjectStore};
use leasehold_persistence::silence;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// Where the objects are stored.
#[derive(Clone)]
pub struct Settings {
    store: String,
    /// The namespace of the objects. `None` stands for the cluster's name.
    pub namespace: Option<String>,
    /// How long to keep trying while the database is unavailable. It is capped at one hour.
    pub connect_timeout: Duration,
    /// How long a load or a commit may take.
    pub store_timeout: Duration,
    /// Whether the secret of calls and its tables are created at the start, and not at the first call. The command
    /// `objects show` needs the secret.
    pub makes_secret: bool,
    /// Whether the work of a key that keeps stopping processes is [held](crate::strikes).
    pub holds_keys: bool,
}

impl Settings {
    /// The database's URL, which may have a password.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.store
    }

    /// The defaults, for the database at `postgres://USER@HOST/DATABASE` or `sqlite:FILE`.
    #[must_use]
    pub const fn new(store: String) -> Self {
        Self {
            store,
            namespace: None,
            connect_timeout: Duration::from_secs(60),
            store_timeout: objects::DEFAULT_STORE_TIMEOUT,
            makes_secret: false,
            holds_keys: true,
        }
    }

    /// Connects, and creates the tables if there are none.
    ///
    /// # Errors
    /// [`Error::InvalidField`] if a setting or the login is wrong. Any other failure is [`Error::StoreUnavailable`].
    pub async fn connect(self) -> Result<Database, Error> {
        if let Some(name) = &self.namespace {
            limits::check_name("namespace", name)?;
        }
        if !(Duration::from_millis(100)..=LONGEST_TIMEOUT).contains(&self.store_timeout) {
            return Err(Error::InvalidField(format!(
                "store_timeout: {:?}; expected 100 ms to 1 h",
                self.store_timeout
            )));
        }

        let store = self.retry(|| objects::open_with_timeout(&self.store, self.store_timeout)).await?;
        Ok(Database { store, settings: self, is_shared: true })
    }

    /// Repeats `call` while the database is unavailable, for up to `connect_timeout`.
    async fn retry<T, F>(&self, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let within = self.connect_timeout.min(LONGEST_TIMEOUT);
        let deadline = Instant::now() + within;
        let mut why = "no answer".to_owned();
        for failures in 0.. {
            if Instant::now() >= deadline {
                break;
            }
            // An attempt that keeps getting answers may outlast the deadline.
            match silence::timeout(deadline - Instant::now(), call()).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(StoreError::Invalid(why))) => return Err(Error::InvalidField(format!("store: {why}"))),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => break,
            }
            tracing::warn!(why, "the store of objects is unavailable; trying again");
            sleep_until(deadline.min(Instant::now() + doubled(FIRST_PAUSE, failures, LONGEST_PAUSE))).await;
        }
        Err(Error::StoreUnavailable(format!("store: not reached within {within:?}: {why}")))
    }
}

/// A database that was reached.
pub struct Database {
    store: Arc<dyn ObjectStore>,
    settings: Settings,
    /// Whether others may change it, by a restore or as another release. That is not so in a testkit.
    is_shared: bool,
}

impl Database {
    /// A database for a test. It is not checked for restores or holds, because those checks would use up the faults
    /// that a test plans.
    #[must_use]
    pub fn for_test(store: Arc<dyn ObjectStore>) -> Self {
        let settings = Settings { holds_keys: false, ..Settings::new(String::new()) };
        Self { store, settings, is_shared: false }
    }

    /// The store itself, for work that needs no shard.
    #[must_use]
    pub const fn store(&self) -> &Arc<dyn ObjectStore> {
        &self.store
    }

    /// The settings with which it was reached.
    #[must_use]
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Begins to store the objects of `shards`, until the process leaves the cluster.
    ///
    /// # Errors
    /// The namespace has data of another shard count, or the database has gone away.
    pub async fn start(self, shards: &AnyShards) -> Result<Arc<Storage>, Error> {
        let Self { store, settings, is_shared } = self;
        let count = shards.shard_count();
        let namespace = settings.namespace.as_deref().unwrap_or(shards.cluster());
        store.follow(shards.timeline());

        let recorded = settings.retry(|| store.register(namespace, count)).await?;
        if recorded != count {
            return Err(Error::InvalidField(format!(
                "namespace: {namespace:?} has objects of a cluster with a shard_count of {recorded}, and this cluster has \
                 {count}; join that cluster, or choose another namespace"
            )));
        }

        let storage = Storage::start(store, namespace.into(), &settings, shards).await;
        if is_shared {
            tokio::spawn(select(Arc::clone(&storage).look_for_restores().boxed(), shards.left()));
            tokio::spawn(select(Arc::clone(&storage).report_undeclared_kinds(shards.clone()).boxed(), shards.left()));
        }
        Ok(storage)
    }
}

/// Leaves out the URL, which may hold a password.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}
