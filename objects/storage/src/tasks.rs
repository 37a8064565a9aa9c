//! Reads and changes of single tasks, in batches.

use crate::batches::{Answers, Batches, Call};
use crate::limits::MAX_VALUE_BYTES;
use crate::messages::unavailable;
use crate::request::SMALL_BYTES;
use crate::{Error, Storage, shard};
use leasehold_persistence::objects::messages::{Message, MessageId, MessageRead};
use leasehold_persistence::objects::tasks::{Swapped, Task, TaskRead, TaskSwap};
use leasehold_persistence::objects::{Error as StoreError, ObjectStore};
use leasehold_persistence::queue::KeyHash;
use std::sync::Arc;
use tokio::time::sleep;

impl Call for TaskRead {
    type Answer = Option<Task>;

    fn key(&self) -> KeyHash {
        self.0.key()
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.tasks(namespace, calls)
    }
}

impl Call for TaskSwap {
    type Answer = Swapped;

    fn key(&self) -> KeyHash {
        self.id.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        self.change.bytes()
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Swapped> {
        store.swap_tasks(namespace, calls)
    }
}

pub(super) struct Calls {
    reads: Batches<TaskRead>,
    swaps: Batches<TaskSwap>,
}

impl Calls {
    pub fn start(store: &Arc<dyn ObjectStore>, namespace: &Arc<str>) -> Self {
        Self { reads: Batches::start(store, namespace), swaps: Batches::start(store, namespace) }
    }
}

impl Storage {
    /// A task, unless it is gone or cancelled.
    ///
    /// # Errors
    /// [`Error::StoreUnavailable`], after one attempt.
    pub async fn task(&self, shard: u32, id: MessageId, with_args: bool) -> Result<Option<Task>, Error> {
        let read =
            |max_bytes| self.tasks.reads.call(shard, TaskRead(MessageRead { id, max_bytes }), None, self.deadline());
        match read(if with_args { SMALL_BYTES } else { 0 }).await.map_err(unavailable)? {
            Some(Task { timer: Message { args: Err(bytes @ ..=MAX_VALUE_BYTES), .. }, .. }) if with_args => {
                read(bytes).await.map_err(unavailable)
            }
            found => Ok(found),
        }
    }

    /// Changes a task's record by compare-and-swap. It tries for as long as the database is away, so the caller must
    /// bound it.
    ///
    /// Returns `false` if the task has another record, or is gone. That also happens if an earlier try has ended the
    /// task, and its answer was lost.
    ///
    /// # Errors
    /// The database refuses a value.
    pub async fn swap_task(&self, shard: u32, swap: &TaskSwap) -> Result<bool, Error> {
        let mut failures = 0;
        loop {
            match self.tasks.swaps.call(shard, swap.clone(), None, self.deadline()).await {
                Ok(Swapped::Applied) => return Ok(true),
                Ok(Swapped::Conflict) => return Ok(false),
                Err(StoreError::Invalid(why)) => {
                    return Err(Error::InvalidState(format!("the database refuses it: {why}")));
                }
                // The batches have logged why the database fails.
                Ok(Swapped::Locked) | Err(_) => sleep(shard::pause(failures)).await,
            }
            failures = failures.saturating_add(1);
        }
    }
}
