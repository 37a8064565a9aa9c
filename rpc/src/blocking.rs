//! Keeps work that grows with the cluster off the threads that carry renewals.

/// From this many executors on, work on all of them takes about a millisecond.
const MANY_EXECUTORS: usize = 1024;

/// Runs `work`, whose cost follows the number of `executors`. If they are many, it runs on a blocking thread: a busy worker
/// of the runtime can leave every connection unpolled.
///
/// # Panics
/// If `work` does.
pub async fn if_large<T: Send + 'static>(executors: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    if executors < MANY_EXECUTORS {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}
