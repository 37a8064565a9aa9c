//! Runs the service's code where it can delay neither the lease nor other shards.
//!
//! A callback may block its thread. As an ordinary task it would then hold up a worker of the runtime, and the tasks
//! queued there. So each poll of it runs on the blocking pool.

use crate::host::Host;
use crate::{Handler, scope};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::Notify;
use tokio::task::{JoinError, spawn_blocking};

/// The waker of the isolated work. It tells the task that drives the work to poll again.
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Spawns `work` on the service's runtime. If the handler may block, each poll runs on the blocking pool (E7), and takes a
/// thread only while it lasts.
///
/// The result is an error if `work` panicked or the runtime shut down. Dropping the returned future does not stop `work`.
pub(crate) fn spawn<H, F>(host: &Host<H>, work: F) -> impl Future<Output = Result<F::Output, JoinError>> + use<H, F>
where
    H: Handler,
    F: Future<Output: Send> + Send + 'static,
{
    // The work belongs to no request, so it gets no scope.
    let mut work = Box::pin(scope::CURRENT.scope(None, work));
    let task = host.runtime.spawn(async move {
        if !H::MAY_BLOCK {
            return Ok(work.await);
        }

        let woken = Arc::new(Woken(Notify::new()));
        loop {
            let waker = Waker::from(Arc::clone(&woken));
            let polled = spawn_blocking(move || match work.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(output) => ControlFlow::Break(output),
                Poll::Pending => ControlFlow::Continue(work),
            });
            match polled.await? {
                ControlFlow::Break(output) => return Ok(output),
                ControlFlow::Continue(pending) => work = pending,
            }
            woken.0.notified().await;
        }
    });
    async { task.await? }
}
