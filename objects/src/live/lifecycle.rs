//! Takes one instance through its states: loading, running, stopping and ended (N1).
//!
//! An instance *stops* in order when it is unused, its shard is handed over, or its `event` or `run` fails. A failed
//! turn, a delete or the end of the grace ends it at once, from any state.

use super::attending::{Arrival, Attendant, caught};
use super::end::End;
use super::registry::Registry;
use super::saving::Saver;
use super::{Close, Instance, Live, Loading};
use crate::alarm::holding_shard;
use crate::cache::InUse;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use leasehold_actors::extension::{AnyEntry, LeaseExt};
use leasehold_shards::Lease;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use tokio::sync::{SetOnce, mpsc, watch};
use tokio::task::unconstrained;
use tokio::time::sleep;

pub(super) type Arrivals<L> = mpsc::UnboundedReceiver<Arrival<L>>;

/// The task of one instance. `entry` makes a hand-over wait for it.
pub(super) async fn serve<L: Live>(
    registry: Arc<Registry<L>>,
    object: InUse,
    entry: AnyEntry,
    mut arrivals: Arrivals<L>,
) {
    let id = object.id.clone();
    let lease = object.lease.clone();
    let saver = Saver::new(Arc::clone(&registry.kind), object);

    let mut loading = Loading { is_changed: false, shared: Arc::clone(&registry.shared) };
    let load = async {
        sleep(registry.pause_of(&id.key)).await;
        saver.load::<L>(&mut loading).await.map_err(|error| End::logged(&id, "load", &error))
    };
    let model = match within(&lease, lease.ending(), load).await {
        Ok(model) => model,
        Err(end) => {
            for arrival in registry.remove(&id.key, &end, arrivals) {
                arrival.refuse(&end);
            }
            return;
        }
    };

    let instance = Instance::new(id, model, registry.client.clone(), loading);
    let attendant =
        Attendant { instance: &instance, lease: &lease, connections: &registry.connections, end: SetOnce::new() };
    let mut attended = Attended { attendant: &attendant, all: FuturesUnordered::new() };
    registry.instances.inc();

    let life = holding_shard(live(&saver, &mut attended, &mut arrivals));
    let Err(end) = within(&lease, lease.half_the_grace(), life).await;
    attendant.end.set(end.clone()).ok();
    instance.gate.shut(&end.close);
    instance.close_all(&end.close);
    saver.close();
    drop(entry);

    // Those who have arrived meanwhile get the next instance. The handlers that are left do not delay it.
    for arrival in registry.remove(instance.key(), &end, arrivals) {
        registry.admit(instance.key(), arrival);
    }
    attended.finish().await;
    registry.instances.dec();
}

/// Runs `work` until `deadline`, and only while the lease is valid.
async fn within<T>(
    lease: &Lease,
    deadline: impl Future<Output = ()>,
    work: impl Future<Output = Result<T, End>> + Send,
) -> Result<T, End> {
    let moved = || Err(End::restart(&format!("{lease} is leaving this process")));
    tokio::select! {
        biased;
        () = deadline => moved(),
        ended = lease.guard(lease.watched(work)) => ended.unwrap_or_else(|_| moved()),
    }
}

/// Runs the instance and stops it in order, unless something fails first.
async fn live<L: Live>(
    saver: &Saver,
    attended: &mut Attended<'_, L>,
    arrivals: &mut Arrivals<L>,
) -> Result<Infallible, End> {
    let instance = attended.attendant.instance;
    let background = async {
        if let Err(error) = caught(async { L::run(instance).await }).await {
            instance.fail("run", &error);
        }
        pending().await
    };
    let in_order = async {
        let (stopping, _) = watch::channel(());
        attended.run(arrivals, &stopping).await;
        let end = instance.failure.get().cloned().unwrap_or_else(|| End::restart("the instance has stopped"));
        attended.stop(stopping, &end.close).await;
        Err(end)
    };

    // The handlers come before the save, so that the messages which have arrived together share it. They may use up
    // the time that tokio gives this task, so the save is exempt from that limit.
    tokio::select! {
        biased;
        ended = saver.keep_listening(instance) => ended,
        ended = in_order => ended,
        ended = background => ended,
        never = instance.gate.keep_settling() => match never {},
        ended = unconstrained(saver.keep_saving(instance)) => ended,
    }
}

/// The arrivals that an instance is attending to.
struct Attended<'a, L: Live> {
    attendant: &'a Attendant<'a, L>,
    all: FuturesUnordered<BoxFuture<'a, ()>>,
}

impl<L: Live> Attended<'_, L> {
    /// Takes arrivals, until the instance has been unused for its idle time, has failed, or a hand-over begins.
    async fn run(&mut self, arrivals: &mut Arrivals<L>, stopping: &watch::Sender<()>) {
        let attendant = self.attendant;
        loop {
            let is_unused = self.all.is_empty();
            tokio::select! {
                biased;
                () = attendant.lease.ending() => return,
                _ = attendant.instance.failure.wait() => return,
                Some(arrival) = arrivals.recv() => self.all.push(Box::pin(attendant.attend(arrival, stopping.subscribe()))),
                Some(()) = self.all.next() => {}
                () = sleep(L::options().idle), if is_unused => return,
            }
        }
    }

    async fn stop(&mut self, stopping: watch::Sender<()>, close: &Close) {
        let instance = self.attendant.instance;

        // A handler may outlast the grace, so what clients have seen must not wait for it.
        instance.gate.stop_delaying();

        // Handle the input that has arrived, and let the clients hear what follows from it.
        stopping.send_replace(());
        self.during(stopping.closed()).await;
        self.during(instance.gate.saved()).await;

        // A `disconnect` may change the model again.
        instance.close_all(close);
        self.finish().await;
        instance.gate.saved().await;
    }

    /// Lets the handlers run until `work` is done.
    async fn during(&mut self, work: impl Future<Output = ()>) {
        let handlers = async {
            self.finish().await;
            pending().await
        };
        tokio::select! {
            biased;
            () = handlers => {}
            () = work => {}
        }
    }

    async fn finish(&mut self) {
        while self.all.next().await.is_some() {}
    }
}
