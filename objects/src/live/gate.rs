//! Holds an instance's output until what it shows is stored (N2).
//!
//! Output waits in one of two lists: that of the save under way, or that of the next save. A send joins the second list.
//! After the step, [`Gate::settle`] decides whether it may move on. So a send also waits for a change that its step
//! reports after it.

use super::handler::{self, Origin};
use super::outbox::Outbox;
use super::{Close, LiveOptions, Payload};
use crate::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

/// Input waits while this much output is held.
pub(crate) const MAX_HELD_BYTES: usize = 8 << 20;

pub(super) enum Output {
    Send(Arc<Outbox>, Payload, Origin),
    /// Follows all that was sent while the connection's `connect` ran.
    Welcome(Arc<Outbox>),
    /// The sender is dropped once the client has taken the output before it.
    Drain(Arc<Outbox>, oneshot::Sender<()>),
    Close(Arc<Outbox>, Close),
    /// Lets a route return its result.
    Release(oneshot::Sender<()>),
}

/// Who has asked for one save.
#[derive(Default)]
pub(super) struct Reports {
    /// Whether the model has reported a change. If not, the save is only a probe.
    pub by_model: bool,
    /// The connections whose `message` handlers have reported one, by id.
    pub authors: BTreeMap<u64, Arc<Outbox>>,
}

#[derive(Default)]
struct Held {
    outputs: Vec<Output>,
    bytes: usize,
}

impl Held {
    fn push(&mut self, output: Output) {
        let payload_bytes = if let Output::Send(_, payload, _) = &output { payload.size() } else { 0 };
        self.bytes += payload_bytes + size_of::<Output>();
        self.outputs.push(output);
    }

    /// `burst` is a number that no other release of this gate has.
    fn release(self, burst: u64) {
        for output in self.outputs {
            match output {
                Output::Send(outbox, payload, origin) => outbox.push(payload, origin, burst),
                Output::Welcome(outbox) => outbox.welcome(burst),
                Output::Drain(outbox, drained) => outbox.drop_when_taken(drained),
                Output::Close(outbox, close) => outbox.close(close),
                // This fails only if the route's caller has left.
                Output::Release(release) => _ = release.send(()),
            }
        }
    }
}

#[derive(Default)]
struct State {
    /// The output of the save that is under way. `None` if no save is.
    of_this_save: Option<Held>,
    of_next_save: Held,
    /// When the oldest unsaved change was reported.
    changed_at: Option<Instant>,
    /// Of the next save.
    reports: Reports,
    /// Whether the next save must not wait for its delay.
    is_urgent: bool,
    /// Whether no further save may wait for its delay.
    is_stopping: bool,
    saves_begun: u64,
    releases: u64,
    is_shut: bool,
}

impl State {
    fn release(&mut self, held: Held) {
        self.releases += 1;
        held.release(self.releases);
    }

    fn saves_done(&self) -> u64 {
        self.saves_begun - u64::from(self.of_this_save.is_some())
    }

    fn held_bytes(&self) -> usize {
        self.of_next_save.bytes + self.of_this_save.as_ref().map_or(0, |it| it.bytes)
    }
}

pub(super) struct Gate {
    state: Mutex<State>,
    save_delay: Option<Duration>,
    /// Wakes [`Self::keep_settling`].
    has_output: Notify,
    /// Wakes all that wait in [`Self::until`].
    progress: Notify,
}

impl Gate {
    pub fn new(options: &LiveOptions) -> Self {
        Self {
            state: Mutex::default(),
            save_delay: options.save_delay,
            has_output: Notify::new(),
            progress: Notify::new(),
        }
    }

    pub fn hold(&self, output: Output) {
        let state = &mut *lock(&self.state);
        if state.is_shut {
            return;
        }

        if state.of_next_save.outputs.is_empty() {
            self.has_output.notify_one();
        }
        state.of_next_save.push(output);
    }

    /// The model has changed.
    pub fn changed(&self) {
        let mut state = lock(&self.state);
        state.reports.by_model = true;
        if let Some(author) = handler::author() {
            state.reports.authors.insert(author.id, author);
        }
        self.need_save(&mut state);
    }

    /// Asks for a save at once, although the model has not changed. Only later output waits for it.
    pub fn probe(&self) {
        self.settle();
        self.need_save(&mut lock(&self.state));
        self.hurry();
    }

    fn need_save(&self, state: &mut State) {
        if state.changed_at.is_none() {
            state.changed_at = Some(Instant::now());
            self.progress.notify_waiters();
        }
    }

    /// Whether a change waits for a save to begin.
    pub fn is_changed(&self) -> bool {
        lock(&self.state).changed_at.is_some()
    }

    /// Settles after each step that has sent something. It must run in the instance's task, and so between steps.
    pub async fn keep_settling(&self) -> std::convert::Infallible {
        loop {
            self.has_output.notified().await;
            self.settle();
        }
    }

    /// Moves the output on that waits for no unsaved change. Call it only between steps.
    pub fn settle(&self) {
        let state = &mut *lock(&self.state);
        let sends_at_once = self.save_delay.is_some() && !state.is_stopping;
        if state.changed_at.is_some() && !sends_at_once {
            return;
        }

        let settled = std::mem::take(&mut state.of_next_save);
        match &mut state.of_this_save {
            Some(held) if !sends_at_once => {
                held.bytes += settled.bytes;
                held.outputs.extend(settled.outputs);
            }
            Some(_) | None => {
                state.release(settled);
                self.progress.notify_waiters();
            }
        }
    }

    /// Waits until a save should begin.
    pub async fn save_is_due(&self) {
        let changed_at = self.until(|state| state.changed_at).await;
        let Some(delay) = self.save_delay else { return };
        tokio::select! {
            () = sleep(delay.saturating_sub(changed_at.elapsed())) => {}
            () = self.wait_for(|state| state.is_urgent || state.is_stopping) => {}
        }
    }

    /// Call this in the step that runs the user's `save`, before it.
    pub fn begin_save(&self) -> Reports {
        self.settle();
        let state = &mut *lock(&self.state);
        state.of_this_save = Some(std::mem::take(&mut state.of_next_save));
        state.saves_begun += 1;
        state.changed_at = None;
        state.is_urgent = false;
        std::mem::take(&mut state.reports)
    }

    /// The save is durable.
    pub fn end_save(&self) {
        let state = &mut *lock(&self.state);
        let held = state.of_this_save.take().unwrap_or_default();
        state.release(held);
        self.progress.notify_waiters();
    }

    /// Saves each change at once from now on, and lets output wait for that.
    pub fn stop_delaying(&self) {
        lock(&self.state).is_stopping = true;
        self.progress.notify_waiters();
    }

    /// Waits until every change so far is stored, and all output so far is released.
    pub async fn saved(&self) {
        self.settle();
        let needed = {
            let state = lock(&self.state);
            state.saves_begun + u64::from(state.changed_at.is_some())
        };
        self.wait_for(|state| state.saves_done() >= needed).await;
    }

    /// Waits until the held output is below its bound.
    pub async fn has_room(&self) {
        self.wait_for(|state| state.held_bytes() < MAX_HELD_BYTES).await;
    }

    /// Drops the output that waits for a save, because none will follow. A connection whose close was held gets `close`.
    pub fn give_up_saving(&self, close: &Close) {
        self.settle();
        let state = &mut *lock(&self.state);
        state.changed_at = None;

        let lists = [state.of_this_save.take().unwrap_or_default(), std::mem::take(&mut state.of_next_save)];
        for output in lists.into_iter().flat_map(|held| held.outputs) {
            if let Output::Close(outbox, _) = output {
                outbox.close(close.clone());
            }
        }
    }

    /// Releases the output that waits for no save. Drops the rest, and all later output.
    pub fn shut(&self, close: &Close) {
        self.give_up_saving(close);
        lock(&self.state).is_shut = true;
        self.progress.notify_waiters();
    }

    /// Ends the delay of the next save, if there are changes for one.
    pub fn hurry(&self) {
        let mut state = lock(&self.state);
        if state.changed_at.is_some() && !state.is_urgent {
            state.is_urgent = true;
            self.progress.notify_waiters();
        }
    }

    async fn wait_for(&self, holds: impl Fn(&State) -> bool) {
        self.until(|state| holds(state).then_some(())).await;
    }

    async fn until<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        loop {
            // This future is created before the check, so that it misses no change after the check.
            let progress = self.progress.notified();
            if let Some(found) = find(&lock(&self.state)) {
                return found;
            }
            progress.await;
        }
    }
}
