//! One client of an instance: what the user's handlers can do with it, and the order in which they run.

use super::closing::Limit;
use super::gate::{Gate, Output};
use super::handler::{self, Draining, Origin, Step, caught};
use super::instance::Stage;
use super::outbox::Outbox;
use super::subscription::Input;
use super::{Close, Instance, Live, Payload};
use crate::{MethodResult, lock};
use futures::future::BoxFuture;
use std::fmt;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// How long a running handler may go on after its instance has ended.
pub(crate) const WIND_DOWN: Duration = Duration::from_secs(1);
/// The runtime's other tasks get a turn whenever a connection's handlers have run for this long in all.
const YIELD_AFTER: Duration = Duration::from_millis(50);

/// One client of an [`Instance`]. Cheap to clone. `P` is what its route knows of it.
pub struct Connection<P>(Arc<Inner<P>>);

struct Inner<P> {
    outbox: Arc<Outbox>,
    gate: Arc<Gate>,
    peer: P,
    /// Whether its `connect` has begun. Until then, it is not listed and gets no broadcast.
    has_begun: AtomicBool,
}

impl<P> Connection<P> {
    pub(super) fn new(outbox: Arc<Outbox>, gate: Arc<Gate>, peer: P) -> Self {
        Self(Arc::new(Inner { outbox, gate, peer, has_begun: false.into() }))
    }

    /// A number that no other connection of this process has.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.outbox.id
    }

    /// The value that the route has given.
    #[must_use]
    pub fn peer(&self) -> &P {
        &self.0.peer
    }

    /// Queues a message, which leaves once the model's changes are stored. It neither waits nor fails. After the
    /// connection has closed, it does nothing.
    pub fn send(&self, payload: impl Into<Payload>) {
        self.send_from(Origin::current(), payload.into());
    }

    /// Waits until the client's socket has taken all that was sent to it, or the connection has closed. Call it between
    /// the parts of a long history, so that they do not pile up.
    ///
    /// The wait does not count towards the 30 s of a `connect` or a `message`, which has them anew afterwards.
    pub async fn drain(&self) {
        let outbox = self.outbox();
        if outbox.is_closed() {
            // A handler that sends and drains in a loop must still let others run, and still time out.
            return yield_now().await;
        }

        let _draining = Draining::begin();
        let (drained, is_drained) = oneshot::channel();
        self.0.gate.hold(Output::Drain(Arc::clone(outbox), drained));
        tokio::select! {
            _ = is_drained => {}
            () = outbox.closed() => {}
        }
    }

    /// Closes the connection, after what was sent to it. None of its further messages is handled.
    ///
    /// A WebSocket can send the codes 1000 to 1003, 1007 to 1014, and 3000 to 4999. Any other is logged as an error, and
    /// the client gets 1011.
    pub fn close(&self, code: u16, reason: &str) {
        if Close::can_be_sent(code) {
            return self.close_with(Close::new(code, reason));
        }
        self.outbox().report(|reporter, key| reporter.invalid_close_code(key, code));
        self.close_with(Close::failed());
    }

    pub(super) fn send_from(&self, origin: Origin, payload: Payload) {
        if !self.outbox().is_stopped() {
            self.0.gate.hold(Output::Send(Arc::clone(self.outbox()), payload, origin));
        }
    }

    fn close_with(&self, close: Close) {
        self.outbox().stop();
        self.0.gate.hold(Output::Close(Arc::clone(self.outbox()), close));
    }

    pub(super) fn has_begun(&self) -> bool {
        self.0.has_begun.load(Ordering::Acquire)
    }

    pub(super) fn outbox(&self) -> &Arc<Outbox> {
        &self.0.outbox
    }
}

impl<P: Send + Sync> Connection<P> {
    /// Serves the client until it has disconnected. `has_input` is dropped once no `connect` or `message` is left to run.
    pub(super) async fn serve<L: Live<Peer = P>>(
        &self,
        instance: &Instance<L>,
        input: mpsc::Receiver<Input>,
        has_input: watch::Receiver<()>,
    ) {
        let input = Mutex::new(input);
        let end_input = async {
            instance.until(Stage::end).await;
            // What has been received already can still be read from a closed channel.
            lock(&input).close();
            pending().await
        };
        tokio::select! {
            biased;
            never = end_input => never,
            () = self.run_handlers(instance, &input, has_input) => {}
            never = self.outbox().keep_deadline() => match never {},
        }
    }

    async fn run_handlers<L: Live<Peer = P>>(
        &self,
        instance: &Instance<L>,
        input: &Mutex<mpsc::Receiver<Input>>,
        has_input: watch::Receiver<()>,
    ) {
        let outbox = self.outbox();
        // The first step of `connect` may have to wait. If broadcasts reached the client meanwhile, it would hear a change,
        // and then a snapshot that has the same change.
        let connect = Box::pin(async {
            self.0.has_begun.store(true, Ordering::Release);
            L::connect(instance, self).await
        });
        if !self.handle(instance, Step::Connect, connect).await {
            return instance.remove(self);
        }
        outbox.admit();
        self.0.gate.hold(Output::Welcome(Arc::clone(outbox)));

        let is_open = self.handle_messages(instance, input).await;
        drop(has_input);
        if is_open {
            // The connection stays open for its held output, until the instance closes it.
            outbox.stopped().await;
        }

        instance.remove(self);
        let disconnect = instance.watched(Step::Disconnect, Box::pin(async { L::disconnect(instance, self).await }));
        let result = handler::for_connection(Step::Disconnect, outbox, disconnect).await;
        // The connection is closed already, so a failure has no further effect.
        instance.reported(Step::Disconnect, result).ok();
    }

    /// Handles the client's messages until there are no more. Returns whether the instance has ended the input, and so
    /// will close the connection.
    async fn handle_messages<L: Live<Peer = P>>(
        &self,
        instance: &Instance<L>,
        input: &Mutex<mpsc::Receiver<Input>>,
    ) -> bool {
        let mut busy = Duration::ZERO;
        loop {
            let next = poll_fn(|cx| {
                let mut input = lock(input);
                // `poll_recv` would also wait for a send that has been given room, but will fail.
                if input.is_closed() && input.is_empty() { Poll::Ready(None) } else { input.poll_recv(cx) }
            });
            let received = tokio::select! {
                biased;
                () = self.outbox().stopped() => return false,
                received = next => received,
            };
            let payload = match received {
                Some(Input::Message(payload)) => payload,
                Some(Input::TooLarge) => {
                    instance.registry.reporter.closed_for(instance.key(), Limit::TooLarge);
                    self.close_with(Limit::TooLarge.close());
                    return false;
                }
                None => return instance.stage().end().is_some(),
            };

            let share = tokio::select! {
                biased;
                () = self.outbox().stopped() => return false,
                share = instance.admit(payload.size()) => share,
            };
            let Ok(share) = share else { return true };

            let message = Box::pin(async { L::message(instance, self, payload).await });
            let began = Instant::now();
            share.during(pin!(self.handle(instance, Step::Message, message))).await;

            busy += began.elapsed();
            if busy >= YIELD_AFTER {
                busy = Duration::ZERO;
                yield_now().await;
            }
        }
    }

    /// Runs a handler, and closes the connection if it fails. Returns whether it has succeeded.
    async fn handle<L: Live>(&self, instance: &Instance<L>, step: Step, function: BoxFuture<'_, MethodResult>) -> bool {
        let function = instance.watched(step, function);
        let wound_down = async {
            instance.until(Stage::ended).await;
            sleep(WIND_DOWN).await;
        };
        let ran = caught(async {
            tokio::select! {
                biased;
                result = handler::for_connection(step, self.outbox(), function) => result.map(Some),
                () = wound_down => Ok(None),
            }
        });
        let Some(result) = ran.await.transpose() else { return false };

        let Err(end) = instance.reported(step, result) else { return true };
        self.close_with(end.close);
        false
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
