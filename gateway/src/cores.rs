//! One thread for each core, for the gateway's HTTP/1 connections.
//!
//! A request, its connection and the connection that it is sent on then stay on one thread. On the shared runtime each hop
//! between their tasks may wake another thread, and moves the request to another cache.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::runtime::{Builder, Handle};

/// Sets of connections to one peer. These threads share all but the first, which is for every other thread.
pub(crate) const LANES: usize = 5;

thread_local!(static LANE: Cell<usize> = const { Cell::new(0) });

/// Which set of connections the calling thread uses.
pub(crate) fn lane() -> usize {
    LANE.get()
}

/// The threads. They last as long as the process, because others may use the connections that they have opened.
#[derive(Debug)]
pub struct Cores {
    runtimes: Vec<Handle>,
    turn: AtomicUsize,
}

impl Cores {
    /// The first call starts as many as the current runtime has workers.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn shared() -> io::Result<Arc<Self>> {
        Self::shared_of(Handle::current().metrics().num_workers())
    }

    /// The same with half as many. The application needs more time for a request than the gateway, and a thread that finds
    /// several requests when it wakes spends less on each.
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

    /// Each one's runtime in turn.
    pub fn next(&self) -> &Handle {
        &self.runtimes[self.turn.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()]
    }
}

fn start(number: usize) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name("leasehold-http".to_owned()).spawn(move || {
        LANE.set(1 + number % (LANES - 1));
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(handle)
}
