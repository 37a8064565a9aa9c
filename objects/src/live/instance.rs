//! What the user's handlers see: the instance, and its connections.

use super::end::End;
use super::gate::{Gate, Output};
use super::link::Link;
use super::{Close, Live, Payload};
use crate::declared::Shared;
use crate::{Client, Error, MethodError, lock};
use hashlink::LinkedHashMap;
use leasehold_objects_storage::ObjectId;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::SetOnce;

/// The model of one key in memory, with its connections.
pub struct Instance<L: Live> {
    pub(super) id: ObjectId,
    pub(super) gate: Arc<Gate>,
    /// Set if the model's `event` or `run` has failed. The instance then stops in order.
    pub(super) failure: SetOnce<End>,
    model: Mutex<L>,
    connections: Mutex<LinkedHashMap<u64, Connection<L::Peer>>>,
    client: Client,
    shared: Arc<Shared>,
}

impl<L: Live> Instance<L> {
    pub(super) fn new(id: ObjectId, model: L, client: Client, loading: Loading) -> Self {
        let gate = Arc::new(Gate::new(&L::options()));
        if loading.is_changed {
            gate.changed();
        }
        Self {
            id,
            gate,
            failure: SetOnce::new(),
            model: Mutex::new(model),
            connections: Mutex::default(),
            client,
            shared: loading.shared,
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
        assert!(L::options().has_save, "changed() was called, but the model has no `save`");
        self.gate.changed();
    }

    /// The open connections, the oldest first.
    #[must_use]
    pub fn connections(&self) -> Vec<Connection<L::Peer>> {
        lock(&self.connections).values().filter(|it| !it.link().is_stopped()).cloned().collect()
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
        self.shared.get("a live object")
    }

    pub(super) fn fail(&self, function: &str, error: &MethodError) {
        // The first failure counts.
        self.failure.set(End::logged(&self.id, function, error)).ok();
    }

    fn send_to(&self, payload: Payload, is_receiver: impl Fn(&Connection<L::Peer>) -> bool) {
        for connection in lock(&self.connections).values() {
            if is_receiver(connection) {
                connection.send(payload.clone());
            }
        }
    }

    pub(super) fn add(&self, link: Arc<Link>, peer: L::Peer) -> Connection<L::Peer> {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let id = LAST_ID.fetch_add(1, Ordering::Relaxed) + 1;
        let connection = Connection(Arc::new(Parts { id, link, gate: Arc::clone(&self.gate), peer }));
        lock(&self.connections).insert(id, connection.clone());
        connection
    }

    /// Closes every connection, behind the output that has been released.
    pub(super) fn close_all(&self, close: &Close) {
        for connection in lock(&self.connections).values() {
            connection.link().close(close.clone());
        }
    }

    pub(super) fn remove(&self, connection: &Connection<L::Peer>) {
        lock(&self.connections).remove(&connection.id());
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

/// One client of an [`Instance`]. Cheap to clone. `P` is what its route knows of it.
pub struct Connection<P>(Arc<Parts<P>>);

struct Parts<P> {
    id: u64,
    link: Arc<Link>,
    gate: Arc<Gate>,
    peer: P,
}

impl<P> Connection<P> {
    /// A number that no other connection of this process has.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// The value that the route has given.
    #[must_use]
    pub fn peer(&self) -> &P {
        &self.0.peer
    }

    /// Queues a message, which leaves once the model's changes are stored. It neither waits nor fails. After the
    /// connection has closed, it does nothing.
    pub fn send(&self, payload: impl Into<Payload>) {
        if !self.0.link.is_stopped() {
            self.0.gate.hold(Output::Send(Arc::clone(&self.0.link), payload.into()));
        }
    }

    /// Closes the connection, after what was sent to it. None of its further messages is handled.
    pub fn close(&self, code: u16, reason: &str) {
        self.close_with(Close::new(code, reason));
    }

    pub(super) fn close_with(&self, close: Close) {
        self.0.link.stop();
        self.0.gate.hold(Output::Close(Arc::clone(&self.0.link), close));
    }

    pub(super) fn link(&self) -> &Arc<Link> {
        &self.0.link
    }
}

impl<P> Clone for Connection<P> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<P> PartialEq for Connection<P> {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl<P> Eq for Connection<P> {}

impl<P: fmt::Debug> fmt::Debug for Connection<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("id", &self.id()).field("peer", self.peer()).finish()
    }
}

impl<L: Live> fmt::Debug for Instance<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Instance").field(&self.id).finish()
    }
}
