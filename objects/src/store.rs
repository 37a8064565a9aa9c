//! The entry point to the objects of one process: it declares kinds, serves their methods, and keeps the cache in
//! order.

use crate::cache::{Bounds, Cache};
use crate::methods::Table;
use crate::metrics::CacheMetrics;
use crate::objects::Declared;
use crate::runs::Turns;
use crate::tasks::Attempts;
use crate::{CallLayer, Client, Error, Kind, KindOptions, Methods, Objects, State, limits, lock};
use futures::StreamExt;
use leasehold_objects_calls::Calls;
use leasehold_objects_storage::{AnyShards, Storage};
use std::any::TypeId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::sleep;

const EXPIRE_EVERY: Duration = Duration::from_secs(1);

/// The kinds that are declared, by name.
pub(crate) type Kinds = Arc<Mutex<BTreeMap<String, Arc<Declared>>>>;

/// The objects of this process. All kinds share one cache and the database connections. The handles of the kinds keep
/// working after the `Store` is dropped.
pub struct Store {
    pub(crate) shards: AnyShards,
    pub(crate) cache: Arc<Cache>,
    pub(crate) is_serving: AtomicBool,
    pub(crate) kinds: Kinds,
    /// The running attempts of tasks, for the testkit. The runner owns them.
    pub(crate) attempts: Mutex<Weak<Attempts>>,
    client: Client,
}

impl Store {
    pub(crate) fn start(storage: Arc<Storage>, shards: AnyShards, bounds: Bounds) -> Self {
        let calls = Calls::start(&storage, &shards);
        let metrics = CacheMetrics::new(&mut shards.metrics());
        let client = Client::new(calls.client().clone(), Some(shards.clone()));
        let cache = Arc::new(Cache::new(storage, calls, metrics, bounds));

        let own = Arc::clone(&cache);
        let loaded = shards.loaded();
        let mut restores = cache.storage.restores();
        // This task drops objects from the cache: when their lease is over, when they are idle, and after a restore.
        // It also reports what operators see.
        tokio::spawn(async move {
            let cache = &own;
            let forget = loaded.for_each_concurrent(None, |lease| async move {
                lease.over().await;
                cache.forget(&lease);
            });
            let expire = async {
                loop {
                    cache.calls.note_figures(cache.figures.take());
                    sleep(EXPIRE_EVERY).await;
                    cache.expire();
                    cache.calls.note_long_turns(cache.long_turns());
                }
            };
            let drop_rows = async {
                while restores.changed().await.is_ok() {
                    cache.drop_rows();
                }
            };
            tokio::select! {
                () = drop_rows => {}
                () = forget => {}
                () = expire => {}
            }
        });

        let store = Self {
            shards,
            cache,
            is_serving: false.into(),
            client,
            kinds: Kinds::default(),
            attempts: Mutex::default(),
        };
        store.set_runner(Turns::new(&store, Table::new(), None));
        store
    }

    fn set_runner(&self, runner: Turns) {
        let calls = Arc::clone(&self.cache.calls);
        let left = self.shards.left();
        let registries = Arc::clone(&self.client.registries);
        calls.set_runner(Some(Arc::new(runner)));

        // `calls` and the runner refer to each other. That cycle is broken once the process has left the cluster.
        tokio::spawn(async move {
            left.await;
            registries.clear();
            calls.tasks().stopped().await;
            calls.set_runner(None);
        });
    }

    /// Begins to serve `methods`. Calls and messages wait until this has been called. Call it once, with all methods.
    /// Other processes reach them through [`layer`](Self::layer).
    ///
    /// # Errors
    /// A name, a table or a task's option is invalid, a method or a task has two handlers, a kind has two types of
    /// state, or this is the second call.
    pub fn serve(&self, methods: Methods) -> Result<(), Error> {
        let (table, attempts) = methods.into_served(self)?;
        if self.is_serving.swap(true, Ordering::Relaxed) {
            return Err(Error::InvalidField("methods: they are served already; merge them into one list".to_owned()));
        }

        let attempts = Arc::new(attempts);
        *lock(&self.attempts) = Arc::downgrade(&attempts);
        self.set_runner(Turns::new(self, table, Some(Arc::clone(&attempts))));
        attempts.definitions().try_for_each(|task| self.cache.calls.tasks().define(task))
    }

    /// Changes nothing: a call that reuses an idempotency key with other arguments always fails with
    /// [`Error::InvalidArgument`].
    ///
    /// # Panics
    /// If `strict` is false.
    pub fn strict_idempotency(&self, strict: bool) {
        assert!(strict, "strict_idempotency(false) is not accepted; remove it, and give each request its own key");
    }

    fn new_kind<T: State>(&self, name: &str, options: KindOptions) -> Result<Arc<Declared>, Error> {
        if !options.tables.is_empty() {
            self.cache.calls.declare_tables(&name.into(), options.tables.declarations::<T>(name)?)?;
        }
        Ok(Arc::new(Declared::new::<T>(&self.cache, name, options)))
    }

    /// The middleware through which other processes, and `shard-manager objects`, reach the objects of this one.
    pub fn layer(&self) -> CallLayer {
        self.shards.declare_call_layer();
        CallLayer(Arc::clone(&self.cache.calls))
    }

    /// Calls and reads any object of the cluster.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// The objects of `kind` whose shards this process holds. The first use declares the kind, with its options.
    ///
    /// # Errors
    /// Its name or one of its tables is invalid. Or it was declared with another type of state, or without one of its
    /// tables.
    pub fn kind<T: State>(&self, kind: Kind<T>) -> Result<Objects<T>, Error> {
        Ok(Objects::new(&self.shards, self.declared(kind)?))
    }

    pub(crate) fn declared<T: State>(&self, kind: Kind<T>) -> Result<Arc<Declared>, Error> {
        let name = kind.name();
        let options = (kind.options)();
        limits::check_name("kind", name)?;
        self.shards.declare(name);

        let mut kinds = lock(&self.kinds);
        let Some(declared) = kinds.get(name).cloned() else {
            let declared = self.new_kind::<T>(name, options)?;
            kinds.insert(name.to_owned(), Arc::clone(&declared));
            return Ok(declared);
        };

        if declared.state != TypeId::of::<T>() {
            return Err(Error::InvalidField(format!("kind: {name} is declared already, with another type of state")));
        }
        declared.codec.options.tables.check_covers(name, &options.tables)?;
        Ok(declared)
    }

    /// Declares a kind of object, such as `cart`: 1 to 128 letters, digits, `.`, `_` or `-`.
    ///
    /// # Errors
    /// The name is invalid, or was declared already.
    pub fn objects<T: State>(&self, kind: &str) -> Result<Objects<T>, Error> {
        self.objects_with(kind, KindOptions::default())
    }

    /// Like [`objects`](Self::objects), with options.
    ///
    /// # Errors
    /// The name or a table is invalid, or the name was declared already.
    pub fn objects_with<T: State>(&self, kind: &str, options: KindOptions) -> Result<Objects<T>, Error> {
        limits::check_name("kind", kind)?;
        self.shards.declare(kind);

        let mut kinds = lock(&self.kinds);
        if kinds.contains_key(kind) {
            return Err(Error::InvalidField(format!("kind: {kind} is declared already; clone its Objects")));
        }
        let declared = self.new_kind::<T>(kind, options)?;
        kinds.insert(kind.to_owned(), Arc::clone(&declared));
        Ok(Objects::new(&self.shards, declared))
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("kinds", &lock(&self.kinds).keys()).finish_non_exhaustive()
    }
}
