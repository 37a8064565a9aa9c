//! Buffers the items that an attempt emits, and sends them to the key's owner.
//!
//! A commit for each item would be slow, and would keep the database busy. So items share commits: one batch is under
//! way at a time, and the items that are emitted until the next is due form that batch. A task that emits faster than
//! full batches can be stored is made to wait.

use super::begin::Slot;
use super::rules::End;
use super::{StopReason, Tasks, ended};
use crate::wire::Emit;
use leasehold_objects_storage::Error;
use leasehold_objects_storage::limits::{MAX_VALUE_BYTES, check_json};
use leasehold_persistence::objects::outputs::Offset;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The least time from one batch of items to the next, unless the buffer is full or the attempt has ended.
const BATCH_EVERY: Duration = Duration::from_millis(100);
/// The most items and bytes of one batch. `emit` waits while a full batch is buffered.
const BATCH_ITEMS: usize = 1000;
const BATCH_BYTES: usize = MAX_VALUE_BYTES;
/// The most items and bytes in the buffer. Only a task that does not await `emit` reaches these limits.
const MAX_ITEMS: usize = 100_000;
const MAX_BYTES: usize = 64 << 20;

pub(super) type Buffer = watch::Sender<Items>;

#[derive(Default)]
pub(super) struct Items {
    texts: VecDeque<Arc<str>>,
    bytes: usize,
}

impl Items {
    fn push(&mut self, text: Arc<str>) -> Result<(), String> {
        check_json("item", &text, MAX_VALUE_BYTES)?;
        if self.texts.len() >= MAX_ITEMS || self.bytes + text.len() > MAX_BYTES {
            return Err(format!("output: over {MAX_ITEMS} items or {} MiB wait; await each `emit`", MAX_BYTES >> 20));
        }
        self.bytes += text.len();
        self.texts.push_back(text);
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.texts.len() >= BATCH_ITEMS || self.bytes >= BATCH_BYTES
    }

    fn take_batch(&mut self) -> Arc<[Arc<str>]> {
        // The batch may take `BATCH_BYTES` at most. So take items for as long as at least `least_left` bytes stay in
        // the buffer.
        let least_left = self.bytes.saturating_sub(BATCH_BYTES);
        let mut batch = Vec::new();
        while batch.len() < BATCH_ITEMS
            && let Some(text) = self.texts.pop_front_if(|it| self.bytes - it.len() >= least_left)
        {
            self.bytes -= text.len();
            batch.push(text);
        }
        batch.into()
    }
}

impl Tasks {
    /// Adds JSON texts to the output of an attempt, at once. The future waits until the buffer has room for more.
    ///
    /// # Errors
    /// The attempt is over, or its task has no output. An item that is refused also fails the attempt, so no gap goes
    /// unnoticed.
    pub fn emit(
        &self,
        number: u64,
        items: Vec<Arc<str>>,
    ) -> Result<impl Future<Output = Result<(), Error>> + use<>, Error> {
        let progress = self.running(number)?;
        let undeclared = || Error::InvalidField("output: the task's definition declares none".to_owned());
        let buffer = progress.output.as_ref().ok_or_else(undeclared)?;

        let mut pushed = Ok(());
        buffer.send_modify(|it| pushed = items.into_iter().try_for_each(|text| it.push(text)));
        if let Err(why) = pushed {
            progress.end(End::invalid(&why));
            return Err(Error::InvalidState(why));
        }

        let mut buffer = buffer.subscribe();
        Ok(async move {
            let _pause = progress.stopwatch.pause();
            tokio::select! {
                biased;
                _ = buffer.wait_for(|it| !it.is_full()) => Ok(()),
                _ = progress.end.wait() => Err(ended()),
            }
        })
    }

    /// For a test: no item waits for later ones, so what a test finds in an output does not depend on real time.
    pub(crate) fn send_items_at_once(&self) {
        self.state().sends_items_at_once = true;
    }
}

impl Slot {
    /// Stores the output of the task's attempt number `attempt`. Returns when the attempt has ended, and its items are
    /// stored or not needed.
    ///
    /// # Errors
    /// The items cannot be stored. The error is then the attempt's end, whatever its function has returned.
    pub(super) async fn store_output(&self, attempt: u32) -> Result<(), End> {
        let Some(buffer) = &self.progress.output else { return Ok(()) };

        // The remaining items are needed only if the function has finished or timed out.
        let not_needed = async {
            if matches!(self.progress.end.wait().await, End::Finished(_) | End::Stopped(StopReason::Timeout)) {
                std::future::pending().await
            }
        };
        let end = tokio::select! {
            biased;
            () = not_needed => return Ok(()),
            sent = Box::pin(self.send_items(buffer, attempt)) => match sent {
                Ok(()) => return Ok(()),
                Err(Error::AttemptEnded(_)) => End::Stopped(StopReason::Replaced),
                Err(refusal) => End::invalid(&format!("output: {refusal}")),
            },
            why = self.progress.interrupted.wait() => End::Stopped(*why),
        };

        self.progress.end(end.clone());
        Err(end)
    }

    /// Sends batches until the attempt has ended and the buffer is empty. The first batch is sent even if it is empty,
    /// which tells readers that this attempt has begun.
    ///
    /// The first item is sent at once, and so is one that follows a pause. The items of a steady stream wait for each
    /// other (J13).
    async fn send_items(&self, buffer: &Buffer, attempt: u32) -> Result<(), Error> {
        let progress = &self.progress;
        let interval = if self.tasks.state().sends_items_at_once { Duration::ZERO } else { BATCH_EVERY };
        let mut after = Offset { attempt, number: 0 };
        let mut next_batch_at = Instant::now();
        loop {
            let mut emit = Emit { attempt: progress.id, after, items: Arc::default() };
            buffer.send_modify(|it| emit.items = it.take_batch());
            after.number += emit.items.len() as u64;
            if !emit.items.is_empty() {
                next_batch_at = Instant::now() + interval;
            }
            self.tasks.client.emit(&progress.object, emit).await?;

            tokio::select! {
                () = batch_is_due(buffer, next_batch_at) => {}
                _ = progress.end.wait() => {}
            }
            if buffer.borrow().texts.is_empty() {
                return Ok(());
            }
        }
    }
}

/// Returns when `buffer` is full, or has any item at the time `earliest` or later.
async fn batch_is_due(buffer: &Buffer, earliest: Instant) {
    let mut changes = buffer.subscribe();
    if Instant::now() < earliest {
        _ = timeout_at(earliest, changes.wait_for(Items::is_full)).await;
    }
    _ = changes.wait_for(|it| !it.texts.is_empty()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j13_the_buffer_and_its_batches_are_bounded() {
        let largest = format!("\"{}\"", "x".repeat(MAX_VALUE_BYTES - 2));
        for (text, most, batch) in [("1", MAX_ITEMS, BATCH_ITEMS), (&largest, 64, 1)] {
            let (mut items, text) = (Items::default(), Arc::<str>::from(text));
            assert_eq!((0..=most).filter(|_| items.push(text.clone()).is_ok()).count(), most);
            assert_eq!((items.take_batch().len(), items.bytes), (batch, (most - batch) * text.len()));
        }
    }
}
