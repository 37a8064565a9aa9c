//! Finds or starts the instance of a key, and makes a key whose instances fail back off.

use super::Live;
use super::attending::Arrival;
use super::end::End;
use super::lifecycle::{self, Arrivals};
use crate::declared::Shared;
use crate::objects::Declared;
use crate::{Client, Error, Object, Store, limits, lock};
use hashlink::LinkedHashMap;
use leasehold_objects_storage::AnyShards;
use prometheus_client::metrics::gauge::Gauge;
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// A key's failures are forgotten this long after the last of them.
const REMEMBER_FAILURES: Duration = Duration::from_secs(30);

/// The [`Registry`] of each live model that a process serves.
#[derive(Default)]
pub(crate) struct Registries(Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>);

impl Registries {
    pub fn serve<L: Live>(store: &Store, shared: &Shared) -> Result<(), Error> {
        let kind = store.declared(L::Object::KIND)?;
        let (instances, connections) = store.cache.metrics.live(L::Object::KIND.name());
        let client = store.client();
        let registry = Registry::<L> {
            shards: store.shards.clone(),
            kind,
            client: client.clone(),
            shared: Arc::new(shared.clone()),
            instances,
            connections,
            by_key: Mutex::default(),
            failures: Mutex::default(),
            unrouted_warning: Once::new(),
        };
        lock(&client.registries.0).insert(TypeId::of::<L>(), Arc::new(registry));
        Ok(())
    }

    pub(super) fn get<L: Live>(&self) -> Option<Arc<Registry<L>>> {
        Arc::clone(lock(&self.0).get(&TypeId::of::<L>())?).downcast().ok()
    }

    /// Each registry has a client, which has the registries. This breaks that cycle.
    pub fn clear(&self) {
        lock(&self.0).clear();
    }
}

struct Failures {
    count: u32,
    last: Instant,
}

/// The instances of one model.
pub(super) struct Registry<L: Live> {
    pub shards: AnyShards,
    pub kind: Arc<Declared>,
    pub client: Client,
    pub shared: Arc<Shared>,
    pub instances: Gauge,
    pub connections: Gauge,
    /// The channels need no bound, because each arrival stands for a request that the server has taken already.
    by_key: Mutex<HashMap<Arc<str>, mpsc::UnboundedSender<Arrival<L>>>>,
    /// The key whose last failure is the oldest comes first.
    failures: Mutex<LinkedHashMap<Arc<str>, Failures>>,
    unrouted_warning: Once,
}

impl<L: Live> Registry<L> {
    /// Refuses a request that a gateway has sent to any process, because it found no key in it. Such a request would work
    /// only by chance.
    pub fn check_routed(&self) -> Result<(), End> {
        if !self.shards.is_unrouted() {
            return Ok(());
        }

        self.unrouted_warning.call_once(|| {
            let kind = L::Object::KIND.name();
            tracing::error!(
                kind,
                "a request for a live object has no key; give `up` or `dev` a --key that fits its path"
            );
        });
        Err(End::unrouted())
    }

    /// Passes `arrival` to the instance of `key`, which is started if need be.
    pub fn admit(self: &Arc<Self>, key: &str, mut arrival: Arrival<L>) {
        // An arrival must not wait for an instance whose shard is leaving: it may come from that instance's own handler.
        if let Err(not_mine) = self.shards.check(self.shards.shard_of(key)) {
            return arrival.refuse(&End::of(not_mine.into()));
        }
        if let Err(error) = limits::check_text("key", key, limits::MAX_KEY_BYTES) {
            return arrival.refuse(&End::invalid_key(error));
        }

        let mut by_key = lock(&self.by_key);
        if let Some(instance) = by_key.get(key) {
            // The channel is closed only if the instance's task has panicked.
            let Err(returned) = instance.send(arrival) else { return };
            arrival = returned.0;
        }

        let found = self.kind.find(&self.shards, key, None).and_then(|object| {
            let entry = self.shards.enter_leaving(object.lease.shard())?;
            Ok((object, entry))
        });
        match found {
            Ok((object, entry)) => {
                let (instance, arrivals) = mpsc::unbounded_channel();
                instance.send(arrival).ok();
                by_key.insert(Arc::clone(&object.id.key), instance);
                tokio::spawn(lifecycle::serve(Arc::clone(self), object, entry, arrivals));
            }
            Err(error) => {
                drop(by_key);
                arrival.refuse(&End::of(error));
            }
        }
    }

    /// Forgets the instance of `key`, which has ended. Returns the arrivals that it has not taken.
    pub fn remove(&self, key: &str, end: &End, mut arrivals: Arrivals<L>) -> Vec<Arrival<L>> {
        if end.is_failure {
            self.note_failure(key);
        }
        lock(&self.by_key).remove(key);
        std::iter::from_fn(|| arrivals.try_recv().ok()).collect()
    }

    /// How long the next instance of `key` must wait before it loads.
    pub fn pause_of(&self, key: &str) -> Duration {
        let failures = self.recent_failures();
        let Some(Failures { count, last }) = failures.get(key) else { return Duration::ZERO };
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(count - 1)).min(LONGEST_PAUSE);
        pause.saturating_sub(last.elapsed())
    }

    fn note_failure(&self, key: &str) {
        let mut failures = self.recent_failures();
        let earlier = failures.remove(key).map_or(0, |it| it.count);
        failures.insert(key.into(), Failures { count: earlier.saturating_add(1), last: Instant::now() });
    }

    fn recent_failures(&self) -> std::sync::MutexGuard<'_, LinkedHashMap<Arc<str>, Failures>> {
        let mut failures = lock(&self.failures);
        while failures.front().is_some_and(|(_, it)| it.last.elapsed() >= REMEMBER_FAILURES) {
            failures.pop_front();
        }
        failures
    }
}
