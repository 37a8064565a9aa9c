//! The instance of one key: its model, its connections, and the stage of its life.

use super::budget::{Budget, Share};
use super::closing::End;
use super::document::Document;
use super::gate::Gate;
use super::handler::{Origin, Step, code_of};
use super::outbox::Outbox;
use super::registry::Registry;
use super::{Close, Connection, Live, LiveDocument, Payload};
use crate::declared::Shared;
use crate::{Client, Error, MethodResult, lock};
use hashlink::LinkedHashMap;
use leasehold_objects_storage::ObjectId;
use leasehold_shards::Lease;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// Where an instance is in its life. It may skip a stage, but never goes back. While its model loads, there is only a
/// [`Loading`].
pub(super) enum Stage {
    Running,
    /// It takes no arrivals. It handles the input that it has, saves every change, and ends.
    Stopping(End),
    /// Another turn has made its model stale. It begins no `connect` or `message`, saves once if need be, and ends.
    Obsolete(End),
    Ended(End),
}

impl Stage {
    const fn rank(&self) -> u8 {
        match self {
            Self::Running => 1,
            Self::Stopping(_) => 2,
            Self::Obsolete(_) => 3,
            Self::Ended(_) => 4,
        }
    }

    /// Why the instance takes no arrivals, from `Stopping` on.
    pub const fn end(&self) -> Option<&End> {
        match self {
            Self::Running => None,
            Self::Stopping(end) | Self::Obsolete(end) | Self::Ended(end) => Some(end),
        }
    }

    /// Why the instance handles no input, from `Obsolete` on.
    pub const fn refusal(&self) -> Option<&End> {
        match self {
            Self::Running | Self::Stopping(_) => None,
            Self::Obsolete(end) | Self::Ended(end) => Some(end),
        }
    }

    pub const fn ended(&self) -> Option<&End> {
        if let Self::Ended(end) = self { Some(end) } else { None }
    }
}

/// The model of one key in memory, with its connections.
pub struct Instance<L: Live> {
    pub(super) id: ObjectId,
    pub(super) lease: Lease,
    pub(super) registry: Arc<Registry<L>>,
    pub(super) gate: Arc<Gate>,
    pub(super) budget: Budget,
    /// Set for a [`LiveDocument`].
    pub(super) document: Option<Document<L>>,
    stage: watch::Sender<Stage>,
    model: Mutex<L>,
    connections: Mutex<LinkedHashMap<u64, Connection<L::Peer>>>,
    client: Client,
}

impl<L: Live> Instance<L> {
    pub(super) fn new(
        registry: Arc<Registry<L>>,
        id: ObjectId,
        lease: Lease,
        model: L,
        document: Option<Document<L>>,
    ) -> Self {
        let gate = Arc::new(Gate::new(&registry.options));
        Self {
            id,
            lease,
            client: registry.client.clone(),
            registry,
            budget: Budget::new(Arc::clone(&gate)),
            gate,
            document,
            stage: watch::Sender::new(Stage::Running),
            model: Mutex::new(model),
            connections: Mutex::default(),
        }
    }

    /// The object's key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.id.key
    }

    /// The model. Drop the guard before an `await`, and before you ask for the model again.
    ///
    /// # Panics
    /// If the model is borrowed already.
    pub fn model(&self) -> MutexGuard<'_, L> {
        // Only the instance's own task takes this lock. So waiting for it would never end.
        match self.model.try_lock() {
            Ok(model) => model,
            Err(std::sync::TryLockError::Poisoned(after_panic)) => after_panic.into_inner(),
            Err(std::sync::TryLockError::WouldBlock) => panic!("the model is borrowed already; drop its guard first"),
        }
    }

    /// Reports that the model has changed, so that [`Live::save`] runs. All that was sent since the last `await`, and all
    /// that is sent from now on, waits until that save is stored.
    ///
    /// # Panics
    /// If the model has no `save`.
    pub fn changed(&self) {
        assert!(self.registry.options.has_save, "changed() was called, but the model has no `save`");
        self.gate.changed();
    }

    /// The open connections, the oldest first.
    #[must_use]
    pub fn connections(&self) -> Vec<Connection<L::Peer>> {
        // A client that has left stays in the map until its last messages are handled.
        lock(&self.connections).values().filter(|it| it.has_begun() && !it.outbox().is_closed()).cloned().collect()
    }

    /// [Sends](Connection::send) to all open connections.
    pub fn broadcast(&self, payload: impl Into<Payload>) {
        self.send_to(payload.into(), |_| true);
    }

    /// [Sends](Connection::send) to all open connections but one.
    pub fn broadcast_except(&self, except: &Connection<L::Peer>, payload: impl Into<Payload>) {
        self.send_to(payload.into(), |connection| connection != except);
    }

    /// Calls and reads any object of the cluster.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// The value of this type that was given to [`Service::with`](crate::Service::with).
    ///
    /// # Errors
    /// There is none.
    pub fn shared<V: Send + Sync + 'static>(&self) -> Result<Arc<V>, Error> {
        self.registry.shared.get("a live object")
    }

    /// Moves on to `next`, unless the instance is that far already.
    pub(super) fn enter(&self, next: Stage) {
        self.stage.send_if_modified(|stage| {
            let is_later = next.rank() > stage.rank();
            if is_later {
                *stage = next;
            }
            is_later
        });
    }

    pub(super) fn is_running(&self) -> bool {
        self.stage().end().is_none()
    }

    pub(super) fn stage(&self) -> watch::Ref<'_, Stage> {
        self.stage.borrow()
    }

    /// Waits for a stage in which `find` finds an end.
    pub(super) async fn until(&self, find: fn(&Stage) -> Option<&End>) -> End {
        let mut stage = self.stage.subscribe();
        loop {
            if let Some(end) = find(&stage.borrow_and_update()) {
                return end.clone();
            }
            stage.changed().await.expect("the instance has the sender");
        }
    }

    /// Waits until input of `size` bytes may be handled. Fails once the instance handles no input.
    pub(super) async fn admit(&self, size: usize) -> Result<Share<'_>, End> {
        let share = tokio::select! {
            biased;
            share = self.budget.take(size) => share,
            end = self.until(Stage::refusal) => return Err(end),
        };
        if let Some(end) = self.stage().refusal() {
            return Err(end.clone());
        }

        self.lease.add_cost(1);
        Ok(share)
    }

    /// Runs the user's `function` for `step`, so that it is known if it blocks.
    pub(super) fn watched<F: Future + Unpin>(&self, step: Step, function: F) -> impl Future<Output = F::Output> {
        self.registry.kind.cache.polls.watch(code_of(&self.id, step.name()), function)
    }

    /// Like [`watched`](Self::watched), for a function that does not wait.
    pub(super) fn watched_call<T>(&self, name: &str, function: impl FnOnce() -> T) -> T {
        self.registry.kind.cache.polls.run(&code_of(&self.id, name), function)
    }

    /// Tells the reporter how `step` has ended, and passes that on.
    pub(super) fn reported(&self, step: Step, result: MethodResult) -> Result<(), End> {
        let result = result.map_err(|error| End::of_step(step, &error));
        self.registry.reporter.step_ended(self.key(), step, result.as_ref().err());
        result
    }

    fn send_to(&self, payload: Payload, is_receiver: impl Fn(&Connection<L::Peer>) -> bool) {
        let origin = Origin::current();
        for connection in lock(&self.connections).values() {
            if connection.has_begun() && is_receiver(connection) {
                connection.send_from(origin, payload.clone());
            }
        }
    }

    pub(super) fn add(&self, outbox: Arc<Outbox>, peer: L::Peer) -> Connection<L::Peer> {
        let connection = Connection::new(outbox, Arc::clone(&self.gate), peer);
        lock(&self.connections).insert(connection.id(), connection.clone());
        connection
    }

    /// Closes every connection, behind the output that has been released. Returns their outboxes.
    pub(super) fn close_all(&self, close: &Close) -> Vec<Arc<Outbox>> {
        let outboxes = Vec::from_iter(lock(&self.connections).values().map(|it| Arc::clone(it.outbox())));
        for outbox in &outboxes {
            outbox.close(close.clone());
        }
        outboxes
    }

    pub(super) fn remove(&self, connection: &Connection<L::Peer>) {
        lock(&self.connections).remove(&connection.id());
    }
}

impl<L: LiveDocument> Instance<L> {
    /// Stores an update that the model has applied. Output waits for it as after [`changed`](Self::changed), and any
    /// [`Live::save`] runs. An update of more than 64 MiB fails that save.
    ///
    /// # Panics
    /// If the model's `#[live]` lacks the option `document`.
    pub fn store(&self, update: impl AsRef<[u8]>) {
        let document = self.document.as_ref().expect("store() was called, but the model lacks `#[live(document)]`");
        lock(&document.writer).add(update.as_ref());
        self.gate.changed();
    }
}

/// What [`Live::load`] has in place of an [`Instance`].
#[derive(Debug)]
pub struct Loading {
    pub(super) is_changed: bool,
    pub(super) shared: Arc<Shared>,
}

impl Loading {
    /// Reports that the model differs from what is stored, for example after a migration. It is saved after the load.
    pub const fn changed(&mut self) {
        self.is_changed = true;
    }

    /// See [`Instance::shared`].
    pub fn shared<V: Send + Sync + 'static>(&self) -> Result<Arc<V>, Error> {
        self.shared.get("a live object")
    }
}

impl<L: Live> fmt::Debug for Instance<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Instance").field(&self.id).finish()
    }
}
