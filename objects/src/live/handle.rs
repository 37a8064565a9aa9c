//! How a route reaches the instance of a key.

use super::closing::End;
use super::gate::Output;
use super::lifecycle::Arrival;
use super::outbox::Outbox;
use super::pump::{self, Frame, ReadError};
use super::registry::Registry;
use super::{Instance, Live, Subscription, reporter};
use crate::idempotency;
use crate::turn::check_not_nested;
use crate::{Client, Error, Object};
use futures::{Sink, Stream};
use std::any::type_name;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// How many messages of one client wait for their handler. Beyond that, its socket is not read.
const QUEUED_INPUT: usize = 4;

impl Client {
    /// The live object `key`, whose model is `L`. It works only at the key's owner, so the request must have been routed
    /// by that key. Call this in the route itself, and not in a task that the route has spawned.
    pub fn live<L: Live>(&self, key: &str) -> LiveObject<L> {
        let registry = match self.registries.get::<L>() {
            Some(registry) => registry.check_routed().map(|()| registry),
            None => Err(self.why_unserved::<L>(key)),
        };
        LiveObject { registry, key: key.into() }
    }

    fn why_unserved<L: Live>(&self, key: &str) -> End {
        // A process that has left the cluster serves no model.
        if let Some(Err(not_mine)) = self.shards.as_ref().map(|shards| shards.check(shards.shard_of(key))) {
            return End::of(not_mine.into());
        }

        let kind = L::Object::KIND.name();
        let advice = format!("name {} in `#[object(live = …)]`, and add that kind to the service", type_name::<L>());
        reporter::not_served(kind, &advice);
        End::of(Error::InvalidField(format!("live: {kind} is not served here; {advice}")))
    }
}

/// The way to the instance of one key. See [`Client::live`]. The instance is loaded when it is first needed.
///
/// A connection that cannot be served is closed, with a code that says whether its client should return.
#[must_use = "nothing happens until it gets a connection or a function"]
pub struct LiveObject<L: Live> {
    registry: Result<Arc<Registry<L>>, End>,
    key: Arc<str>,
}

impl<L: Live> LiveObject<L> {
    /// Connects a socket that the route has accepted, and returns once that has closed. `peer` is the connection's value.
    ///
    /// The socket must answer a [`Frame::Ping`]. For one that cannot, use [`subscribe`](Self::subscribe). An error of
    /// its stream closes the connection with 1002, so give the socket a higher limit than `max_message_bytes`.
    pub async fn accept<S, M, E>(self, socket: S, peer: L::Peer)
    where
        S: Stream<Item = Result<M, E>> + Sink<M>,
        M: From<Frame> + Into<Frame>,
    {
        pump::run(socket, self.subscribe(peer), |_| ReadError::Other).await;
    }

    /// Connects a client that the route serves itself, such as an event stream.
    pub fn subscribe(self, peer: L::Peer) -> Subscription {
        let reporter = self.registry.as_ref().ok().map(|it| Arc::clone(&it.reporter));
        let outbox = Arc::new(Outbox::new(Arc::clone(&self.key), reporter));
        let (sender, input) = mpsc::channel(QUEUED_INPUT);
        self.admit(Arrival::Connect { outbox: Arc::clone(&outbox), peer, input });
        Subscription::new(outbox, sender, self.max_message_bytes())
    }

    /// A client that is refused may send nothing.
    pub(super) fn max_message_bytes(&self) -> usize {
        self.registry.as_ref().map_or(0, |it| it.options.max_message_bytes)
    }

    /// Runs `function` on the instance, like a handler without a connection. Its result waits like a send, until the
    /// model's changes are stored.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if it has run, and the instance has ended before its save was known to be stored.
    /// [`Error::InvalidState`] if it has given [`Instance::store`] an update that is [too large](Error::is_too_large), so
    /// that its changes are lost. After any other error it has not run.
    ///
    /// # Panics
    /// If `function` panics. The instance goes on.
    pub async fn with<R: Send + 'static>(
        self,
        function: impl FnOnce(&Instance<L>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        check_not_nested()?;
        let shards = self.registry.as_ref().map_err(|end| *end.error.clone())?.shards.clone();
        idempotency::admit(&shards, None)?;

        let (answer, answered) = oneshot::channel();
        let (release, released) = oneshot::channel();
        self.admit(Arrival::Use(Box::new(move |instance| {
            let ran = instance.map(|instance| {
                let run = || catch_unwind(AssertUnwindSafe(|| function(instance)));
                let result = match &instance.document {
                    Some(document) => document.run_use(run),
                    None => Ok(run()),
                };
                instance.gate.hold(Output::Release(release));
                result
            });
            // This fails only if the caller has left.
            answer.send(ran).ok();
        })));

        let unknown = |_| Error::OutcomeUnknown("the instance has ended before its changes were stored".to_owned());
        let result = answered.await.map_err(unknown)??;
        // The request has had an effect, so no later refusal may promise that nothing ran.
        shards.note_call();

        let value = result?.unwrap_or_else(|panic| resume_unwind(panic));
        released.await.map_err(unknown)?;
        Ok(value)
    }

    fn admit(&self, arrival: Arrival<L>) {
        match &self.registry {
            Ok(registry) => registry.admit(&self.key, arrival),
            Err(end) => arrival.refuse(end),
        }
    }
}

impl<L: Live> fmt::Debug for LiveObject<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveObject").field("kind", &L::Object::KIND).field("key", &self.key).finish()
    }
}
