//! The timeout of an attempt. It stands still while one of its calls waits for long, so that an outage uses no try (J4).

use leasehold_objects_storage::Storage;
use std::time::Duration;
use tokio::sync::watch;

/// Times are those of [`Storage::uptime`].
#[derive(Default)]
struct State {
    /// `None` before the function begins.
    deadline: Option<Duration>,
    pauses: u32,
    paused_at: Duration,
}

#[derive(Default)]
pub(super) struct Timeout(watch::Sender<State>);

/// Holds a timeout until it is dropped.
pub(super) struct Pause<'a>(&'a Timeout, &'a Storage);

impl Timeout {
    pub fn start(&self, deadline: Duration) {
        self.0.send_modify(|state| state.deadline = Some(deadline));
    }

    /// `None` while it stands still.
    pub fn deadline(&self) -> Option<Duration> {
        let state = self.0.borrow();
        state.deadline.filter(|_| state.pauses == 0)
    }

    pub async fn passed(&self, clock: &Storage) {
        let mut changes = self.0.subscribe();
        loop {
            let deadline = self.deadline();
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = clock.sleep_until(deadline.unwrap_or_default()), if deadline.is_some() => return,
            }
        }
    }

    pub fn pause<'a>(&'a self, clock: &'a Storage) -> Pause<'a> {
        self.0.send_modify(|state| {
            if state.pauses == 0 {
                state.paused_at = clock.uptime();
            }
            state.pauses += 1;
        });
        Pause(self, clock)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let Self(Timeout(state), clock) = self;
        state.send_modify(|state| {
            state.pauses -= 1;
            if let (0, Some(deadline)) = (state.pauses, &mut state.deadline) {
                *deadline += clock.uptime().saturating_sub(state.paused_at);
            }
        });
    }
}
