//! Finds or starts the instance of a key.

use super::back_off::BackOff;
use super::closing::{Cause, End};
use super::lifecycle::{self, Arrival, Arrivals};
use super::record::Record;
use super::reporter::Reporter;
use super::{Live, LiveOptions};
use crate::declared::Shared;
use crate::objects::Declared;
use crate::{Client, Error, Object, Store, limits, lock};
use futures::FutureExt;
use leasehold_objects_storage::AnyShards;
use leasehold_shards::Lease;
use prometheus_client::metrics::gauge::Gauge;
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// The [`Registry`] of each live model that a process serves.
#[derive(Default)]
pub(crate) struct Registries(Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>);

impl Registries {
    pub fn serve<L: Live>(store: &Store, shared: &Shared) -> Result<(), Error> {
        let kind = store.declared(L::Object::KIND)?;
        if L::document_functions().is_some() {
            store.cache.storage.declare_documents(&L::Object::KIND.name().into());
        }

        let (instances, connections) = store.cache.metrics.live(L::Object::KIND.name());
        let record = Record::new(&store.cache.figures, L::Object::KIND.name());
        let client = store.client();
        let registry = Registry::<L> {
            shards: store.shards.clone(),
            kind,
            options: L::options(),
            reporter: Arc::new(Reporter::new(L::Object::KIND.name(), record)),
            client: client.clone(),
            shared: Arc::new(shared.clone()),
            instances,
            connections,
            back_off: BackOff::default(),
            by_key: Mutex::default(),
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

/// The instances of one model.
pub(super) struct Registry<L: Live> {
    pub shards: AnyShards,
    pub kind: Arc<Declared>,
    pub options: LiveOptions,
    pub reporter: Arc<Reporter>,
    pub client: Client,
    pub shared: Arc<Shared>,
    pub instances: Gauge,
    pub connections: Gauge,
    pub back_off: BackOff,
    /// The channels need no bound, because each arrival stands for a request that the server has taken already.
    by_key: Mutex<HashMap<Arc<str>, mpsc::UnboundedSender<Arrival<L>>>>,
}

impl<L: Live> Registry<L> {
    /// Refuses a request that a gateway has sent to any process, because it found no key in it. Such a request would work
    /// only by chance.
    pub fn check_routed(&self) -> Result<(), End> {
        if !self.shards.is_unrouted() {
            return Ok(());
        }

        self.reporter.not_routed();
        Err(End::not_routed())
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
                let is_for_connection = arrival.is_connection();
                instance.send(arrival).ok();
                by_key.insert(Arc::clone(&object.id.key), instance);
                tokio::spawn(lifecycle::serve(Arc::clone(self), object, entry, arrivals, is_for_connection));
            }
            Err(error) => {
                drop(by_key);
                arrival.refuse(&End::of(error));
            }
        }
    }

    /// Reports that the instance of `key` has ended. After a failure, the next one backs off.
    pub fn note_end(&self, key: &str, end: &End, lease: &Lease) {
        self.reporter.instance_ended(key, end);

        // The user's code may fail with another shard's move. The clients then return to this process at once.
        let has_shard_stayed = end.cause == Cause::Moved && lease.ending().now_or_never().is_none();
        if end.is_failure() || has_shard_stayed {
            self.back_off.note_failure(key);
        }
    }

    /// Forgets the instance of `key`, whose model is gone. Returns the arrivals that it has not taken.
    pub fn remove(&self, key: &str, mut arrivals: Arrivals<L>) -> Vec<Arrival<L>> {
        lock(&self.by_key).remove(key);
        std::iter::from_fn(|| arrivals.try_recv().ok()).collect()
    }
}
