//! Bounds the input of an instance that is being handled, or is not saved yet (N6).
//!
//! Each message takes a *share* of the budget before its handler runs, first come, first served. If changes are unsaved
//! when the handler ends, the share stays taken until their save begins.

use super::gate::Gate;
use crate::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{self, Notify};
use tokio::time::timeout;

/// The most bytes of messages that share a save. A larger message has a save to itself.
pub(crate) const BUDGET_BYTES: usize = 256 << 10;
/// A turn may have 1,000 sends and events. This leaves eight for each message.
pub(crate) const MAX_MESSAGES: usize = 125;
const LEAST_SHARE_BYTES: usize = BUDGET_BYTES / MAX_MESSAGES;
/// Messages above this size are handled one at a time.
pub(crate) const LARGE_BYTES: usize = BUDGET_BYTES / 2;
/// A handler that has run this long gives its share back, so that it holds up no other connection.
pub(crate) const SLOW_HANDLER: Duration = Duration::from_millis(500);

/// The shares that are taken. Slow handlers may bring their sum above the budget.
#[derive(Default)]
struct Taken {
    by_handlers: usize,
    unsaved: usize,
}

pub(super) struct Budget {
    gate: Arc<Gate>,
    taken: Mutex<Taken>,
    has_changed: Notify,
    /// Locked by the first message that waits for its share. Its waiters are the queue.
    queue: sync::Mutex<()>,
    /// Locked by a large message, before it joins the queue and until its handler has ended.
    large: sync::Mutex<()>,
}

impl Budget {
    pub fn new(gate: Arc<Gate>) -> Self {
        Self {
            gate,
            taken: Mutex::default(),
            has_changed: Notify::new(),
            queue: sync::Mutex::default(),
            large: sync::Mutex::default(),
        }
    }

    /// Waits until a message of `size` bytes may be handled.
    pub async fn take(&self, size: usize) -> Share<'_> {
        let bytes = size.clamp(LEAST_SHARE_BYTES, BUDGET_BYTES);
        let large = if size > LARGE_BYTES { Some(self.large.lock().await) } else { None };
        // `lock` uses up some of the time that tokio gives the task, so fewer messages would share a save.
        let _first = match self.queue.try_lock() {
            Ok(first) => first,
            Err(_) => self.queue.lock().await,
        };

        loop {
            self.gate.has_room().await;
            let has_changed = self.has_changed.notified();
            if self.try_take(bytes) {
                return Share { budget: self, bytes, is_given_back: false, _large: large };
            }
            self.gate.hurry();
            has_changed.await;
        }
    }

    pub fn begin_save(&self) {
        self.change(|taken| taken.unsaved = 0);
    }

    fn try_take(&self, bytes: usize) -> bool {
        let mut taken = lock(&self.taken);
        let fits = taken.by_handlers + taken.unsaved + bytes <= BUDGET_BYTES;
        if fits {
            taken.by_handlers += bytes;
        }
        fits
    }

    fn change(&self, change: impl FnOnce(&mut Taken)) {
        change(&mut lock(&self.taken));
        self.has_changed.notify_waiters();
    }
}

/// The share of one message. Drop it when the handler has ended.
pub(super) struct Share<'a> {
    budget: &'a Budget,
    bytes: usize,
    is_given_back: bool,
    _large: Option<sync::MutexGuard<'a, ()>>,
}

impl Share<'_> {
    /// Runs the message's handler. The timer is set only if that has to wait.
    pub async fn during<T>(mut self, mut handler: impl Future<Output = T> + Unpin) -> T {
        if let Ok(result) = timeout(SLOW_HANDLER, &mut handler).await {
            return result;
        }

        self.is_given_back = true;
        self.budget.change(|taken| taken.by_handlers -= self.bytes);
        handler.await
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let is_unsaved = self.budget.gate.is_changed();
        self.budget.change(|taken| {
            if !self.is_given_back {
                taken.by_handlers -= self.bytes;
            }
            if is_unsaved {
                taken.unsaved += self.bytes;
            }
        });
    }
}
