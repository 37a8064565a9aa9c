//! Single-threaded runtimes, up to one for each core, for the gateway's HTTP/1 connections.
//!
//! On tokio's shared runtime, each hop between the tasks of a request may wake another thread, and move the request to
//! another core's cache. Here a request, its incoming connection and its outgoing connection stay on one thread.
//!
//! A *lane* is one of several pools of outgoing connections. Each thread always uses the same lane.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::runtime::{Builder, Handle};

/// The number of lanes. The threads of [`Cores`] share lanes 1 and above, and all other threads use lane 0.
pub(crate) const LANES: usize = 5;

thread_local!(static LANE: Cell<usize> = const { Cell::new(0) });

/// The lane of the calling thread.
pub(crate) fn lane() -> usize {
    LANE.get()
}

/// The threads that serve HTTP/1 connections. They last as long as the process, because other threads may use the
/// connections that they have opened.
#[derive(Debug)]
pub struct Cores {
    runtimes: Vec<Handle>,
    turn: AtomicUsize,
}

impl Cores {
    /// Returns the threads of this process. The first call starts as many as the current runtime has workers.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn shared() -> io::Result<Arc<Self>> {
        Self::shared_of(Handle::current().metrics().num_workers())
    }

    /// Like [`Self::shared`], but starts half as many threads, for a gateway that shares its machine with the
    /// application. The application needs more CPU time for a request than the gateway does. Fewer threads are also
    /// more efficient, because each handles several requests per wake-up.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn shared_beside_application() -> io::Result<Arc<Self>> {
        Self::shared_of(Handle::current().metrics().num_workers().div_ceil(2))
    }

    fn shared_of(count: usize) -> io::Result<Arc<Self>> {
        static SHARED: Mutex<Option<Arc<Cores>>> = Mutex::new(None);
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cores) = &*shared {
            return Ok(Arc::clone(cores));
        }

        let runtimes = (0..count).map(start).collect::<io::Result<_>>()?;
        Ok(Arc::clone(shared.insert(Arc::new(Self { runtimes, turn: AtomicUsize::new(0) }))))
    }

    /// The runtime for the next connection, chosen round-robin.
    pub fn next(&self) -> &Handle {
        &self.runtimes[self.turn.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()]
    }
}

/// Starts the thread with this number, and returns its runtime.
fn start(number: usize) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name("leasehold-http".to_owned()).spawn(move || {
        LANE.set(1 + number % (LANES - 1));
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(handle)
}
