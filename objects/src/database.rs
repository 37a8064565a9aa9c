//! Connects to the database. A process does so before it joins the cluster, so that it takes no shard which it cannot
//! serve.

use crate::cache::Bounds;
use crate::hangs::watcher;
use crate::{Error, Store};
use futures::future::BoxFuture;
use leasehold_actors::extension::{ShardsExt, options_from_env};
use leasehold_objects_storage::{self as storage, Settings};
use leasehold_shards::{Handler, Shards};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Begins to open the database at `postgres://USER@HOST/DATABASE` or `sqlite:FILE`. Await the result.
pub fn connect(store: impl Into<String>) -> Options {
    Options { settings: Settings::new(store.into()), cache: Bounds::default(), refusal: None }
}

/// Like [`connect`], with the database of the `shard-manager up` or `dev` that has started this process.
///
/// In a process that was started otherwise, awaiting it fails.
pub fn connect_from_env() -> Options {
    match options_from_env() {
        Ok(options) => {
            let mut options = connect(options.store);
            options.settings.makes_secret = true;
            options
        }
        Err(why) => Options { refusal: Some(why), ..connect("") },
    }
}

/// The options of [`connect`]. Awaiting them connects, and creates the tables if there are none.
///
/// Connecting fails with [`Error::InvalidField`] if an option or the login is wrong. Any other failure is
/// [`Error::StoreUnavailable`].
#[derive(Clone)]
#[must_use = "nothing happens until it is awaited"]
pub struct Options {
    pub(crate) settings: Settings,
    cache: Bounds,
    /// Why the environment names no database.
    refusal: Option<String>,
}

impl Options {
    /// Separates clusters that share a database: 1 to 128 letters, digits, `.`, `_` or `-`. Default: the cluster's name.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.settings.namespace = Some(namespace.into());
        self
    }

    /// How long to keep trying while the database is unavailable, up to 1 h. Default: 60 s.
    pub fn connect_timeout(mut self, within: Duration) -> Self {
        self.settings.connect_timeout = within;
        self
    }

    /// How long a load or a commit may take, 100 ms to 1 h. Default: 10 s.
    pub fn store_timeout(mut self, store_timeout: Duration) -> Self {
        self.settings.store_timeout = store_timeout;
        self
    }

    /// Whether the work of a key is held after it has hung two processes. Held work fails with [`Error::Overloaded`].
    /// Default: `true`. Under `dev`, nothing is held.
    pub const fn hold_keys(mut self, hold_keys: bool) -> Self {
        self.settings.holds_keys = hold_keys;
        self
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
}

impl IntoFuture for Options {
    type Output = Result<Database, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        let executor = options_from_env().ok().and_then(|options| options.executor);
        if executor.is_some_and(|it| it.debugging) {
            self.settings.holds_keys = false;
        }

        Box::pin(async move {
            if let Some(why) = self.refusal {
                return Err(Error::InvalidField(why));
            }
            Ok(Database { reached: self.settings.connect().await?, cache: self.cache })
        })
    }
}

/// A database that was reached.
pub struct Database {
    pub(crate) reached: storage::Database,
    pub(crate) cache: Bounds,
}

impl Database {
    /// Starts the store for the objects of `shards`. It runs until the process leaves the cluster. Call it only once
    /// for each `shards`. Do not drop `shards`, because the store alone does not keep the process in the cluster.
    ///
    /// While the database is not the one that the cluster remembers, this process is unfit and serves no object.
    ///
    /// # Errors
    /// The namespace has data of another shard count, or the database has gone away.
    pub async fn start<H: Handler>(self, shards: &Shards<H>) -> Result<Store, Error> {
        let own = shards.membership();
        let settings = self.reached.settings().clone();
        let storage = self.reached.start(&own).await?;
        let store = Store::start(storage, own.clone(), self.cache);

        let polls = Arc::clone(&store.cache.polls);
        own.gate_heartbeats(Box::new(move || polls.allow_heartbeat()));
        let is_testkit = own.reach().is_none();
        if !is_testkit {
            watcher::start(Arc::clone(&store.cache.polls), own, settings);
        }
        Ok(store)
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Database").field(self.reached.settings()).finish()
    }
}
