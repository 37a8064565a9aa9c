//! Reads all that is stored of one object: its row, logs and maps, timers, messages, tasks, outputs and results.

use super::{Inspector, Output, Summary, list};
use crate::objects::entries::Place;
use crate::objects::evidence::{Evidence, LastFailure};
use crate::objects::messages::MessageId;
use crate::objects::operations::{ARGUMENTS_PREFIX, KEYED_PREFIX};
use crate::objects::tasks::{METHOD_PREFIX, NEVER, task_of};
use crate::objects::{Error, ObjectId, RESULTS_KEPT_MS};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The most logs and maps that are read of one object.
pub const MAX_COLLECTIONS: usize = 32;
/// The most entries of one log or map whose sizes are added up. Unlike a count, that reads the rows themselves.
const MAX_MEASURED: u64 = 10_000;
/// The characters that are read of an entry, or of a message's arguments.
pub(super) const MAX_VALUE_CHARS: u32 = 1000;
/// The most characters that are read of a state. A service can store no more.
pub const MAX_STATE_CHARS: u32 = 4 << 20;
/// The search for logs and maps begins at this name. That skips the outputs of tasks, whose names begin with `#`.
const FIRST_NAME: &str = "$";

pub(super) const OF_OBJECT: &str = "namespace = $1 AND kind = $2 AND key = $3";
pub(super) const OF_LIFE: &str = "life = (SELECT life FROM lives WHERE namespace = $1 AND kind = $2 AND key = $3)";

/// How much to read of an object. `None` leaves that part out.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extent {
    /// Reads the row and counts the results. The number is the most characters or bytes of the state.
    pub state_chars: Option<u32>,
    /// Reads the logs and maps. The number is the most entries of each.
    pub entries: Option<u32>,
    /// Reads the timers, messages and tasks. The number is the most of each sort.
    pub sent: Option<u32>,
    /// Reads the outputs of tasks. The number is the most outputs.
    pub outputs: Option<u32>,
}

impl Extent {
    /// The whole state, and up to `limit` items of each list. The outputs of tasks are left out.
    #[must_use]
    pub const fn all(limit: u32) -> Self {
        Self { state_chars: Some(MAX_STATE_CHARS), entries: Some(limit), sent: Some(limit), outputs: None }
    }
}

/// The row of an object.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct StoredRow {
    /// The fields that a list of objects shows too.
    #[serde(flatten)]
    pub summary: Summary,
    /// Its state, if that is JSON.
    pub json: Option<String>,
    /// Any other state, in hexadecimal.
    pub hex: Option<String>,
    /// How often its alarm has failed in a row.
    pub alarm_failures: u32,
    /// When the pause of its alarm ends.
    pub alarm_retry_at: Option<i64>,
    /// Why its alarm failed last.
    #[serde(skip)]
    pub alarm_evidence: Option<Evidence>,
}

/// The bytes of stored values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// The sum of those that were measured.
    pub bytes: u64,
    /// Whether there are more values than were measured.
    pub is_partial: bool,
}

/// A log or a map that has entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collection {
    /// Its name.
    pub name: String,
    /// Whether it is a log.
    pub is_log: bool,
    /// How many entries it has, up to [`MAX_COUNTED`](super::MAX_COUNTED).
    pub count: u64,
    /// The size of its entries.
    pub size: Size,
    /// The last entries of a log, or the first of a map, in order.
    pub entries: Vec<EntryStart>,
}

/// An entry with the start of its value.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct EntryStart {
    place: String,
    /// The size of the whole value.
    pub bytes: u64,
    /// JSON text, or the start of it.
    pub value: String,
}

impl EntryStart {
    /// Its number or its key.
    #[must_use]
    pub fn place(&self) -> Place {
        Place(self.place.clone())
    }
}

/// A waiting message or timer that an object has sent, or a task that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Sent {
    /// Its id.
    pub id: MessageId,
    /// The receiver's kind.
    pub to_kind: String,
    /// The receiver's key.
    pub to_key: String,
    /// The method to run.
    pub method: String,
    /// A JSON array as text, or the start of it.
    pub args: String,
    /// The size of all arguments.
    pub bytes: u64,
    /// The time of a timer. For a message, when it was sent.
    pub due: i64,
    /// The name of a timer.
    pub name: Option<String>,
    /// How often it has failed.
    pub failures: u32,
    /// When its pause ends.
    pub retry_at: Option<i64>,
    /// Why it failed last.
    pub error: Option<LastFailure>,
    /// The record of a task that has had an attempt.
    pub task: Option<String>,
}

impl Sent {
    /// Whether it has failed, and does not run again until an operator retries it.
    #[must_use]
    pub fn awaits_operator(&self) -> bool {
        self.failures > 0 && self.retry_at.unwrap_or(self.due) >= NEVER
    }

    /// Whether it has failed, and is or will be tried again. A task that an operator has retried since is not failing.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        let is_retried_task = task_of(&self.method).is_some() && self.retry_at == Some(self.due);
        self.failures > 0 && !self.awaits_operator() && !is_retried_task
    }
}

/// What is stored of one object. The parts are read one after the other, so a turn may commit between them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Details {
    /// Its row. Results and messages may be there without one.
    pub row: Option<StoredRow>,
    /// Up to [`MAX_COLLECTIONS`] of its logs and maps, in the order of their names.
    pub collections: Vec<Collection>,
    /// Whether it has more logs or maps than those.
    pub has_more_collections: bool,
    /// How many timers it has, and the first of them. Those that have failed come first.
    pub timers: (u64, Vec<Sent>),
    /// Its messages, counted and listed like `timers`.
    pub messages: (u64, Vec<Sent>),
    /// Its tasks, counted and listed like `timers`.
    pub tasks: (u64, Vec<Sent>),
    /// How many outputs of its tasks are kept, and the latest of them.
    pub outputs: (u64, Vec<Output>),
    /// How many results and outcomes are stored under idempotency keys.
    pub results: u64,
}

impl Details {
    /// The size of the state, the logs and the maps, as far as they were read.
    #[must_use]
    pub fn size(&self) -> Size {
        let state = self.row.as_ref().map_or(0, |row| row.summary.bytes);
        Size {
            bytes: state + self.collections.iter().map(|it| it.size.bytes).sum::<u64>(),
            is_partial: self.has_more_collections || self.collections.iter().any(|it| it.size.is_partial),
        }
    }
}

#[derive(Deserialize)]
struct FirstEntry {
    name: String,
    place: String,
}

impl Inspector {
    /// Reads the object `id` of `shard`. What `extent` leaves out is empty.
    pub async fn details(&self, namespace: &str, id: &ObjectId, shard: u32, extent: Extent) -> Result<Details, Error> {
        let object = [namespace, &id.kind, &id.key];
        let mut details = Details::default();
        let has_effects = self.has_table("lives").await?;

        if let Some(chars) = extent.state_chars {
            details.row = self.row(&object, chars).await?;
            details.results = self.results(&object, has_effects).await?;
        }
        if !has_effects {
            return Ok(details);
        }

        if let Some(limit) = extent.entries {
            (details.collections, details.has_more_collections) = self.collections(object, limit).await?;
        }
        if let Some(limit) = extent.sent {
            let timed = |like| format!("{OF_LIFE} AND life IS NOT NULL AND method {like} '{METHOD_PREFIX}%'");
            details.timers = self.sent(&timed("NOT LIKE"), "due_at", &object, limit).await?;
            details.tasks = self.sent(&timed("LIKE"), "due_at", &object, limit).await?;
            let of_sender = format!("{OF_OBJECT} AND shard = {shard} AND number IS NOT NULL");
            details.messages = self.sent(&of_sender, "to_kind, to_key, number", &object, limit).await?;
        }
        if let Some(limit) = extent.outputs {
            details.outputs = self.outputs(object, limit).await?;
        }
        Ok(details)
    }

    async fn results(&self, object: &[&str], has_outcomes: bool) -> Result<u64, Error> {
        let results = self.count(&format!("FROM results WHERE {OF_OBJECT} AND idempotency_key <> ''"), object).await?;
        // `;` is the character after `:`, so this range has the ids that begin with `key:`.
        let keyed = format!(
            "FROM outcomes WHERE {OF_OBJECT} AND id >= '{KEYED_PREFIX}' AND id < 'key;' \
             AND id NOT LIKE '{ARGUMENTS_PREFIX}%'"
        );
        Ok(results + if has_outcomes { self.count(&keyed, object).await? } else { 0 })
    }

    async fn row(&self, object: &[&str], chars: u32) -> Result<Option<StoredRow>, Error> {
        let fields = format!(
            "{}, 'json', {}, 'hex', {}, 'alarm_failures', alarm_failures, 'alarm_retry_at', {}",
            self.summary_fields().await?,
            (self.dialect.start)("state", chars),
            (self.dialect.hex)(&format!("substr(bytes, 1, {chars})")),
            (self.dialect.millis)("alarm_retry_at")
        );
        let mut row: Option<StoredRow> =
            self.rows(&fields, &format!("FROM objects WHERE {OF_OBJECT}"), object).await?.pop();

        if let Some(row) = &mut row
            && let (Some(_), Some(pause_end)) = (row.summary.alarm, row.alarm_retry_at)
        {
            row.alarm_evidence = self.alarm_evidence(object, pause_end).await?;
        }
        Ok(row)
    }

    async fn alarm_evidence(&self, object: &[&str], pause_end: i64) -> Result<Option<Evidence>, Error> {
        // Evidence with any other expiry belongs to an earlier pause.
        let expected = pause_end.saturating_add(RESULTS_KEPT_MS);
        let expiry = (self.dialect.millis)("expires_at");
        let from = format!("FROM results WHERE {OF_OBJECT} AND idempotency_key = '' AND {expiry} = {expected}");
        let json = self.values::<String>("CAST(result AS TEXT)", &from, object).await?.pop();
        Ok(json.as_deref().and_then(Evidence::from_json))
    }

    /// The fields of an [`EntryStart`], for a row of `stored_entries`.
    pub(super) fn entry_fields(&self) -> String {
        format!("'place', place, 'bytes', bytes, 'value', {}", (self.dialect.start)("value", MAX_VALUE_CHARS))
    }

    /// The object's logs and maps, and whether it has more than [`MAX_COLLECTIONS`].
    ///
    /// Each log or map is found by one index lookup. The places of a log begin with `l`, and those of a map with `m`.
    async fn collections(&self, object: [&str; 3], limit: u32) -> Result<(Vec<Collection>, bool), Error> {
        let [namespace, kind, key] = object;
        let next =
            format!("FROM stored_entries WHERE {OF_LIFE} AND (name, place) >= ($4, $5) ORDER BY name, place LIMIT 1");
        let mut found = Vec::<Collection>::new();
        loop {
            // Find the first entry after all places of the last collection.
            let (name, place) =
                found.last().map_or((FIRST_NAME, ""), |last| (&*last.name, if last.is_log { "m" } else { "n" }));
            let first = self.rows("'name', name, 'place', place", &next, &[namespace, kind, key, name, place]).await?;
            let Some(FirstEntry { name, place }) = first.into_iter().next() else { return Ok((found, false)) };
            if found.len() == MAX_COLLECTIONS {
                return Ok((found, true));
            }

            // Read the end of a log, or the start of a map.
            let is_log = place.starts_with('l');
            let parameters = [namespace, kind, key, &name];
            let (places, order) = if is_log { ("place < 'm'", "DESC") } else { ("place >= 'm'", "ASC") };
            let from = format!("FROM stored_entries WHERE {OF_LIFE} AND name = $4 AND {places}");
            let fields = self.entry_fields();
            let mut entries: Vec<EntryStart> =
                self.rows(&fields, &format!("{from} ORDER BY place {order} LIMIT {limit}"), &parameters).await?;
            entries.sort_by(|one, other| one.place.cmp(&other.place));

            let count = self.count(&from, &parameters).await?;
            let size = self.size(&from, &parameters, count).await?;
            found.push(Collection { name, is_log, count, size, entries });
        }
    }

    /// Adds up the sizes of the first entries in `from`, which has `count` of them.
    async fn size(&self, from: &str, parameters: &[&str], count: u64) -> Result<Size, Error> {
        // A count that has stopped at its bound must not pass for that of all entries.
        let most = MAX_MEASURED.min(self.max_counted.saturating_sub(1));
        let first = format!("FROM (SELECT bytes {from} ORDER BY place LIMIT {most}) measured");
        let bytes = self.values("coalesce(sum(bytes), 0)", &first, parameters).await?.pop().unwrap_or(0);
        Ok(Size { bytes, is_partial: count > most })
    }

    /// Reads the rows of `messages` with these `ids`, in an `order`. Each has the fields of a [`Sent`], and those of a
    /// [`Work`](super::Work).
    ///
    /// The ids come from a statement of their own. A join with that statement could keep a plan that was made while the
    /// table was small, and read all of it.
    pub(super) async fn read_sent<T: DeserializeOwned>(&self, ids: &[MessageId], order: &str) -> Result<Vec<T>, Error> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }

        let millis = self.dialect.millis;
        let args = (self.dialect.start)("args", MAX_VALUE_CHARS);
        let task = self.task_record().await?;
        let fields = format!(
            "'kind', kind, 'key', key, 'id', id, 'to_kind', to_kind, 'to_key', to_key, 'method', method, \
             'args', {args}, 'bytes', octet_length(CAST(args AS TEXT)), \
             'due', {}, 'name', name, 'failures', failures, 'retry_at', {}, 'error', error, \
             'task', CAST({task} AS TEXT)",
            millis("due_at"),
            millis("retry_at")
        );
        let ids = list(ids, ToString::to_string);
        self.rows(&fields, &format!("FROM messages WHERE id IN ({ids}) {order}"), &[]).await
    }

    /// Counts the messages that meet the condition `which`, and reads up to `limit` of them. Those that have failed
    /// most often come first.
    async fn sent(&self, which: &str, order: &str, object: &[&str], limit: u32) -> Result<(u64, Vec<Sent>), Error> {
        let from = format!("FROM messages WHERE {which}");
        let order = format!("ORDER BY failures DESC, {order}");

        let count = self.count(&from, object).await?;
        let ids = self.values("id", &format!("{from} {order} LIMIT {limit}"), object).await?;
        Ok((count, self.read_sent(&ids, &order).await?))
    }
}
