//! Lets the runtime send its heartbeat between slow steps.
//!
//! A *step* is one poll of a key's code. A thread of tokio looks at timers and sockets only when it has nothing else to
//! do, or after 61 polls. So steps that are each harmless could keep it from the heartbeat, the probes and the database
//! for minutes. To prevent that, a thread *rests* once its slow steps have taken a second: for a moment, no step begins
//! on it.
//!
//! Each thread keeps its own time. So a step never waits for another thread, which may be blocked for good.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// Shorter steps need no rest, because 61 of them are over soon enough.
const SLOW_STEP: Duration = Duration::from_millis(10);
const REST_AFTER: Duration = Duration::from_secs(1);
const REST: Duration = Duration::from_millis(10);

thread_local! {
    /// How long the slow steps of this thread have taken since its last rest.
    static BUSY: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// When the rest of this thread ends, if it rests.
    static REST_END: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Counts a step that has just run on this thread.
pub(crate) fn count_step(took: Duration) {
    if took < SLOW_STEP {
        return;
    }

    BUSY.set(BUSY.get() + took);
    if BUSY.get() >= REST_AFTER {
        BUSY.set(Duration::ZERO);
        REST_END.set(Some(Instant::now() + REST));
    }
}

/// Returns `value` when a step may begin.
pub(crate) async fn before<T>(value: T) -> T {
    let mut wait = Wait::default();
    poll_fn(|context| wait.poll(context)).await;
    value
}

/// Keeps the steps of one piece of work from beginning on a thread that rests.
#[derive(Default)]
pub(crate) struct Wait {
    timer: Option<Pin<Box<Sleep>>>,
}

impl Wait {
    /// Ready if a step may begin now.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // Tests may run one paused runtime after another on a thread. A rest from an earlier one can end far ahead.
        if REST_END.get().is_some_and(|end| end > Instant::now() + REST) {
            REST_END.set(None);
        }

        if let Some(end) = REST_END.get() {
            // Only the timer ends a rest, and not the clock. A timer that has fired shows that tokio has looked at its
            // sockets too, also if the process had no core for the whole rest.
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(end)));
            if timer.deadline() != end {
                timer.as_mut().reset(end);
            }
            ready!(timer.as_mut().poll(context));
            REST_END.set(None);
        }

        self.timer = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use crate::hangs::{Code, Polls, Role};
    use futures::FutureExt;
    use leasehold_objects_storage::ObjectId;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;
    use tokio::task::JoinSet;

    fn code() -> Arc<Code> {
        Code::new(&ObjectId { kind: "room".into(), key: "a".into() }, "report", Role::Background)
    }

    #[tokio::test]
    async fn u12_timers_run_between_slow_steps_that_are_ready_together() {
        let ticks = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&ticks);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(1)).await;
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });

        let polls = Arc::new(Polls::new());
        let mut steps = JoinSet::new();
        for _ in 0..3 {
            let polls = Arc::clone(&polls);
            let ticks = Arc::clone(&ticks);
            let step = async move {
                std::thread::sleep(super::REST_AFTER / 2);
                ticks.load(Ordering::Relaxed)
            };
            steps.spawn(async move { polls.watch(code(), step.boxed()).await });
        }

        let seen = steps.join_all().await;
        assert!(seen[0] < seen[2], "{seen:?}");
    }

    #[test]
    fn a_rest_does_not_outlast_the_paused_runtime_in_which_it_began() {
        let paused = || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        paused().block_on(async {
            tokio::time::sleep(Duration::from_secs(3600)).await;
            super::count_step(super::REST_AFTER);
        });

        let waited = paused().block_on(async { tokio::time::timeout(2 * super::REST, super::before(())).await });
        assert_eq!(waited, Ok(()));
    }

    #[test]
    fn u12_quick_steps_never_wait_however_many_they_are() {
        for _ in 0..10_000 {
            super::count_step(super::SLOW_STEP / 2);
            assert_eq!(super::before(()).now_or_never(), Some(()));
        }
    }
}
