//! Reads whole objects, each as it was at one moment, for an export.
//!
//! All reads of a list of keys share one snapshot. A statement returns only the values that are small, so that its answer
//! is bounded. Larger ones are read one by one. Small objects share their statements, and a large one is read in pages.

use super::details::OF_OBJECT;
use super::{Inspector, list};
use crate::objects::entries::Place;
use crate::objects::messages::MessageId;
use crate::objects::outputs::{OutputStatus, STATUS_PREFIX};
use crate::objects::tasks::task_of;
use crate::objects::whole::{Content, Entry, Head, Piece, Timer};
use crate::objects::{Encoded, Error, ObjectId};
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;

/// The most entries or timers in one answer.
const PAGE: u64 = 500;
/// A value with more bytes gets a statement of its own.
const SMALL_BYTES: u64 = 16 << 10;
/// The users' logs and maps. The names of all others begin with `#`, which sorts before `$`.
const OF_USERS: &str = "name >= '$'";

#[derive(Deserialize)]
struct HeadRow {
    key: Arc<str>,
    version: u64,
    changed: Option<i64>,
    alarm: Option<i64>,
    #[serde(flatten)]
    state: StateColumns,
    #[serde(skip)]
    life: LifeRow,
}

/// The default stands for an object without a life.
#[derive(Default, Deserialize)]
struct LifeRow {
    key: Arc<str>,
    id: i64,
    logs: Option<String>,
    /// How many entries and timers it has. Each count stops above [`PAGE`].
    entries: u64,
    timers: u64,
}

/// Both are `None` if the state was left out.
#[derive(Deserialize)]
struct StateColumns {
    json: Option<Arc<str>>,
    hex: Option<String>,
}

#[derive(Deserialize)]
struct EntryRow {
    life: i64,
    name: Arc<str>,
    place: String,
    value: Option<Arc<str>>,
}

#[derive(Deserialize)]
struct TimerRow {
    life: i64,
    id: MessageId,
    to_kind: Arc<str>,
    to_key: Arc<str>,
    method: Arc<str>,
    args: Option<Arc<str>>,
    at: i64,
    name: Option<Arc<str>>,
    /// The status of a task's output.
    output: Option<String>,
}

/// `column` as text, or NULL if it is not small.
fn if_small(column: &str) -> String {
    format!("CASE WHEN octet_length(CAST({column} AS TEXT)) <= {SMALL_BYTES} THEN CAST({column} AS TEXT) END")
}

fn by_life<T>(rows: Vec<T>, life: impl Fn(&T) -> i64) -> HashMap<i64, Vec<T>> {
    let mut lives = HashMap::<i64, Vec<T>>::new();
    for row in rows {
        lives.entry(life(&row)).or_default().push(row);
    }
    lives
}

/// How many of the first `heads` can share the statements for their entries and timers. It is at least one.
fn group_size(heads: &[HeadRow]) -> usize {
    let mut rows = 0;
    let fitting = heads.iter().take_while(|head| {
        rows += head.life.entries + head.life.timers;
        rows <= PAGE
    });
    fitting.count().max(1)
}

fn vanished() -> Error {
    Error::Unavailable("a row has vanished from a snapshot".to_owned())
}

fn unreadable(column: &str, why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("the column {column} cannot be read: {why}"))
}

/// One call of [`Inspector::read_whole`].
struct Reading<'a, V> {
    snapshot: Inspector,
    namespace: &'a str,
    kind: Arc<str>,
    visit: V,
}

impl Inspector {
    /// Gives `visit` the pieces of those objects of `kind` that have one of `keys`, in the order of the keys' bytes.
    /// Give it some hundred keys at most.
    ///
    /// # Errors
    /// The inner error is that of `visit`, which ends the reading.
    pub async fn read_whole<E>(
        &self,
        namespace: &str,
        kind: &str,
        keys: &[impl AsRef<str>],
        visit: impl FnMut(Piece) -> Result<(), E>,
    ) -> Result<Result<(), E>, Error> {
        if keys.is_empty() {
            return Ok(Ok(()));
        }

        let snapshot = Self { source: self.source.snapshot().await?.into(), ..self.clone() };
        let mut reading = Reading { snapshot, namespace, kind: kind.into(), visit };
        let visited = match reading.objects(keys).await {
            Ok(()) => Ok(()),
            Err(Stop::Visitor(error)) => Err(error),
            Err(Stop::Store(error)) => return Err(error),
        };
        reading.snapshot.source.end().await?;
        Ok(visited)
    }

    /// How many messages wait in `namespace`, up to [`MAX_COUNTED`](super::MAX_COUNTED). Timers and tasks do not count.
    pub async fn waiting_messages(&self, namespace: &str) -> Result<u64, Error> {
        if !self.has_table("messages").await? {
            return Ok(0);
        }
        let order = "ORDER BY shard, kind, key, to_kind, to_key, number";
        self.count(&format!("FROM messages WHERE namespace = $1 AND number IS NOT NULL {order}"), &[namespace]).await
    }
}

enum Stop<E> {
    Store(Error),
    Visitor(E),
}

impl<E> From<Error> for Stop<E> {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl<E, V: FnMut(Piece) -> Result<(), E>> Reading<'_, V> {
    fn give(&mut self, piece: Piece) -> Result<(), Stop<E>> {
        (self.visit)(piece).map_err(Stop::Visitor)
    }

    async fn objects(&mut self, keys: &[impl AsRef<str>]) -> Result<(), Stop<E>> {
        let mut heads = self.heads(keys).await?;
        while !heads.is_empty() {
            let group = Vec::from_iter(heads.drain(..group_size(&heads)));
            let mut timers = by_life(self.timers(&group).await?, |it| it.life);
            let mut entries = by_life(self.first_entries(&group).await?, |it| it.life);

            for head in group {
                let life = head.life.id;
                let first_entries = entries.remove(&life).unwrap_or_default();
                self.object(head, timers.remove(&life).unwrap_or_default(), first_entries).await?;
            }
        }
        Ok(())
    }

    async fn object(&mut self, row: HeadRow, timers: Vec<TimerRow>, mut page: Vec<EntryRow>) -> Result<(), Stop<E>> {
        let head = self.head(row).await?;
        let mut left = head.entries.unwrap_or_default();
        self.give(Piece::Head(head))?;

        for row in timers {
            let timer = self.timer(row).await?;
            self.give(Piece::Content(Content::Timer(timer)))?;
        }

        while let Some(last) = page.last() {
            left = left.saturating_sub(page.len() as u64);
            let next = if left > 0 { self.entries_after(last).await? } else { Vec::new() };
            for row in std::mem::replace(&mut page, next) {
                let entry = self.entry(row).await?;
                self.give(Piece::Content(Content::Entry(entry)))?;
            }
        }
        Ok(())
    }

    async fn heads(&self, keys: &[impl AsRef<str>]) -> Result<Vec<HeadRow>, Error> {
        let Inspector { dialect, .. } = self.snapshot;
        let places = Vec::from_iter((3..).take(keys.len()).map(|number| format!("${number}")));
        let parameters = Vec::from_iter([self.namespace, &self.kind].into_iter().chain(keys.iter().map(AsRef::as_ref)));

        let fields = format!(
            "'key', key, 'version', version, 'changed', {}, 'alarm', {}, 'json', {}, 'hex', {}",
            self.snapshot.change_time().await?,
            (dialect.millis)("alarm_at"),
            if_small("state"),
            (dialect.hex)(&format!("CASE WHEN octet_length(bytes) <= {SMALL_BYTES} THEN bytes END")),
        );
        let from = (dialect.by_keys)("objects", &places);
        let mut heads: Vec<HeadRow> = self.snapshot.rows(&fields, &from, &parameters).await?;
        heads.sort_by(|one, other| one.key.cmp(&other.key));
        if heads.is_empty() || !self.snapshot.has_table("lives").await? {
            return Ok(heads);
        }

        let own = format!("life = o.life {}", self.in_partition_of("o"));
        let count = |rows| format!("(SELECT count(*) FROM (SELECT 1 {rows} ORDER BY name LIMIT {PAGE} + 1) counted)");
        let fields = format!(
            "'key', key, 'id', life, 'logs', CAST(logs AS TEXT), 'entries', {}, 'timers', {}",
            count(format!("FROM stored_entries WHERE {own} AND {OF_USERS}")),
            count(format!("FROM messages WHERE {own}")),
        );
        let from = (dialect.by_keys)("lives", &places);
        for life in self.snapshot.rows::<LifeRow>(&fields, &from, &parameters).await? {
            if let Ok(at) = heads.binary_search_by(|head| head.key.cmp(&life.key)) {
                heads[at].life = life;
            }
        }
        Ok(heads)
    }

    /// With partitions, the condition that a row is in the partition of the row `alias`. Citus needs it for each join.
    fn in_partition_of(&self, alias: &str) -> String {
        if self.snapshot.source.partitions() > 0 { format!("AND partition = {alias}.partition") } else { String::new() }
    }

    async fn head(&self, row: HeadRow) -> Result<Head, Error> {
        let mut state = row.state;
        if state.json.is_none() && state.hex.is_none() {
            let fields = format!("'json', CAST(state AS TEXT), 'hex', {}", (self.snapshot.dialect.hex)("bytes"));
            let from = format!("FROM objects WHERE {OF_OBJECT}");
            let rows = self.snapshot.rows(&fields, &from, &[self.namespace, &self.kind, &row.key]).await?;
            state = rows.into_iter().next().ok_or_else(vanished)?;
        }
        let state = match state.json {
            Some(json) => Encoded::Json(json),
            None => Encoded::Bytes(
                hex::decode(state.hex.unwrap_or_default()).map_err(|why| unreadable("bytes", why))?.into(),
            ),
        };

        let LifeRow { id: life, logs, mut entries, .. } = row.life;
        if entries > PAGE {
            let from = format!("FROM stored_entries WHERE life = {life} AND {OF_USERS}");
            entries = self.snapshot.values("count(*)", &from, &[]).await?.pop().ok_or_else(vanished)?;
        }

        let logs = serde_json::from_str(logs.as_deref().unwrap_or("{}")).map_err(|why| unreadable("logs", why))?;
        Ok(Head {
            id: ObjectId { kind: Arc::clone(&self.kind), key: row.key },
            version: row.version,
            changed: row.changed,
            state,
            alarm: row.alarm,
            logs,
            entries: Some(entries),
        })
    }

    /// All timers and tasks of `group`, in the order of their times.
    async fn timers(&self, group: &[HeadRow]) -> Result<Vec<TimerRow>, Error> {
        let lives = list(group.iter().filter(|it| it.life.timers > 0), |it| it.life.id.to_string());
        if lives.is_empty() {
            return Ok(Vec::new());
        }

        let in_partition = self.in_partition_of("m");
        let fields = format!(
            "'life', life, 'id', id, 'to_kind', to_kind, 'to_key', to_key, 'method', method, 'args', {}, 'at', {}, \
             'name', name, 'output', (SELECT CAST(outcome AS TEXT) FROM outcomes WHERE namespace = m.namespace \
                 AND kind = m.kind AND key = m.key AND id = '{STATUS_PREFIX}' || m.id {in_partition})",
            if_small("args"),
            (self.snapshot.dialect.millis)("due_at"),
        );
        let from = format!("FROM messages m WHERE life IN ({lives}) AND life IS NOT NULL ORDER BY life, name");

        let mut timers: Vec<TimerRow> = self.snapshot.rows(&fields, &from, &[]).await?;
        timers.sort_by_key(|it| it.at);
        Ok(timers)
    }

    async fn timer(&self, row: TimerRow) -> Result<Timer, Error> {
        let args = match row.args {
            Some(args) => args,
            None => self.text("args", &format!("FROM messages WHERE id = {}", row.id), &[]).await?,
        };
        let task = task_of(&row.method);
        Ok(Timer {
            to_kind: row.to_kind,
            to_key: row.to_key,
            method: task.unwrap_or(&row.method).into(),
            is_task: task.is_some(),
            args,
            at: row.at,
            name: row.name,
            keep_output_ms: row.output.map(|status| OutputStatus::read(&status).keep_ms),
        })
    }

    /// All entries of `group`, or the first page if it is one large object.
    async fn first_entries(&self, group: &[HeadRow]) -> Result<Vec<EntryRow>, Error> {
        let lives = list(group.iter().filter(|it| it.life.entries > 0), |it| it.life.id.to_string());
        if lives.is_empty() {
            return Ok(Vec::new());
        }
        self.entries(&format!("life IN ({lives}) AND {OF_USERS}"), &[]).await
    }

    async fn entries_after(&self, last: &EntryRow) -> Result<Vec<EntryRow>, Error> {
        self.entries(&format!("life = {} AND (name, place) > ($1, $2)", last.life), &[&last.name, &last.place]).await
    }

    async fn entries(&self, which: &str, parameters: &[&str]) -> Result<Vec<EntryRow>, Error> {
        let value = format!("CASE WHEN bytes <= {SMALL_BYTES} THEN CAST(value AS TEXT) END");
        let fields = format!("'life', life, 'name', name, 'place', place, 'value', {value}");
        let from = format!("FROM stored_entries WHERE {which} ORDER BY life, name, place LIMIT {PAGE}");
        self.snapshot.rows(&fields, &from, parameters).await
    }

    async fn entry(&self, EntryRow { life, name, place, value }: EntryRow) -> Result<Entry, Error> {
        let value = match value {
            Some(value) => value,
            None => {
                let from = format!("FROM stored_entries WHERE life = {life} AND name = $1 AND place = $2");
                self.text("value", &from, &[&name, &place]).await?
            }
        };
        Ok(Entry { name, place: Place(place), value })
    }

    /// The whole text of `column` in the one row of `from`.
    async fn text(&self, column: &str, from: &str, parameters: &[&str]) -> Result<Arc<str>, Error> {
        self.snapshot.values(&format!("CAST({column} AS TEXT)"), from, parameters).await?.pop().ok_or_else(vanished)
    }
}
