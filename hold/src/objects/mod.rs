//! Loads and commits the application's objects. The application keeps their cache, and runs their methods.
//!
//! This work has a thread and a connection of its own, so that neither a slow store nor a large state delays a claim.

mod drops;
mod ends;
mod order;
pub(crate) mod protocol;
mod runs;
mod server;

pub(crate) use drops::SpeakingTime;
pub(crate) use runs::Takes;
pub(crate) use server::{Arrival, Server, Stream};

use crate::Error;
use crate::connection::Connection;
use crate::protocol::Reply;
use leasehold_objects_calls::Calls;
use leasehold_objects_storage::strikes::{Culprit, store_strike};
use leasehold_objects_storage::{AnyShards, Database, Settings, Storage};
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

/// The most connections that wait for the thread. Each replaces the one before it.
const MAX_ARRIVING: usize = 4;

/// The thread for objects, with its own runtime. Dropping it ends its tasks without waiting for them.
struct Thread(Option<Runtime>);

impl Thread {
    fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.0.as_ref().expect("only `drop` takes it").spawn(work)
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, leasehold_objects_storage::Error>> + Send + 'static,
    ) -> Result<T, Error> {
        match self.spawn(work).await {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(leasehold_objects_storage::Error::StoreUnavailable(why))) => Err(Error::Unreachable(why)),
            Ok(Err(error)) => Err(Error::InvalidOption(error.to_string())),
            Err(error) => Err(Error::Failed(format!("store: {error}"))),
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// An open connection to the store, for the time before the holder has joined the cluster.
pub(crate) struct Connected {
    database: Database,
    thread: Thread,
}

impl Connected {
    pub(crate) async fn to(store: Settings) -> Result<Self, Error> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("objects").enable_all().build();
        let thread = Thread(Some(runtime.map_err(|error| Error::Failed(format!("no thread for the store: {error}")))?));

        Ok(Self { database: thread.run(store.connect()).await?, thread })
    }

    /// Begins to serve the objects of `shards`.
    pub(crate) async fn start(self, shards: AnyShards) -> Result<Objects, Error> {
        let Self { database, thread } = self;
        let (connections, arriving) = mpsc::channel(MAX_ARRIVING);
        let start = async move {
            let storage = database.start(&shards).await?;
            let speaking = SpeakingTime::default();
            let restores = storage.restores();
            let calls = Calls::start(&storage, &shards);
            tokio::spawn(Server::new(Arc::clone(&storage), calls, shards, speaking.clone()).run(arriving));
            Ok((storage, restores, speaking))
        };

        let (storage, restores, speaking) = thread.run(start).await?;
        Ok(Objects { connections, restores, speaking, storage, thread })
    }
}

/// The session's handle to the thread for objects, which serves until this is dropped.
pub(crate) struct Objects {
    connections: mpsc::Sender<Arrival>,
    restores: watch::Receiver<u64>,
    speaking: SpeakingTime,
    storage: Arc<Storage>,
    thread: Thread,
}

impl Objects {
    pub(crate) fn note_claim(&self) {
        self.speaking.note_claim();
    }

    pub(crate) fn holds_keys(&self) -> bool {
        self.storage.holds_keys()
    }

    /// Stores a strike in the background. The holder leaves only afterwards, but its shards do not wait.
    pub(crate) fn strike(&self, culprit: Culprit, shards: &AnyShards) {
        let storage = Arc::clone(&self.storage);
        let leave = shards.delay_leave();
        shards.note_strike();
        self.thread.spawn(async move {
            let (store, namespace) = storage.store();
            store_strike(&**store, namespace, &culprit).await;
            drop(leave);
        });
    }

    /// The number of the latest `drop_cache`. The answers to claims carry it, because an application that wakes from a
    /// stall must drop its cache before it serves again.
    pub(crate) fn last_drop(&self) -> Option<u64> {
        let number = *self.restores.borrow();
        if number > 0 { Some(number) } else { None }
    }

    /// Moves a connection to the thread, which answers with `hello`. If that fails, the application connects again.
    pub(crate) fn accept(&self, connection: Connection, hello: Reply, takes: Takes) {
        let connections = self.connections.clone();
        tokio::spawn(async move {
            match connection.into_stream().await {
                Ok(stream) => {
                    drop(connections.try_send(Arrival { stream: Stream::Socket(stream), hello: Some(hello), takes }))
                }
                Err(error) => tracing::warn!(%error, "a connection for objects is closed"),
            }
        });
    }
}
