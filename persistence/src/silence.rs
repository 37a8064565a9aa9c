//! A time limit for each exchange with a server, however many exchanges a call needs.
//!
//! A login takes up to seven round trips, and opening a store takes dozens. One limit for the whole call would make a
//! distant server look like a dead one. But a driver does not report its exchanges. So this module watches when the
//! call is woken: a call that waits for a socket is woken whenever the server answers, and never while it is silent.

use futures::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The error of [`timeout`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silent;

/// Notes that the call was woken, and wakes the task that awaits it.
struct Progress {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Progress {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// Awaits `call` for as long as it makes progress. The `limit` begins anew whenever `call` is woken.
///
/// The call's own timers wake it too. So a call that retries in a loop needs a limit of its own.
///
/// # Errors
/// `call` has not been woken for `limit`.
pub async fn timeout<F: Future>(limit: Duration, call: F) -> Result<F::Output, Silent> {
    let progress = Arc::new(Progress { is_woken: AtomicBool::new(true), task: AtomicWaker::new() });
    let waker = Waker::from(Arc::clone(&progress));
    let mut call = pin!(call);
    let mut timer = pin!(sleep(limit));

    poll_fn(|context| {
        progress.task.register(context.waker());
        if progress.is_woken.swap(false, Ordering::AcqRel) {
            if let Poll::Ready(output) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(Ok(output));
            }
            if let Some(deadline) = Instant::now().checked_add(limit) {
                timer.as_mut().reset(deadline);
            }
        }
        timer.as_mut().poll(context).map(|()| Err(Silent))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    const LIMIT: Duration = Duration::from_secs(2);
    const ROUND_TRIP: Duration = Duration::from_millis(300);

    async fn exchange(times: u32) {
        for _ in 0..times {
            sleep(ROUND_TRIP).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn b2_a_call_may_make_any_number_of_exchanges() {
        assert_eq!(timeout(LIMIT, exchange(100)).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn b2_a_call_is_given_up_one_limit_after_its_last_answer_however_busy_its_task_is() {
        for answers in [0, 10] {
            let began = Instant::now();
            let call = async {
                exchange(answers).await;
                pending::<()>().await;
            };
            tokio::select! {
                ended = timeout(LIMIT, call) => assert_eq!(ended, Err(Silent)),
                () = exchange(100) => panic!("other work of the task has counted as an answer"),
            }
            assert_eq!(began.elapsed(), ROUND_TRIP * answers + LIMIT);
        }
    }
}
