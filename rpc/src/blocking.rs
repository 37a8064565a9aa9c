//! Keeps work that grows with the cluster, such as making its status, off the threads that carry lease renewals.

use crate::platform::Platform;
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// A cluster with at least this many executors counts as large. At this size, one pass over all executors takes about a
/// millisecond.
const MANY_EXECUTORS: usize = 1024;

/// One thread for the whole process, so that such work never takes more than one core. The thread exits when it is
/// idle, and is started again on demand.
static BACKGROUND: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(1).thread_name("leasehold-views").on_thread_start(lower_priority);
    builder.build().expect("a runtime without drivers takes nothing from the system")
});

/// Lowers this thread's priority, so that lease renewals go first. If renewals keep the core busy, this thread still
/// gets a tenth of its time.
fn lower_priority() {
    if let Err(error) = Platform::current().lower_thread_priority() {
        tracing::debug!(%error, "the status is made with the priority of renewals");
    }
}

/// Runs `work`, whose cost grows with the number of `executors`. If they are many, it runs on a thread of low priority,
/// because one busy thread of the runtime can leave every connection unpolled. Dropping this future cancels
/// work that has not begun.
///
/// # Panics
/// If `work` does.
pub async fn if_large<T: Send + 'static>(executors: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    if !is_large(executors) {
        return work();
    }
    let mut task = JoinSet::new();
    task.spawn_blocking_on(work, BACKGROUND.handle());
    task.join_all().await.pop().expect("one task was spawned")
}

pub(crate) const fn is_large(executors: usize) -> bool {
    executors >= MANY_EXECUTORS
}
