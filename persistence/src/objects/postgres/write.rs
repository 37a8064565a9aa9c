//! Writes a batch of commits as one statement, which is also one transaction.
//!
//! The statement is a chain of `WITH` steps in three files, which describe each step and each parameter:
//!
//! 1. write_checks.sql checks each commit's fence and version, and locks the object's row.
//! 2. write_effects.sql checks and stores entries, messages and outcomes.
//! 3. write_rows.sql changes the objects' rows and the memos, and answers each commit.
//!
//! Each step takes time at the server, even one that has no rows. So the statement is a [template](super::template),
//! and each batch gets only the parts that it needs.

use super::floors::BatchPairs;
use super::template::Variant;
use super::{PostgresObjectStore, Statement, TIMEOUTS, each, effects, memos, tables};
use crate::objects::effects::Effects;
use crate::objects::{Change, Commit, Error, RESULTS_KEPT_MS, Write, Written, columns};
use crate::postgres::Failed;
use crate::postgres::charset::Charset;
use crate::postgres::error::{LOCK_NOT_AVAILABLE, UNIQUE_VIOLATION, code};
use std::borrow::Cow;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

const UNDEFINED_COLUMN: &str = "42703";

const TEMPLATE: &str =
    concat!(include_str!("write_checks.sql"), include_str!("write_effects.sql"), include_str!("write_rows.sql"));
/// The names of the template's optional parts, as they appear after `-- #if`. Keep them few, because each session keeps
/// a plan for each combination.
const PARTS: [&str; 12] = [
    "creates",
    "uncommon",
    "effects",
    "lives",
    "sends",
    "removals",
    "tasks",
    "inbox",
    "memos",
    "replaces",
    "partition",
    "times",
];

/// For each of [`PARTS`], whether a batch needs it.
fn needs(commits: &[&Commit], store: &PostgresObjectStore) -> [bool; PARTS.len()] {
    let any = |is: fn(&Commit) -> bool| commits.iter().copied().any(is);
    let any_effects = |has: fn(&Effects) -> bool| commits.iter().filter_map(|it| it.effects.as_deref()).any(has);
    let deletes = any(|it| it.change == Change::Delete);
    let replaces = any(|it| new_version(&it.change).is_some());
    let ends_timers = any_effects(|it| it.ended_timers().next().is_some());

    let creates = any(|it| it.version == 0 && it.change != Change::Output);
    let uncommon = deletes || any(|it| it.result.is_some() || matches!(it.change, Change::Postpone { .. }));
    let effects = any(|it| it.effects.is_some());
    let lives = deletes || replaces || ends_timers || any_effects(Effects::needs_life);
    let sends = any_effects(|it| !it.sends.is_empty());
    let removals = ends_timers || any_effects(|it| !it.consumes.is_empty());
    let tasks = any(Commit::has_tasks);
    let inbox = any_effects(|it| !it.receives.is_empty());
    let memos = any(|it| !it.memos.is_empty());
    let partition = store.route.is_some();
    let times = store.has_change_times.load(Ordering::Acquire);
    [creates, uncommon, effects, lives, sends, removals, tasks, inbox, memos, replaces, partition, times]
}

/// The statement with the parts that a batch needs. Each combination is built once.
fn variant(needs: [bool; PARTS.len()]) -> &'static Variant {
    static VARIANTS: [OnceLock<Variant>; 1 << PARTS.len()] = [const { OnceLock::new() }; _];
    let has = |part: &str| needs[PARTS.iter().position(|it| *it == part).expect("each part is listed")];
    let index: usize = needs.iter().fold(0, |bits, is_needed| 2 * bits + usize::from(*is_needed));
    VARIANTS[index].get_or_init(|| Variant::of(TEMPLATE, has))
}

/// The name that the statement has for `change`.
const fn action(change: &Change) -> &'static str {
    match change {
        Change::Keep => "keep",
        Change::Output => "output",
        Change::Save { .. } | Change::Replace { .. } => "save",
        Change::Delete => "delete",
        Change::Postpone { .. } => "postpone",
    }
}

/// The version that `change` gives the row, if it replaces the object.
const fn new_version(change: &Change) -> Option<i64> {
    if let Change::Replace { version, .. } = *change { Some(version.cast_signed()) } else { None }
}

/// The time to which `change` sets the alarm, or until which it postpones the alarm.
const fn alarm_time(change: &Change) -> Option<i64> {
    match *change {
        Change::Save { alarm, .. } => alarm.flatten(),
        Change::Replace { alarm, .. } => alarm,
        Change::Postpone { until, .. } => Some(until),
        Change::Keep | Change::Output | Change::Delete => None,
    }
}

/// How often the alarm has failed, if `change` postpones it. Otherwise 0.
const fn alarm_failures(change: &Change) -> i32 {
    if let Change::Postpone { failures, .. } = *change { failures.cast_signed() } else { 0 }
}

/// What `commit` stores in the table `results`: the result of a turn, or the evidence of a failed alarm.
fn result(commit: &Commit, charset: Charset) -> Option<Cow<'_, str>> {
    if let Some((_, result)) = &commit.result {
        return Some(Cow::Borrowed(&**result));
    }
    let evidence = commit.change.evidence()?;
    Some(Cow::Owned(charset.description(evidence.json())))
}

/// Decodes the statement's answer for one commit.
fn written(outcome: &str) -> Written {
    match outcome {
        "applied" => Written::Applied,
        "conflict" => Written::Conflict,
        "locked" => Written::Locked,
        "expired" => Written::Expired,
        other => match other.strip_prefix("backlog ").and_then(|index| index.parse().ok()) {
            Some(index) => Written::Backlog(index),
            None => Written::OtherFence,
        },
    }
}

/// A row of the statement's answer: a commit's outcome, and in the first row the floors of the pairs.
type AnswerRow = (String, Option<Vec<i64>>);

/// The statement of one batch.
pub(super) struct BatchStatement<'a> {
    store: &'a PostgresObjectStore,
    namespace: &'a str,
    writes: &'a [&'a Write],
    pairs: BatchPairs,
    lock_wait: Duration,
    lock_wait_ms: String,
}

/// What the statement has answered. It holds only once its transaction is committed.
pub(super) struct BatchAnswer {
    pub written: Vec<Written>,
    oldest: Option<Vec<i64>>,
}

impl<'a> BatchStatement<'a> {
    pub fn new(store: &'a PostgresObjectStore, namespace: &'a str, writes: &'a [&'a Write]) -> Self {
        let pairs = store.floors.of_batch(namespace, writes);
        let lock_wait = store.lock_waits.limit();
        Self { store, namespace, writes, pairs, lock_wait, lock_wait_ms: lock_wait.as_millis().to_string() }
    }

    pub fn bytes(&self) -> usize {
        self.writes.iter().map(|(_, commit)| commit.bytes()).sum()
    }

    pub fn statement(&self) -> Statement<'_, AnswerRow> {
        let fences = each(self.writes, |(fence, _)| fence);
        let commits = each(self.writes, |(_, commit)| commit);
        let changes = each(self.writes, |(_, commit)| &commit.change);
        let is_partition = self.store.route.is_some();
        let charset = self.store.charset;

        let binder = variant(needs(&commits, self.store))
            .binder(is_partition)
            .bind(self.namespace) // $1
            .bind(each(&fences, |it| it.shard.cast_signed())) // $2
            .bind(each(&fences, |it| it.epoch.cast_signed())) // $3
            .bind(each(&fences, |it| &*it.writer)) // $4
            .bind(each(&fences, columns::generation)) // $5
            .bind(each(&commits, |it| &*it.id.kind)) // $6
            .bind(each(&commits, |it| &*it.id.key)) // $7
            .bind(each(&commits, |it| it.version.cast_signed())) // $8
            .bind(each(&changes, action)) // $9
            .bind(each(&changes, columns::json)) // $10
            .bind(each(&changes, columns::bytes)) // $11
            .bind(each(&changes, |it| it.alarm().is_some())) // $12
            .bind(each(&changes, alarm_time)) // $13
            .bind(each(&changes, alarm_failures)) // $14
            .bind(each(&commits, |it| it.result.as_ref().map(|(key, _)| &**key))) // $15
            .bind(each(&commits, |it| result(it, charset))) // $16
            .bind(RESULTS_KEPT_MS); // $17
        let binder = effects::bind(binder, &commits); // $18 to $44
        let binder = self.pairs.bind(binder); // $45 to $49
        let binder = effects::bind_tasks_and_inbox(binder, &commits); // $50 to $56
        let binder = binder.bind(&*self.lock_wait_ms); // $57
        let binder = memos::bind(binder, &commits, charset); // $58 to $63
        binder.bind(each(&changes, new_version)).statement // $64
    }

    /// Decodes the end of the statement, which `began` at that time.
    pub fn answer(&self, rows: Result<Vec<AnswerRow>, Failed>, began: Instant) -> Result<BatchAnswer, Failed> {
        match rows {
            Ok(mut rows) => {
                let oldest = rows.first_mut().and_then(|(_, oldest)| oldest.take());
                Ok(BatchAnswer { written: rows.iter().map(|(outcome, _)| written(outcome)).collect(), oldest })
            }
            // The statement's own short lock timeout has fired, so it was waiting for a row. A wait for a whole table
            // lasts until the session's longer timeout instead. That case is left to the next arm as an ordinary
            // failure, because a smaller batch would have to wait too.
            Err(failed) if code(&failed) == Some(LOCK_NOT_AVAILABLE) && began.elapsed() < TIMEOUTS.lock => {
                self.store.lock_waits.note_timeout(self.lock_wait);
                Ok(BatchAnswer { written: vec![Written::BatchLocked; self.writes.len()], oldest: None })
            }
            Err(failed) => {
                // The restore of an old dump may have removed the column `changed_at`.
                if code(&failed) == Some(UNDEFINED_COLUMN) {
                    self.store.has_change_times.store(false, Ordering::Release);
                }
                Err(failed)
            }
        }
    }

    /// Notes that the transaction of `answer` is committed.
    pub fn committed(self, BatchAnswer { written, oldest }: BatchAnswer) -> Vec<Written> {
        if let Some(oldest) = oldest {
            self.store.floors.raise(self.namespace, self.pairs, &oldest, &written);
        }
        written
    }
}

impl PostgresObjectStore {
    pub(super) async fn write_batch(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        let write = async {
            let mut answer = self.send_batch(namespace, writes).await?;
            if answer.as_ref().is_err_and(|failed| code(failed) == Some(UNIQUE_VIOLATION)) {
                // Another transaction may have inserted a row since the statement began. A second statement sees that
                // row, and reports a conflict for the one commit that it concerns.
                answer = Box::pin(self.send_batch(namespace, writes)).await?;
            }

            answer.or_else(|failed| match tables::violation(&failed, "leasehold_objects.objects") {
                Some(violation) => Ok(Written::all_refused(violation.into(), writes.len())),
                None => Err(self.failure(&failed)),
            })
        };

        let needs_tables = writes.iter().any(|(_, commit)| commit.needs_effect_tables());
        if needs_tables { self.with_tables(&self.effects, write).await } else { write.await }
    }

    /// Sends the batch once. An outer error means that nothing was stored, and an inner one that its statement has failed.
    async fn send_batch(&self, namespace: &str, writes: &[&Write]) -> Result<Result<Vec<Written>, Failed>, Error> {
        if writes.iter().any(|(_, commit)| commit.tables.is_some()) {
            return Box::pin(self.send_with_rows(namespace, writes)).await;
        }

        let batch = BatchStatement::new(self, namespace, writes);
        // The session comes first. Whoever holds `records` then has one, and waits for nobody.
        let Some(lent) = self.lend_fenced(&each(writes, |(fence, _)| fence), &self.writers).await? else {
            return Ok(Ok(vec![Written::OtherFence; writes.len()]));
        };
        let _records = self.records.lock().await;

        let began = Instant::now();
        let rows = self.execute(lent, &self.writers, batch.statement(), batch.bytes()).await?;
        Ok(batch.answer(rows, began).map(|answer| batch.committed(answer)))
    }
}
