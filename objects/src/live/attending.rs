//! Runs the user's code for one arrival: the handlers of a connection, or the function of a route.

use super::end::End;
use super::link::{Input, Link};
use super::{Close, Connection, Instance, Live};
use crate::{Error, MethodError, MethodResult};
use futures::FutureExt;
use leasehold_shards::Lease;
use prometheus_client::metrics::gauge::Gauge;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{SetOnce, mpsc, watch};
use tokio::time::{sleep, timeout};

const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a running handler may go on after its instance has ended.
const WIND_DOWN: Duration = Duration::from_secs(1);

/// The function of a route. It gets the instance, or why there is none.
pub(super) type Use<L> = Box<dyn FnOnce(Result<&Instance<L>, Error>) + Send>;

pub(super) enum Arrival<L: Live> {
    Connect { link: Arc<Link>, peer: L::Peer, input: mpsc::Receiver<Input> },
    Use(Use<L>),
}

impl<L: Live> Arrival<L> {
    pub fn refuse(self, end: &End) {
        match self {
            Self::Connect { link, .. } => link.close(end.close.clone()),
            Self::Use(function) => function(Err(*end.error.clone())),
        }
    }
}

/// Runs a function of the user's that may wait. A panic or a timeout becomes its error.
pub(super) async fn limited<R>(function: impl Future<Output = MethodResult<R>>) -> MethodResult<R> {
    match timeout(HANDLER_TIMEOUT, caught(function)).await {
        Ok(result) => result,
        Err(_) => Err(MethodError::new("Timeout", format!("it has not returned within {HANDLER_TIMEOUT:?}"))),
    }
}

/// Turns a panic into an error.
pub(super) async fn caught<R>(function: impl Future<Output = MethodResult<R>>) -> MethodResult<R> {
    let ended = AssertUnwindSafe(function).catch_unwind().await;
    ended.unwrap_or_else(|why| Err(MethodError::panic(&*why)))
}

/// What the arrivals of one instance share.
pub(super) struct Attendant<'a, L: Live> {
    pub instance: &'a Instance<L>,
    pub lease: &'a Lease,
    pub connections: &'a Gauge,
    /// Why the instance has ended, once it has.
    pub end: SetOnce<End>,
}

impl<L: Live> Attendant<'_, L> {
    /// `stopping` changes when the instance takes no more input. It is dropped once this arrival's input is handled.
    pub async fn attend(&self, arrival: Arrival<L>, stopping: watch::Receiver<()>) {
        if let Some(end) = self.end.get() {
            return arrival.refuse(end);
        }

        match arrival {
            Arrival::Use(function) => self.run_function(function).await,
            Arrival::Connect { link, peer, input } => {
                self.connections.inc();
                self.serve(self.instance.add(link, peer), input, stopping).await;
                self.connections.dec();
            }
        }
    }

    async fn run_function(&self, function: Use<L>) {
        let gate = &self.instance.gate;
        match gate.admit(0).await {
            Some(permit) => {
                self.lease.add_cost(1);
                function(Ok(self.instance));
                gate.handled(permit);
            }
            None => function(Err(*self.end.wait().await.error.clone())),
        }
    }

    async fn serve(
        &self,
        connection: Connection<L::Peer>,
        input: mpsc::Receiver<Input>,
        stopping: watch::Receiver<()>,
    ) {
        let instance = self.instance;
        instance.gate.connecting(connection.link());
        let has_connected =
            self.handle("connect", &connection, async { L::connect(instance, &connection).await }).await;
        for event in instance.gate.connected(connection.link()) {
            connection.send(event);
        }
        if !has_connected {
            return instance.remove(&connection);
        }

        let is_stopping = self.handle_messages(&connection, input, stopping).await;
        if is_stopping {
            // The connection stays open for its held output, until the instance closes it.
            connection.link().stopped().await;
        }

        instance.remove(&connection);
        if let Err(error) = limited(async { L::disconnect(instance, &connection).await }).await {
            End::logged(&instance.id, "disconnect", &error);
        }
    }

    /// Handles the client's messages until there are no more. Returns whether the instance has stopped its input.
    async fn handle_messages(
        &self,
        connection: &Connection<L::Peer>,
        mut input: mpsc::Receiver<Input>,
        mut stopping: watch::Receiver<()>,
    ) -> bool {
        let instance = self.instance;
        let mut is_stopping = false;
        loop {
            let received = tokio::select! {
                biased;
                () = connection.link().stopped() => return false,
                _ = stopping.changed(), if !is_stopping => {
                    // What has been received already can still be read from a closed channel.
                    input.close();
                    is_stopping = true;
                    continue;
                }
                received = input.recv() => received,
            };
            let payload = match received {
                Some(Input::Message(payload)) => payload,
                Some(Input::TooLarge) => {
                    connection.close_with(Close::too_large());
                    return false;
                }
                None => return is_stopping,
            };

            let admitted = tokio::select! {
                biased;
                () = connection.link().stopped() => None,
                admitted = instance.gate.admit(payload.size()) => admitted,
            };
            let Some(permit) = admitted else { return false };

            self.lease.add_cost(1);
            self.handle("message", connection, async { L::message(instance, connection, payload).await }).await;
            instance.gate.handled(permit);
        }
    }

    /// Runs a handler, and closes its connection if it fails. Returns whether it has succeeded.
    async fn handle(
        &self,
        name: &str,
        connection: &Connection<L::Peer>,
        handler: impl Future<Output = MethodResult>,
    ) -> bool {
        let overdue = async {
            self.end.wait().await;
            sleep(WIND_DOWN).await;
        };
        let result = tokio::select! {
            biased;
            result = limited(handler) => result,
            () = overdue => return false,
        };

        let Err(error) = result else { return true };
        connection.close_with(End::logged(&self.instance.id, name, &error).close);
        false
    }
}
