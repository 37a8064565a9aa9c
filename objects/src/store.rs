//! The objects of one process.

use crate::cache::{Bounds, Cache};
use crate::metrics::CacheMetrics;
use crate::objects::Declared;
use crate::runs::{OnFailure, Queues, Turns};
use crate::{CallLayer, Client, Error, Kind, KindOptions, Methods, Objects, State, limits, lock};
use futures::{FutureExt, StreamExt};
use leasehold_objects_calls::Calls;
use leasehold_objects_storage::{AnyShards, Storage};
use std::any::TypeId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const EXPIRE_EVERY: Duration = Duration::from_secs(1);

/// The objects of this process. Its kinds share one cache and the connections, and they outlive it.
pub struct Store {
    pub(crate) shards: AnyShards,
    pub(crate) cache: Arc<Cache>,
    pub(crate) on_failure: Option<OnFailure>,
    pub(crate) is_serving: AtomicBool,
    client: Client,
    kinds: Mutex<BTreeMap<String, Arc<Declared>>>,
}

impl Store {
    pub(crate) fn start(storage: Arc<Storage>, shards: AnyShards, bounds: Bounds) -> Self {
        let (calls, metrics) = (Calls::start(&storage, &shards), CacheMetrics::new(&mut shards.metrics()));
        let client = Client::new(calls.client().clone(), Some(shards.clone()));
        let cache = Arc::new(Cache::new(storage, calls, metrics, bounds));
        let (own, loaded, mut restores) = (Arc::clone(&cache), shards.loaded(), cache.storage.restores());
        tokio::spawn(async move {
            let cache = &own;
            let forget = loaded.for_each_concurrent(None, |lease| async move {
                lease.over().await;
                cache.forget(&lease);
            });
            let expire = async {
                loop {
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
        cache.calls.set_runner(Some(Arc::new(Turns::new(&shards, &cache, None))));
        // The two keep each other alive.
        let calls = Arc::clone(&cache.calls);
        tokio::spawn(shards.left().map(move |()| calls.set_runner(None)));
        Self { shards, cache, on_failure: None, is_serving: false.into(), client, kinds: Mutex::default() }
    }

    /// Begins to run `methods` for callers and messages, which wait until then. Call it once, with all methods. Other
    /// processes reach them through [`layer`](Self::layer).
    ///
    /// # Errors
    /// A name is invalid, a method has two handlers, a kind has two types of state, or this is the second call.
    pub fn serve(&self, methods: Methods) -> Result<(), Error> {
        let (table, calls) = (methods.into_table(self)?, Arc::clone(&self.cache.calls));
        if self.is_serving.swap(true, Ordering::Relaxed) {
            return Err(Error::InvalidField("methods: they are served already; merge them into one list".to_owned()));
        }
        let queues = Queues::new(self.shards.clone(), Arc::clone(&calls), table, self.on_failure.clone());
        calls.set_runner(Some(Arc::new(Turns::new(&self.shards, &self.cache, Some(queues)))));
        // The process may have left already.
        tokio::spawn(self.shards.left().map(move |()| calls.set_runner(None)));
        Ok(())
    }

    /// Refuses a call whose idempotency key was used with other arguments, with [`Error::InvalidArgument`]. By default it gets
    /// the first outcome, and the log has a warning. Call it before [`serve`](Self::serve).
    pub fn strict_idempotency(&self, strict: bool) {
        self.cache.calls.set_strict_idempotency(strict);
    }

    /// The middleware through which other processes, and `shard-manager objects`, reach the objects of this one.
    pub fn layer(&self) -> CallLayer {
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
    /// Its name is invalid, or was declared with another type of state.
    pub fn kind<T: State>(&self, kind: Kind<T>) -> Result<Objects<T>, Error> {
        Ok(Objects::new(&self.shards, self.declared(kind)?))
    }

    pub(crate) fn declared<T: State>(&self, kind: Kind<T>) -> Result<Arc<Declared>, Error> {
        let (name, options) = (kind.name(), (kind.options)());
        limits::check_name("kind", name)?;
        self.shards.declare(name);
        let new = || Arc::new(Declared::new::<T>(&self.cache, name, options));
        let declared = Arc::clone(lock(&self.kinds).entry(name.to_owned()).or_insert_with(new));
        if declared.state != TypeId::of::<T>() {
            return Err(Error::InvalidField(format!("kind: {name} is declared already, with another type of state")));
        }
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
    /// The name is invalid, or was declared already.
    pub fn objects_with<T: State>(&self, kind: &str, options: KindOptions) -> Result<Objects<T>, Error> {
        limits::check_name("kind", kind)?;
        self.shards.declare(kind);
        let mut kinds = lock(&self.kinds);
        if kinds.contains_key(kind) {
            return Err(Error::InvalidField(format!("kind: {kind} is declared already; clone its Objects")));
        }
        let declared = Arc::new(Declared::new::<T>(&self.cache, kind, options));
        kinds.insert(kind.to_owned(), Arc::clone(&declared));
        Ok(Objects::new(&self.shards, declared))
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("kinds", &lock(&self.kinds).keys()).finish_non_exhaustive()
    }
}
