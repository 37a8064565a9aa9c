//! A batch of commits as one statement. The server pays for each part of a statement, also for one that has no rows. So each
//! batch gets only the parts that it needs.

use super::template::Variant;
use super::{PostgresObjectStore, TIMEOUTS, each, effects};
use crate::objects::effects::Effects;
use crate::objects::{Change, Commit, Error, RESULTS_KEPT_MS, Write, Written, columns};
use crate::postgres::Failed;
use crate::postgres::error::{LOCK_NOT_AVAILABLE, UNIQUE_VIOLATION, code};
use std::borrow::Cow;
use std::sync::OnceLock;
use tokio::time::Instant;

const TEMPLATE: &str =
    concat!(include_str!("write_checks.sql"), include_str!("write_effects.sql"), include_str!("write_rows.sql"));
/// The names after `-- #if`. They are few, because each session keeps a plan for each combination.
const PARTS: [&str; 9] =
    ["creates", "uncommon", "effects", "lives", "sends", "removals", "tasks", "inbox", "partition"];

/// Which of [`PARTS`] a batch needs.
fn needs(commits: &[&Commit], is_partition: bool) -> [bool; PARTS.len()] {
    let any = |is: fn(&Commit) -> bool| commits.iter().copied().any(is);
    let any_effects = |has: fn(&Effects) -> bool| commits.iter().filter_map(|it| it.effects.as_deref()).any(has);
    let (deletes, ends_timers) =
        (any(|it| it.change == Change::Delete), any_effects(|it| it.ended_timers().next().is_some()));
    [
        any(|it| it.version == 0 && it.change != Change::Output),
        deletes || any(|it| it.result.is_some() || matches!(it.change, Change::Postpone { .. })),
        any(|it| it.effects.is_some()),
        deletes || ends_timers || any_effects(Effects::needs_life),
        any_effects(|it| !it.sends.is_empty()),
        ends_timers || any_effects(|it| !it.consumes.is_empty()),
        any(Commit::has_tasks),
        any_effects(|it| !it.receives.is_empty()),
        is_partition,
    ]
}

fn variant(needs: [bool; PARTS.len()]) -> &'static Variant {
    static VARIANTS: [OnceLock<Variant>; 1 << PARTS.len()] = [const { OnceLock::new() }; _];
    let has = |part: &str| needs[PARTS.iter().position(|it| *it == part).expect("each part is listed")];
    VARIANTS[needs.iter().fold(0, |bits, it| 2 * bits + usize::from(*it))].get_or_init(|| Variant::of(TEMPLATE, has))
}

/// The action, time and failures of write_checks.sql.
const fn action(change: &Change) -> (&'static str, Option<i64>, i32) {
    match *change {
        Change::Keep => ("keep", None, 0),
        Change::Output => ("output", None, 0),
        Change::Save { alarm, .. } => ("save", alarm.flatten(), 0),
        Change::Delete => ("delete", None, 0),
        Change::Postpone { until, failures, .. } => ("postpone", Some(until), failures.cast_signed()),
    }
}

/// What it stores in `results`: the result of a turn, or the evidence of an alarm.
fn result(commit: &Commit) -> Option<Cow<'_, str>> {
    let of_turn = commit.result.as_ref().map(|(_, result)| Cow::Borrowed(&**result));
    of_turn.or_else(|| Some(commit.change.evidence()?.json().into()))
}

fn written(outcome: &str) -> Written {
    match outcome {
        "applied" => Written::Applied,
        "conflict" => Written::Conflict,
        "locked" => Written::Locked,
        "expired" => Written::Expired,
        other => {
            other.strip_prefix("backlog ").and_then(|at| at.parse().ok()).map_or(Written::OtherFence, Written::Backlog)
        }
    }
}

impl PostgresObjectStore {
    pub(super) async fn write_batch(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        let write = async {
            let mut answer = self.send_batch(namespace, writes).await?;
            if answer.as_ref().is_err_and(|failed| code(failed) == Some(UNIQUE_VIOLATION)) {
                // Somebody may have inserted a row since the statement began. The next one sees it, and reports a conflict.
                answer = Box::pin(self.send_batch(namespace, writes)).await?;
            }
            answer.map_err(|failed| self.failure(&failed))
        };
        let has_effects = writes.iter().any(|(_, commit)| commit.effects.is_some());
        if has_effects { self.with_tables(&self.effects, write).await } else { write.await }
    }

    async fn send_batch(&self, namespace: &str, writes: &[&Write]) -> Result<Result<Vec<Written>, Failed>, Error> {
        let (commits, changes) = (each(writes, |(_, commit)| commit), each(writes, |(_, commit)| &commit.change));
        let (fences, lock_wait) = (each(writes, |(fence, _)| fence), self.lock_waits.limit());
        let binder = variant(needs(&commits, self.route.is_some()))
            .binder::<(String, Option<Vec<i64>>)>(self.route.is_some())
            .bind(namespace)
            .bind(each(&fences, |it| it.shard.cast_signed()))
            .bind(each(&fences, |it| it.epoch.cast_signed()))
            .bind(each(&fences, |it| &*it.writer))
            .bind(each(&fences, columns::generation))
            .bind(each(&commits, |it| &*it.id.kind))
            .bind(each(&commits, |it| &*it.id.key))
            .bind(each(&commits, |it| it.version.cast_signed()))
            .bind(each(&changes, |it| action(it).0))
            .bind(each(&changes, columns::json))
            .bind(each(&changes, columns::bytes))
            .bind(each(&changes, |it| it.alarm().is_some()))
            .bind(each(&changes, |it| action(it).1))
            .bind(each(&changes, |it| action(it).2))
            .bind(each(&commits, |it| it.result.as_ref().map(|(key, _)| &**key)))
            .bind(each(&commits, result))
            .bind(RESULTS_KEPT_MS);
        let (bytes, pairs) = (commits.iter().map(|it| it.bytes()).sum(), self.floors.of_batch(namespace, writes));
        let binder = effects::bind_rest(pairs.bind(effects::bind(binder, &commits)), &commits);
        let lock_wait_ms = lock_wait.as_millis().to_string();
        let statement = binder.bind(&*lock_wait_ms).statement;
        let Some(lent) = self.lend_fenced(&fences, &self.writers).await? else {
            return Ok(Ok(vec![Written::OtherFence; writes.len()]));
        };
        let began = Instant::now();
        let rows = match self.execute(lent, &self.writers, statement, bytes).await? {
            Ok(rows) => rows,
            // A lock on a whole table is awaited with the session's timeout, and would stop a smaller batch too.
            Err(failed) if code(&failed) == Some(LOCK_NOT_AVAILABLE) && began.elapsed() < TIMEOUTS.lock => {
                self.lock_waits.note_timeout(lock_wait);
                return Ok(Ok(vec![Written::BatchLocked; writes.len()]));
            }
            Err(failed) => return Ok(Err(failed)),
        };
        let answers = Vec::from_iter(rows.iter().map(|(outcome, _)| written(outcome)));
        if let Some((_, Some(oldest))) = rows.first() {
            self.floors.raise(namespace, pairs, oldest, &answers);
        }
        Ok(Ok(answers))
    }
}
