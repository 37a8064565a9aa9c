//! Takes one instance from its load through its stages to its end (N1).
//!
//! An instance *stops* in order when it is unused, its shard is handed over, or its `event` or `run` fails. An obsolete one
//! is ended by its saver. A failed turn, a delete or the end of the grace ends it at once, from any stage.

use super::closing::{Cause, End};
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
use leasehold_objects_storage::strikes::Sort;
use leasehold_shards::Lease;
use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout_at};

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
        sleep(registry.back_off.pause_of(&key)).await;

        let load = pin!(saver.load::<L>(&mut loading, is_for_connection));
        let loaded = registry.kind.cache.polls.watch(code_of(&id, Step::Load.name()), load).await;
        loaded.map_err(|error| End::of_step(Step::Load, &error))?.ok_or_else(End::deleted)
    };
    let loaded = within(&lease, lease.ending(), Box::pin(load)).await;
    let loaded = loaded.unwrap_or_else(|panic| Err(End::of_step(Step::Load, &panic)));
    registry.reporter.step_ended(&key, Step::Load, loaded.as_ref().err());
    let (model, document) = match loaded {
        Ok(loaded) => loaded,
        Err(end) => {
            let end = end.in_step(Step::Load);
            for arrival in registry.remove(&key, &end, arrivals) {
                // A route's function may import a deleted document, so it gets an instance of its own.
                if end.cause == Cause::Deleted && !arrival.is_connection() {
                    clean_up(&registry, &key, || registry.admit(&key, arrival));
                } else {
                    clean_up(&registry, &key, || arrival.refuse(&end));
                }
            }
            return;
        }
    };

    let instance = Instance::new(Arc::clone(&registry), id, lease.clone(), model, document);
    if loading.is_changed {
        instance.gate.changed();
    }
    let mut attended =
        Attended { instance: &instance, all: FuturesUnordered::new(), with_input: watch::Sender::new(()) };
    registry.instances.inc();
    registry.reporter.record.count(&key, |it| it.instances += 1);

    let life = holding_shard(live(&saver, &mut attended, &mut arrivals));
    let lived = within(&lease, lease.half_the_grace(), Box::pin(life)).await;
    let Err(end) = lived.unwrap_or_else(|panic| Err(clean_up_failed(&registry, &key, &panic)));
    instance.enter(Stage::Ended(end.clone()));
    instance.gate.shut(&end.close);
    instance.close_all(&end.close);
    saver.close();
    drop(entry);

    // Those who have arrived meanwhile get the next instance. The handlers that are left do not delay it.
    for arrival in registry.remove(&key, &end, arrivals) {
        clean_up(&registry, &key, || registry.admit(&key, arrival));
    }
    attended.finish().await;
    drop(attended);
    registry.instances.dec();
    registry.reporter.record.count(&key, |it| it.instances -= 1);
    clean_up(&registry, &key, || drop(instance));
}

/// Runs `work` until `deadline`, and only while the lease is valid. The outer error is a panic in a `Drop` of the user's.
async fn within<T>(
    lease: &Lease,
    deadline: impl Future<Output = ()>,
    work: BoxFuture<'_, Result<T, End>>,
) -> Result<Result<T, End>, MethodError> {
    caught(async {
        tokio::select! {
            biased;
            () = deadline => Ok(Err(End::moved(lease))),
            ended = lease.guard(work) => Ok(ended.unwrap_or_else(|_| Err(End::moved(lease)))),
        }
    })
    .await
}

/// Runs `work`, which may drop values of the user's.
fn clean_up<L: Live>(registry: &Registry<L>, key: &str, work: impl FnOnce()) {
    let ran = call(|| {
        work();
        Ok(())
    });
    if let Err(panic) = ran {
        clean_up_failed(registry, key, &panic);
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
                () = instance.lease.ending() => return End::moved(&instance.lease),
                Some(arrival) = arrivals.recv() => self.add(saver, arrival),
                Some(()) = self.all.next() => {}
                () = idle(instance), if is_unused => return End::unused(),
            }
        }
    }

    fn add(&mut self, saver: &Saver, arrival: Arrival<L>) {
        let instance = self.instance;
        if arrival.is_connection() && saver.refuses_connections() {
            return clean_up(&instance.registry, instance.key(), || arrival.refuse(&End::deleted()));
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
            instance.registry.connections.inc();
            instance.registry.reporter.record.count(instance.key(), |it| it.connections += 1);
            connection.serve(instance, input, has_input).await;
            instance.registry.connections.dec();
            instance.registry.reporter.record.count(instance.key(), |it| it.connections -= 1);
        }
    }
}
