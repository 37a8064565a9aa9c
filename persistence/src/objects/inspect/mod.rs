//! Reads objects for an operator, straight from the database. It needs no shard, writes nothing, and makes no table.
//!
//! PostgreSQL and SQLite get the same statements, apart from a small `Dialect`. Each statement returns its rows as
//! JSON, and every answer is bounded.

mod details;
mod kept;
mod outputs;
mod tasks;
mod whole;
mod work;

pub use details::{Collection, Details, EntryStart, Extent, MAX_COLLECTIONS, MAX_STATE_CHARS, Sent, Size, StoredRow};
pub use kept::ArgumentsStart;
pub use outputs::Output;
pub use tasks::{FoundTask, TaskCursor, TaskPage, TaskSelection};
pub use work::{Work, WorkCount, WorkCounts, WorkSelection, WorkState};

use super::{Error, Location};
use async_trait::async_trait;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// A count stops here, so that it takes a bounded time.
pub const MAX_COUNTED: u64 = 1_000_000;
/// The most namespaces that are listed.
const MAX_NAMESPACES: u32 = 32;

/// The most statements that run at a time. An operator's command runs only one at a time.
pub(super) const MAX_SESSIONS: usize = 4;

/// Where the SQL of the databases differs.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    /// The function that makes a JSON object of names and values.
    pub row: &'static str,
    /// A condition that holds if the table `$1` exists.
    pub has_table: &'static str,
    /// A condition that holds if the table `$1` has the column `$2`.
    pub has_column: &'static str,
    /// The type of a stored time.
    pub time_type: &'static str,
    /// Converts an expression from a stored time to Unix milliseconds.
    pub millis: fn(&str) -> String,
    /// Converts an expression from Unix milliseconds to a stored time.
    pub time: fn(&str) -> String,
    /// Converts an expression from bytes to hexadecimal text.
    pub hex: fn(&str) -> String,
    /// The start of an expression's text, with at most so many characters.
    pub start: fn(&str, u32) -> String,
    /// The `FROM` and `WHERE` for a table's rows, as `o`, that have the namespace `$1`, the kind `$2`, and one of the keys
    /// in the given parameters.
    pub by_keys: fn(&str, &[String]) -> String,
}

/// A [`Dialect::by_keys`] that leaves the lookups to the planner.
#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) fn key_in(table: &str, keys: &[String]) -> String {
    format!("FROM {table} o WHERE namespace = $1 AND kind = $2 AND key IN ({})", keys.join(", "))
}

/// A connection that only reads.
#[async_trait]
pub(super) trait Source: Send + Sync {
    fn dialect(&self) -> Dialect;

    /// How many partitions the database has, or 0. With partitions, each table has the column `partition`.
    fn partitions(&self) -> u32 {
        0
    }

    /// The rows of a statement with one column of text.
    async fn select(&self, sql: String, parameters: &[&str]) -> Result<Vec<String>, Error>;

    /// A source whose statements all see the database at one moment, until it is [ended](Self::end) or dropped.
    async fn snapshot(&self) -> Result<Box<dyn Source>, Error> {
        Err(Error::Invalid("it is a snapshot already".to_owned()))
    }

    /// Ends a snapshot, so that its session can be used again.
    async fn end(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// A span of time, in Unix milliseconds. The default is open at both ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Period {
    /// Its start, which it includes.
    pub since: Option<i64>,
    /// Its end, which it excludes.
    pub before: Option<i64>,
}

impl Period {
    /// Whether it has no bound.
    #[must_use]
    pub const fn is_open(self) -> bool {
        self.since.is_none() && self.before.is_none()
    }

    /// Whether it contains `time`. Only a period without a bound contains an unknown time.
    #[must_use]
    pub fn contains(self, time: Option<i64>) -> bool {
        let Some(time) = time else { return self.is_open() };
        self.since.is_none_or(|since| since <= time) && self.before.is_none_or(|before| time < before)
    }
}

/// Which kinds or keys to list. They are ordered by their bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Selection<'a> {
    /// What they begin with.
    pub prefix: &'a str,
    /// The last one of the page before. Empty at first.
    pub after: &'a str,
    /// When the objects last changed. It does not apply to kinds.
    pub changed: Period,
    /// The most that are listed.
    pub limit: u32,
}

/// A kind that has objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KindCount {
    /// Its name.
    pub kind: String,
    /// How many objects it has, up to [`MAX_COUNTED`].
    pub objects: u64,
}

/// An object in a list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Summary {
    /// Its key.
    pub key: String,
    /// Its shard.
    pub shard: u32,
    /// The version of its row.
    pub version: u64,
    /// The size of its state.
    pub bytes: u64,
    /// When its alarm is due.
    pub alarm: Option<i64>,
    /// When its version last rose. `None` if 0.1 has written it.
    pub changed: Option<i64>,
}

/// An object with its state.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct StoredState {
    /// Its key.
    pub key: String,
    /// The state, or `None` if it is not JSON or is too large.
    pub json: Option<String>,
}

#[derive(Deserialize)]
struct Single<T> {
    value: T,
}

/// Reads a database of objects for an operator. Clones share their sessions.
#[derive(Clone)]
pub struct Inspector {
    source: Arc<dyn Source>,
    dialect: Dialect,
    max_counted: u64,
}

impl Inspector {
    /// Opens the store at `postgres://…` or `sqlite:FILE`. PostgreSQL gets `timeout` for each statement.
    ///
    /// # Errors
    /// In all methods, [`Error::Invalid`] says that waiting does not help. No error quotes a password.
    pub async fn open(url: &str, timeout: Duration) -> Result<Self, Error> {
        Self::connect(url, timeout, false).await
    }

    /// As [`Self::open`], for a copy of a database, which may be read-only.
    pub async fn open_copy(url: &str, timeout: Duration) -> Result<Self, Error> {
        Self::connect(url, timeout, true).await
    }

    /// Makes each count stop at `max` instead of [`MAX_COUNTED`].
    pub const fn count_up_to(&mut self, max: u64) {
        self.max_counted = max;
    }

    async fn connect(url: &str, timeout: Duration, is_copy: bool) -> Result<Self, Error> {
        // Only PostgreSQL uses these, and a build may lack that backend.
        let _ = (timeout, is_copy);
        match Location::of(url)? {
            #[cfg(feature = "postgres")]
            Location::Postgres => super::postgres::inspect::Reader::open(url, timeout, is_copy).await.map(Self::new),
            #[cfg(feature = "sqlite")]
            Location::Sqlite(path) => super::sqlite::inspect::Reader::open(&path).await.map(Self::new),
        }
    }

    #[cfg(any(feature = "sqlite", feature = "postgres"))]
    fn new(source: impl Source + 'static) -> Self {
        Self { dialect: source.dialect(), source: Arc::new(source), max_counted: MAX_COUNTED }
    }

    /// The first namespaces, in order.
    pub async fn namespaces(&self) -> Result<Vec<String>, Error> {
        if !self.has_table("namespaces").await? {
            return Ok(Vec::new());
        }
        self.values("namespace", &format!("FROM namespaces ORDER BY namespace LIMIT {MAX_NAMESPACES}"), &[]).await
    }

    /// The shard count of `namespace`, or `None` if no service has used it. Check this first: the methods that list or
    /// read objects require a namespace that has a shard count.
    pub async fn shard_count(&self, namespace: &str) -> Result<Option<u32>, Error> {
        if !self.has_table("namespaces").await? {
            return Ok(None);
        }
        Ok(self.values("shard_count", "FROM namespaces WHERE namespace = $1", &[namespace]).await?.pop())
    }

    /// The secret of `namespace`, if it has one.
    pub async fn secret(&self, namespace: &str) -> Result<Option<String>, Error> {
        if !self.has_table("secrets").await? {
            return Ok(None);
        }
        Ok(self.values("secret", "FROM secrets WHERE namespace = $1", &[namespace]).await?.pop())
    }

    /// The kinds that have objects. Each kind is found by one index lookup, without scanning the objects of the
    /// previous kind.
    pub async fn kinds(&self, namespace: &str, selection: Selection<'_>) -> Result<Vec<KindCount>, Error> {
        let mut kinds = Vec::<KindCount>::new();
        for _ in 0..selection.limit {
            let after = kinds.last().map_or(selection.after, |last| &last.kind);
            let (range, bounds) = Selection { after, limit: 1, ..selection }.sql("kind", 2);
            let parameters = Vec::from_iter([namespace].into_iter().chain(bounds.iter().map(String::as_str)));
            let from = format!("FROM objects WHERE namespace = $1 AND {range}");
            let Some(kind) = self.values::<String>("kind", &from, &parameters).await?.pop() else { break };

            let objects = self.count_keys(namespace, &kind, "").await?;
            kinds.push(KindCount { kind, objects });
        }
        Ok(kinds)
    }

    /// The objects of `kind`.
    pub async fn keys(&self, namespace: &str, kind: &str, selection: Selection<'_>) -> Result<Vec<Summary>, Error> {
        self.objects(&self.summary_fields().await?, namespace, kind, selection).await
    }

    /// The keys of the objects of `kind`. Unlike [`Self::keys`], this reads no state.
    pub async fn bare_keys(&self, namespace: &str, kind: &str, selection: Selection<'_>) -> Result<Vec<String>, Error> {
        let rows = self.objects::<Single<String>>("'value', key", namespace, kind, selection).await?;
        Ok(rows.into_iter().map(|row| row.value).collect())
    }

    /// The objects of `kind` with their states. A state of more than `max_bytes` is left out.
    pub async fn states(
        &self,
        namespace: &str,
        kind: &str,
        selection: Selection<'_>,
        max_bytes: usize,
    ) -> Result<Vec<StoredState>, Error> {
        let json = format!("CASE WHEN octet_length(CAST(state AS TEXT)) <= {max_bytes} THEN CAST(state AS TEXT) END");
        self.objects(&format!("'key', key, 'json', {json}"), namespace, kind, selection).await
    }

    /// How many keys of `kind` sort after `after`, up to [`MAX_COUNTED`].
    pub async fn count_keys(&self, namespace: &str, kind: &str, after: &str) -> Result<u64, Error> {
        self.count("FROM objects WHERE namespace = $1 AND kind = $2 AND key > $3", &[namespace, kind, after]).await
    }

    async fn objects<T: DeserializeOwned>(
        &self,
        fields: &str,
        namespace: &str,
        kind: &str,
        selection: Selection<'_>,
    ) -> Result<Vec<T>, Error> {
        let (range, bounds) = selection.sql("key", 3);
        let parameters = Vec::from_iter([namespace, kind].into_iter().chain(bounds.iter().map(String::as_str)));
        let changed = self.changed_in(selection.changed).await?;
        let from = format!("FROM objects WHERE namespace = $1 AND kind = $2 {changed} AND {range}");
        self.rows(fields, &from, &parameters).await
    }

    /// The conditions for the objects that last changed in `period`, each after an `AND`. No index serves them, because
    /// every commit would pay for it.
    async fn changed_in(&self, period: Period) -> Result<String, Error> {
        let mut conditions = String::new();
        for (comparison, bound) in [(">=", period.since), ("<", period.before)] {
            if let Some(bound) = bound {
                conditions += &format!(" AND {} {comparison} {bound}", self.change_time().await?);
            }
        }
        Ok(conditions)
    }

    /// The expression for the time of an object's last change, in Unix milliseconds. A table of 0.1 has no such column.
    async fn change_time(&self) -> Result<String, Error> {
        let is_there = self.holds(self.dialect.has_column, &["objects", "changed_at"]).await?;
        Ok(if is_there { (self.dialect.millis)("changed_at") } else { "CAST(NULL AS BIGINT)".to_owned() })
    }

    async fn summary_fields(&self) -> Result<String, Error> {
        Ok(format!(
            "'key', key, 'shard', shard, 'version', version, \
             'bytes', coalesce(octet_length(CAST(state AS TEXT)), octet_length(bytes)), 'alarm', {}, 'changed', {}",
            (self.dialect.millis)("alarm_at"),
            self.change_time().await?
        ))
    }

    async fn has_table(&self, name: &str) -> Result<bool, Error> {
        self.holds(self.dialect.has_table, &[name]).await
    }

    /// Whether an SQL condition is true.
    async fn holds(&self, condition: &str, parameters: &[&str]) -> Result<bool, Error> {
        Ok(!self.values::<u8>("1", &format!("WHERE {condition}"), parameters).await?.is_empty())
    }

    async fn count(&self, from: &str, parameters: &[&str]) -> Result<u64, Error> {
        let bounded = format!("FROM (SELECT 1 {from} LIMIT {}) counted", self.max_counted);
        Ok(self.values("count(*)", &bounded, parameters).await?.pop().unwrap_or(0))
    }

    async fn values<T: DeserializeOwned>(&self, value: &str, from: &str, parameters: &[&str]) -> Result<Vec<T>, Error> {
        let rows = self.rows::<Single<T>>(&format!("'value', {value}"), from, parameters).await?;
        Ok(rows.into_iter().map(|row| row.value).collect())
    }

    /// Selects one JSON object for each row of `from`, and decodes it. `fields` lists names and values in turn.
    async fn rows<T: DeserializeOwned>(&self, fields: &str, from: &str, parameters: &[&str]) -> Result<Vec<T>, Error> {
        let sql = format!("SELECT CAST({}({fields}) AS TEXT) {from}", self.dialect.row);
        let unreadable = |why| Error::Invalid(format!("a row cannot be read: {why}"));
        let rows = self.source.select(sql, parameters).await?;
        rows.iter().map(|row| serde_json::from_str(row).map_err(unreadable)).collect()
    }
}

impl Selection<'_> {
    /// Builds the SQL that applies this selection to `column`: a condition, followed by `ORDER BY` and `LIMIT`. Also
    /// returns the values of its parameters, which are numbered from `first`.
    fn sql(self, column: &str, first: u32) -> (String, Vec<String>) {
        let (comparison, start) = if self.after < self.prefix { (">=", self.prefix) } else { (">", self.after) };
        let mut parameters = vec![start.to_owned()];

        let mut below = String::new();
        if let Some(end) = prefix_end(self.prefix) {
            below = format!("AND {column} < ${}", first + 1);
            parameters.push(end);
        }

        let sql = format!("{column} {comparison} ${first} {below} ORDER BY {column} LIMIT {}", self.limit);
        (sql, parameters)
    }
}

/// A list for SQL's `IN`, with one value for each item. The values hold no text of users, so they need no escaping.
fn list<T>(items: impl IntoIterator<Item = T>, value: impl Fn(T) -> String) -> String {
    Vec::from_iter(items.into_iter().map(value)).join(", ")
}

/// The smallest text that sorts after every text which begins with `prefix`, if there is one.
fn prefix_end(prefix: &str) -> Option<String> {
    let mut letters = prefix.trim_end_matches(char::MAX).chars();
    let next = (letters.next_back()?..=char::MAX).nth(1)?;
    Some(format!("{}{next}", letters.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u9_a_prefix_ends_at_the_next_character() {
        let ends = ["", "ab", "\u{d7ff}", "a\u{10ffff}", "\u{10ffff}"].map(prefix_end);
        assert_eq!(ends.each_ref().map(Option::as_deref), [None, Some("ac"), Some("\u{e000}"), Some("b"), None]);
    }
}
