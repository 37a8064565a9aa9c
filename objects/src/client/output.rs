//! Reads the output of a task. The output is followed like a log whose entries are [`OutputEvent`]s.

use super::feeds::{Asker, Feeds};
use super::follow::{Source, Start, follow};
use crate::{Error, TaskFailure};
use futures::{Stream, TryStreamExt};
use leasehold_objects_calls::{OutputRead, Query, WhichTask};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// One of the tasks of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskRef<'a> {
    /// The one with this [id](crate::Turn::start_with_id).
    Id(&'a str),
    /// The one that was last started under this name. A reader with a cursor stays with that cursor's task.
    Name(&'a str),
}

/// One event of a task's output. See [`Remote::output_of`](crate::Remote::output_of).
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Output<V> {
    /// Send it as an event's id, and give it to `output_of` to go on from there.
    pub cursor: Arc<str>,
    /// The decoded event. All readers in one process share it.
    pub event: Arc<OutputEvent<V>>,
}

/// What has happened in a task. As JSON, it has the field `type`, which is `item`, `restart` or `end`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum OutputEvent<V> {
    /// The task has emitted something.
    Item {
        /// The item.
        value: V,
    },
    /// Another attempt begins anew, so discard the items before this.
    Restart {
        /// As [`Task::attempt`](crate::Task::attempt).
        attempt: u32,
    },
    /// The last event.
    End(TaskEnd),
}

/// How a task has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "status", content = "failure", rename_all = "snake_case")]
#[non_exhaustive]
pub enum TaskEnd {
    /// Its function has returned.
    Succeeded,
    /// It has no try left.
    Failed(TaskFailure),
    /// It was cancelled, replaced or dropped.
    Cancelled,
}

/// The output that a reader asks for.
#[derive(Debug, Clone)]
struct OutputSource {
    task: WhichTask,
    /// The name of the reader's definition. `None` reads the output of any.
    definition: Option<Arc<str>>,
}

impl<V: DeserializeOwned> Source<OutputEvent<V>> for OutputSource {
    /// A first read is never shared, because the task's name may have passed to a newer task since that read began.
    const SHARES_FIRST_READ: bool = false;

    fn name(&self) -> Arc<str> {
        format!("{self:?}").into()
    }

    fn query(&self, cursor: Option<String>, _: Option<u32>, wait: bool) -> Query {
        Query::Output(OutputRead { task: self.task.clone(), definition: self.definition.clone(), cursor, wait })
    }

    fn decode(&self, number: u64, text: &str) -> Result<OutputEvent<V>, Error> {
        // Items are numbered from 1, and their text is only the value. Any other event has the number 0, and its text
        // is the whole event, including `type`.
        let event = match number {
            0 => serde_json::from_str(text),
            _ => serde_json::from_str(text).map(|value| OutputEvent::Item { value }),
        };
        event.map_err(|why| Error::InvalidState(format!("output[{number}]: it cannot be decoded: {why}")))
    }

    fn is_last(event: &OutputEvent<V>) -> bool {
        matches!(event, OutputEvent::End(_))
    }
}

/// The events of a task's output, after the cursor `after`. It fails if the first request does.
pub(super) async fn read<V: DeserializeOwned + Send + Sync + 'static>(
    feeds: &Arc<Feeds>,
    asker: &Asker,
    definition: Option<&str>,
    task: TaskRef<'_>,
    after: Option<&str>,
) -> Result<impl Stream<Item = Result<Output<V>, Error>> + use<V>, Error> {
    let task = match task {
        TaskRef::Id(id) => WhichTask::Id(id.to_owned().try_into()?),
        TaskRef::Name(name) => WhichTask::Name(name.into()),
    };
    let source = OutputSource { task, definition: definition.map(Arc::from) };
    let start = after.filter(|it| !it.is_empty()).map_or(Start::Oldest, |it| Start::After(it.into()));
    Ok(follow(feeds, asker, source, start).await?.map_ok(|it| Output { cursor: it.cursor, event: it.value }))
}
