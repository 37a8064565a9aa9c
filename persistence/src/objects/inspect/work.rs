//! Counts and lists the tasks of a namespace, and its failing messages and timers.
//!
//! No index finds these rows by their method, so each statement reads a bounded number of rows from one `Range` of an
//! index. Failures, due work and later work each have their own range, so that millions of rows of one sort cannot hide
//! the others.

use super::{Inspector, Sent, list};
use crate::objects::Error;
use crate::objects::tasks::{METHOD_PREFIX, NEVER};
use serde::{Deserialize, Serialize};

/// The most groups that are counted in one range.
const MAX_GROUPS: u32 = 1000;
/// When a row runs next.
const TIME: &str = "coalesce(retry_at, due_at)";
/// Excludes the timers and tasks of deleted objects, which stay in the table until they are swept.
const IS_ALIVE: &str = "(life IS NULL OR life NOT IN (SELECT life FROM ended_lives LIMIT 10000))";

/// The state of a task. Messages and timers are reported only if they are `Failing` or `Failed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkState {
    /// An attempt is running.
    Running,
    /// It is due.
    Waiting,
    /// It is due later.
    Scheduled,
    /// It has failed, and is or will be tried again. While a task is tried again, it counts as `Running` too.
    Failing,
    /// It has no try left. A message or a timer is stopped for its crashes.
    Failed,
}

/// The number of messages, timers or tasks that have the same kind, method and state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkCount {
    /// The kind that runs them.
    pub kind: String,
    /// Their method, as it is stored.
    pub method: String,
    /// `None` for rows that are not reported, such as those of deleted objects.
    state: Option<WorkState>,
    /// How many.
    pub count: u64,
    /// When the first of them is or was due.
    pub first_ms: i64,
}

/// See [`Inspector::work_counts`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct WorkCounts {
    /// The counts, in no order.
    pub counts: Vec<WorkCount>,
    /// The states in which there may be more, because counting has stopped at its bound.
    pub incomplete: Vec<WorkState>,
}

/// What to list.
#[derive(Debug, Clone, Copy)]
pub enum WorkSelection<'a> {
    /// All that is failing or has failed.
    Failures,
    /// The tasks of a kind and a definition that are in a state.
    Tasks(&'a str, &'a str, WorkState),
}

/// A task, message or timer, with the object that has it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Work {
    /// That object's kind.
    pub kind: String,
    /// Its key.
    pub key: String,
    /// The row.
    #[serde(flatten)]
    pub sent: Sent,
}

/// A part of the table `messages` that one scan of an index covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Range {
    Failures,
    Due,
    Later,
}

impl WorkState {
    const ALL: [Self; 5] = [Self::Running, Self::Waiting, Self::Scheduled, Self::Failing, Self::Failed];

    /// The range that has the tasks in this state. Running tasks are in `Range::Due`, because a task stays due while it
    /// runs.
    const fn range(self) -> Range {
        match self {
            Self::Running | Self::Waiting => Range::Due,
            Self::Scheduled => Range::Later,
            Self::Failing | Self::Failed => Range::Failures,
        }
    }

    /// Its name, as a literal of SQL.
    fn sql(self) -> String {
        format!("'{self:?}'").to_lowercase()
    }
}

impl Inspector {
    /// Counts by method and state, at the time `now`.
    pub async fn work_counts(&self, namespace: &str, now: i64) -> Result<WorkCounts, Error> {
        let mut all = WorkCounts::default();
        if !self.has_table("messages").await? {
            return Ok(all);
        }

        let first = (self.dialect.millis)("min(next_at)");
        let fields =
            format!("'kind', to_kind, 'method', method, 'state', state, 'count', count(*), 'first_ms', {first}");
        for range in [Range::Failures, Range::Due, Range::Later] {
            let scanned = self.scan(namespace, range, now).await?;
            let from = format!("FROM {scanned} GROUP BY to_kind, method, state LIMIT {MAX_GROUPS}");
            let counts: Vec<WorkCount> = self.rows(&fields, &from, &[namespace]).await?;

            let rows_read: u64 = counts.iter().map(|it| it.count).sum();
            if counts.len() == MAX_GROUPS as usize || rows_read >= self.max_counted {
                all.incomplete.extend(WorkState::ALL.into_iter().filter(|it| it.range() == range));
            }
            all.counts.extend(counts.into_iter().filter(|it| it.state.is_some()));
        }
        Ok(all)
    }

    /// Lists up to `limit` of the rows that [`Self::work_counts`] counts. Failures are listed newest first. Other rows
    /// are listed in the order in which they are due.
    pub async fn work(
        &self,
        namespace: &str,
        selection: WorkSelection<'_>,
        now: i64,
        limit: u32,
    ) -> Result<Vec<Work>, Error> {
        if !self.has_table("messages").await? {
            return Ok(Vec::new());
        }

        let (range, condition, parameters) = match selection {
            WorkSelection::Failures => (Range::Failures, "state IS NOT NULL".to_owned(), vec![namespace]),
            WorkSelection::Tasks(kind, task, state) => {
                let condition =
                    format!("to_kind = $2 AND method = '{METHOD_PREFIX}' || $3 AND state = {}", state.sql());
                (state.range(), condition, vec![namespace, kind, task])
            }
        };

        let order = if range == Range::Failures { "ORDER BY due_at DESC, id" } else { "ORDER BY due_at, id" };
        let scanned = self.scan(namespace, range, now).await?;
        let ids =
            self.values("id", &format!("FROM {scanned} WHERE {condition} {order} LIMIT {limit}"), &parameters).await?;
        self.read_sent(&ids, order).await
    }

    /// A subquery for the first rows of `range` in `namespace`, each with its state. It takes the namespace as `$1`.
    async fn scan(&self, namespace: &str, range: Range, now: i64) -> Result<String, Error> {
        let now = (self.dialect.time)(&now.to_string());
        let never = (self.dialect.time)(&NEVER.to_string());

        // The index of times is ordered by shard first. Without a list of the shards, a scan for the due rows would step
        // over all later ones, and the other way round.
        let shard_count = self.shard_count(namespace).await?.unwrap_or(1);
        let shards = list(0..shard_count, |shard| shard.to_string());

        // Each range has a condition for its rows, and the branches of a `CASE` that give each row its state.
        let timed = |comparison| {
            format!("shard IN ({shards}) AND (life IS NOT NULL OR retry_at IS NOT NULL) AND {TIME} {comparison} {now}")
        };
        let is_task = format!("method LIKE '{METHOD_PREFIX}%'");
        // An operator's retry sets a task back to its first time. As in `status`, it is then not failing any more.
        let is_failing = format!("failures > 0 AND NOT ({is_task} AND next_at = due_at)");
        let (rows, states) = match range {
            Range::Failures => {
                let states = format!("WHEN next_at >= {never} THEN 'failed' WHEN {is_failing} THEN 'failing'");
                ("failures > 0".to_owned(), states)
            }
            Range::Due => {
                let running = format!(r#"WHEN {is_task} AND record LIKE '%"running":{{%' THEN 'running'"#);
                (timed("<="), format!("{running} WHEN {is_task} AND NOT ({is_failing}) THEN 'waiting'"))
            }
            Range::Later => (timed(">"), format!("WHEN {is_task} AND NOT ({is_failing}) THEN 'scheduled'")),
        };

        let record = self.task_record().await?;
        let limit = self.max_counted;
        Ok(format!(
            "(SELECT id, to_kind, method, due_at, next_at, CASE WHEN NOT {IS_ALIVE} THEN NULL {states} END AS state FROM \
             (SELECT id, to_kind, method, due_at, {TIME} AS next_at, life, failures, CAST({record} AS TEXT) AS record \
             FROM messages WHERE namespace = $1 AND {rows} LIMIT {limit}) first_rows) scanned"
        ))
    }
}
