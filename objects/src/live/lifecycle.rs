//! Takes one instance from its load through its stages to its end (N1).
//!
//! An instance *stops* in order when it is unused, its shard is handed over, or its `event` or `run` fails. An obsolete one
//! is ended by its saver. A failed turn, a delete or the end of the grace ends it at once, from any stage.
//!
//! The key's next instance begins only when the model of this one has been dropped.

use super::closing::{Cause, End};
use super::connection::WIND_DOWN;
use super::handler::{Step, call, caught, code_of};
use super::instance::Stage;
use super::outbox::Outbox;
use super::pump::CLOSE_DELAY;
use super::registry::Registry;
use super::saver::Saver;
use super::subscription::Input;
use super::{Instance, Live, Loading};
use crate::alarm::holding_shard;
use crate::cache::InUse;
use crate::{Error, MethodError, hangs};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use leasehold_actors::extension::{AnyEntry, LeaseExt};
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::strikes::Sort;
use leasehold_shards::Lease;
use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The function of a route. It gets the instance, or why there is none.
pub(super) type Use<L> = Box<dyn FnOnce(Result<&Instance<L>, Error>) + Send>;

pub(super) enum Arrival<L: Live> {
    Connect { outbox: Arc<Outbox>, peer: L::Peer, input: mpsc::Receiver<Input> },
    Use(Use<L>),
}

impl<L: Live> Arrival<L> {
    pub const fn is_connection(&self) -> bool {
        matches!(self, Self::Connect { .. })
    }

    pub fn refuse(self, end: &End) {
        match self {
            Self::Connect { outbox, .. } => outbox.close(end.close.clone()),
            Self::Use(function) => function(Err(*end.error.clone())),
        }
    }
}

pub(super) type Arrivals<L> = mpsc::UnboundedReceiver<Arrival<L>>;

/// The task of one instance. `entry` makes a hand-over wait for it. `is_for_connection` describes its first arrival.
pub(super) async fn serve<L: Live>(
    registry: Arc<Registry<L>>,
    object: InUse,
    entry: AnyEntry,
    mut arrivals: Arrivals<L>,
    is_for_connection: bool,
) {
    let id = object.id.clone();
    let key = Arc::clone(&id.key);
    let lease = object.lease.clone();
    let check_hold = {
        let object = object.shared();
        async move { hangs::check_hold(&object, Sort::Live).await }
    };
    let saver = Saver::new(Arc::clone(&registry.kind), registry.options, object);

    let mut loading = Loading { is_changed: false, shared: Arc::clone(&registry.shared) };
    let load = async {
        check_hold.await.map_err(End::held)?;

        // A hand-over waits for a load, so that no early message is lost. It does not wait for the pause before one.
        let pause = registry.back_off.pause_of(&key);
        if !pause.is_zero() && timeout(pause, lease.ending()).await.is_ok() {
            return Err(End::moved(&lease));
        }

        let load = pin!(saver.load::<L>(&mut loading, is_for_connection));
        let loaded = registry.kind.cache.polls.watch(code_of(&id, Step::Load.name()), load).await;
        loaded.map_err(|error| End::of_step(Step::Load, &error))?.ok_or_else(End::deleted)
    };
    let loaded = within(&lease, Box::pin(load)).await;
    let loaded = loaded.unwrap_or_else(|panic| Err(End::of_step(Step::Load, &panic)));
    registry.reporter.step_ended(&key, Step::Load, loaded.as_ref().err());
    let (model, document) = match loaded {
        Ok(loaded) => loaded,
        Err(end) => {
            let end = end.in_step(Step::Load);
            registry.note_end(&key, &end, &lease);
            for arrival in registry.remove(&key, arrivals) {
                // A route's function may import a deleted document, so it gets an instance of its own.
                if end.cause == Cause::Deleted && !arrival.is_connection() {
                    clean_up(&registry, &id, || registry.admit(&key, arrival));
                } else {
                    clean_up(&registry, &id, || arrival.refuse(&end));
                }
            }
            return;
        }
    };

    let instance = Instance::new(Arc::clone(&registry), id.clone(), lease.clone(), model, document);
    if loading.is_changed {
        instance.gate.changed();
    }
    let mut attended =
        Attended { instance: &instance, all: FuturesUnordered::new(), with_input: watch::Sender::new(()) };
    registry.instances.inc();
    registry.reporter.record.count(&key, |it| it.instances += 1);

    let life = holding_shard(live(&saver, &mut attended, &mut arrivals));
    let lived = within(&lease, Box::pin(life)).await;
    let Err(end) = lived.unwrap_or_else(|panic| Err(clean_up_failed(&registry, &key, &panic)));
    instance.enter(Stage::Ended(end.clone()));
    instance.gate.shut(&end.close);
    instance.close_all(&end.close);
    saver.close();
    registry.note_end(&key, &end, &lease);

    // A hand-over waits for the model's `Drop`, but not for the handlers that an abrupt end has left.
    let mut entry = Some(entry);
    let mut first_waiting = None;
    if !attended.all.is_empty() {
        entry = None;
        first_waiting = attended.wind_down(&mut arrivals).await;
    }

    clean_up(&registry, &id, || drop(attended));
    registry.instances.dec();
    registry.reporter.record.count(&key, |it| it.instances -= 1);
    clean_up(&registry, &id, || drop(instance));
    drop(entry);

    // Those who have arrived meanwhile get the next instance.
    for arrival in first_waiting.into_iter().chain(registry.remove(&key, arrivals)) {
        clean_up(&registry, &id, || registry.admit(&key, arrival));
    }
}

/// Runs `work` while the lease is valid, and for half the grace of a hand-over. The outer error is a panic in a `Drop` of
/// the user's.
async fn within<T>(lease: &Lease, work: BoxFuture<'_, Result<T, End>>) -> Result<Result<T, End>, MethodError> {
    caught(async {
        tokio::select! {
            biased;
            () = lease.half_the_grace() => Ok(Err(End::moved(lease))),
            ended = lease.guard(work) => Ok(ended.unwrap_or_else(|_| Err(End::moved(lease)))),
        }
    })
    .await
}

/// Runs `work`, which may drop values of the user's. If it blocks, that is known as the work of this instance.
fn clean_up<L: Live>(registry: &Registry<L>, id: &ObjectId, work: impl FnOnce()) {
    let ran = call(|| {
        registry.kind.cache.polls.run(&code_of(id, Step::CleanUp.name()), work);
        Ok(())
    });
    if let Err(panic) = ran {
        clean_up_failed(registry, &id.key, &panic);
    }
}

fn clean_up_failed<L: Live>(registry: &Registry<L>, key: &str, panic: &MethodError) -> End {
    let end = End::of_step(Step::CleanUp, panic);
    registry.reporter.step_ended(key, Step::CleanUp, Some(&end));
    end
}

/// Runs the instance and stops it in order, unless its saver ends it first.
async fn live<L: Live>(
    saver: &Saver,
    attended: &mut Attended<'_, L>,
    arrivals: &mut Arrivals<L>,
) -> Result<Infallible, End> {
    let instance = attended.instance;
    let background = async {
        let result = caught(instance.watched(Step::Run, Box::pin(async { L::run(instance).await }))).await;
        if let Err(end) = instance.reported(Step::Run, result) {
            instance.enter(Stage::Stopping(end));
        }
        pending().await
    };
    let handlers = async {
        tokio::select! {
            biased;
            _ = instance.until(Stage::refusal) => {}
            end = attended.run_and_stop(saver, arrivals) => return Err(end),
        }
        // The instance is obsolete. Its running handlers go on, but the saver does not wait for them.
        attended.during(pending()).await
    };

    // The handlers come before the save, so that the messages which have arrived together share it. They may use up
    // the time that tokio gives this task, so the save is exempt from that limit.
    tokio::select! {
        biased;
        ended = saver.keep_listening(instance) => ended,
        ended = handlers => ended,
        ended = background => ended,
        never = instance.gate.keep_settling() => match never {},
        ended = unconstrained(saver.keep_saving(instance)) => ended,
    }
}

/// The arrivals that an instance is attending to.
struct Attended<'a, L: Live> {
    instance: &'a Instance<L>,
    all: FuturesUnordered<BoxFuture<'a, ()>>,
    /// Each arrival has a receiver, until its input is handled.
    with_input: watch::Sender<()>,
}

impl<L: Live> Attended<'_, L> {
    async fn run_and_stop(&mut self, saver: &Saver, arrivals: &mut Arrivals<L>) -> End {
        let instance = self.instance;
        let end = self.run(saver, arrivals).await;
        instance.enter(Stage::Stopping(end.clone()));

        // A handler may outlast the grace, so what clients have seen must not wait for it.
        instance.gate.stop_delaying();

        // Handle the input that has arrived, and let the clients hear what follows from it.
        let with_input = self.with_input.clone();
        self.during(with_input.closed()).await;
        self.during(instance.gate.saved()).await;
        // That save may have published events, and their handler may have changed the model.
        self.during(instance.gate.saved()).await;

        // A `disconnect` may change the model again.
        let closed = instance.close_all(&end.close);
        let written_by = Instant::now() + 2 * CLOSE_DELAY;
        self.finish().await;
        instance.gate.saved().await;

        // The process may exit after a hand-over, so the close frames get their time first.
        for outbox in closed {
            timeout_at(written_by, outbox.writing.lock()).await.ok();
        }
        end
    }

    /// Takes arrivals, until the instance has been unused for its idle time, has failed, or a hand-over begins.
    async fn run(&mut self, saver: &Saver, arrivals: &mut Arrivals<L>) -> End {
        let instance = self.instance;
        loop {
            let is_unused = self.all.is_empty();
            tokio::select! {
                biased;
                end = instance.until(Stage::end) => return end,
                () = instance.lease.ending() => {
                    // Those who came before the hand-over, for example during the load, are still served.
                    while let Ok(arrival) = arrivals.try_recv() {
                        self.add(saver, arrival);
                    }
                    return End::moved(&instance.lease);
                }
                Some(arrival) = arrivals.recv() => self.add(saver, arrival),
                Some(()) = self.all.next() => {}
                () = idle(instance), if is_unused => return End::unused(),
            }
        }
    }

    fn add(&mut self, saver: &Saver, arrival: Arrival<L>) {
        let instance = self.instance;
        if arrival.is_connection() && saver.refuses_connections() {
            return clean_up(&instance.registry, &instance.id, || arrival.refuse(&End::deleted()));
        }

        // Handlers have their own errors. What is left to panic is the `Drop` of a peer, or of a route's result.
        let attending = caught(attend(instance, arrival, self.with_input.subscribe()).map(Ok));
        self.all.push(Box::pin(attending.map(|attended| {
            if let Err(panic) = attended {
                clean_up_failed(&instance.registry, instance.key(), &panic);
            }
        })));
    }

    /// Lets the handlers run until `work` is done.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let handlers = async {
            self.finish().await;
            pending().await
        };
        tokio::select! {
            biased;
            never = handlers => never,
            done = work => done,
        }
    }

    /// Lets the last handlers run after an abrupt end. They borrow the model, so they keep the next instance waiting.
    ///
    /// A running handler has [`WIND_DOWN`], and its `disconnect` as long again. After that, this returns the first arrival,
    /// and the caller drops the handlers that are left.
    async fn wind_down(&mut self, arrivals: &mut Arrivals<L>) -> Option<Arrival<L>> {
        let first_waiting = async {
            sleep(2 * WIND_DOWN).await;
            arrivals.recv().await
        };
        tokio::select! {
            biased;
            () = self.finish() => None,
            Some(arrival) = first_waiting => Some(arrival),
        }
    }

    async fn finish(&mut self) {
        while self.all.next().await.is_some() {}
    }
}

/// Waits until an unused instance should end.
async fn idle<L: Live>(instance: &Instance<L>) {
    sleep(instance.registry.options.idle).await;
    if let Some(document) = &instance.document {
        document.finish_chores(instance).await;
    }
}

/// Runs the user's code for one arrival: the handlers of a connection, or the function of a route.
async fn attend<L: Live>(instance: &Instance<L>, arrival: Arrival<L>, has_input: watch::Receiver<()>) {
    let refusal = instance.stage().refusal().cloned();
    if let Some(end) = refusal {
        return arrival.refuse(&end);
    }

    match arrival {
        Arrival::Use(function) => match instance.admit(0).await {
            Ok(_share) => instance.watched_call("with", || function(Ok(instance))),
            Err(end) => function(Err(*end.error)),
        },
        // This client has left during the load, without a word.
        Arrival::Connect { outbox, input, .. } if outbox.is_closed() && input.is_empty() => {}
        Arrival::Connect { outbox, peer, input } => {
            let connection = instance.add(outbox, peer);
            let _counted = CountedConnection::new(instance);
            connection.serve(instance, input, has_input).await;
        }
    }
}

/// Counts a connection in the metrics and on the page, until its handlers have ended or are dropped.
struct CountedConnection<'a, L: Live>(&'a Instance<L>);

impl<'a, L: Live> CountedConnection<'a, L> {
    fn new(instance: &'a Instance<L>) -> Self {
        instance.registry.connections.inc();
        instance.registry.reporter.record.count(instance.key(), |it| it.connections += 1);
        Self(instance)
    }
}

impl<L: Live> Drop for CountedConnection<'_, L> {
    fn drop(&mut self) {
        let instance = self.0;
        instance.registry.connections.dec();
        instance.registry.reporter.record.count(instance.key(), |it| it.connections -= 1);
    }
}
