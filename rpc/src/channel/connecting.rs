//! One failed connection attempt fails every call that waited for it.
//!
//! A channel queues its calls, and would make one attempt for each in turn. At a host that drops packets, the hundredth
//! call would wait for a hundred timeouts. So for a moment after a failure, further attempts get the same error at
//! once, which empties the queue.

use leasehold_model::poison::abort_or_recover;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::Instant;

/// After a failed attempt, further attempts get the same error for a while. That period is a tenth of the time that the
/// failed attempt took, and at most this long.
const MAX_REPEAT: Duration = Duration::from_millis(100);

/// The connection attempts of one channel: the last failure, and until when it is repeated.
#[derive(Clone, Default)]
pub(super) struct Attempts(Arc<Mutex<Option<(Failure, Instant)>>>);

impl Attempts {
    /// Runs `connect`, which has its own deadline, unless an attempt has just failed.
    pub(super) async fn run<T>(self, connect: impl Future<Output = io::Result<T>>) -> Result<T, Failure> {
        let began = Instant::now();
        let last_failure = self.0.lock().unwrap_or_else(abort_or_recover).clone();
        if let Some((failure, until)) = last_failure
            && began < until
        {
            return Err(failure);
        }

        let failure = match connect.await {
            Ok(connection) => return Ok(connection),
            Err(error) => Failure(Arc::new(error)),
        };
        let until = Instant::now() + (began.elapsed() / 10).min(MAX_REPEAT);
        *self.0.lock().unwrap_or_else(abort_or_recover) = Some((failure.clone(), until));
        Err(failure)
    }
}

/// An I/O error that several calls share. Its source is the original error, whose type shows if a
/// certificate was refused.
#[derive(Debug, Clone)]
pub(super) struct Failure(Arc<io::Error>);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for Failure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.0)
    }
}
