//! Tasks in PostgreSQL. A task is a timer in the table `messages`, with its record in the column `task`.

use super::messages::{by_id, select_by_id};
use super::{PostgresObjectStore, each};
use crate::objects::outputs::OutputStatus;
use crate::objects::tasks::{Swapped, Task, TaskChange, TaskRead, TaskStore, TaskSwap};
use crate::objects::{Error, Write, Written, columns};
use crate::postgres::charset::Charset;
use async_trait::async_trait;
use sqlx::query_as;
use std::collections::HashMap;
use std::sync::atomic::Ordering;

/// Adds the column `task`. No schema version covers it, because 0.1.3 would refuse a newer version.
///
/// The statement first looks for the column, because even `ADD COLUMN IF NOT EXISTS` would wait for a running dump.
pub(super) const ADD_COLUMN: &str = "DO $add$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'leasehold_objects.messages'::regclass AND attname = 'task') THEN
        ALTER TABLE leasehold_objects.messages ADD COLUMN IF NOT EXISTS task TEXT;
    END IF;
END $add$;";

impl PostgresObjectStore {
    /// Adds the column `task` if it is missing, and returns whether it is there now. It cannot be added while a long
    /// transaction, such as a dump, uses the table.
    async fn add_task_column(&self) -> Result<bool, Error> {
        // Returns whether the column exists, and whether this login owns the table.
        const ASK: &str = "SELECT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'task'), \
            pg_has_role(relowner, 'USAGE') FROM pg_class c WHERE oid = to_regclass('messages')";
        if self.route.is_some() || self.has_task_column.load(Ordering::Acquire) {
            return Ok(true);
        }

        let ask = || Box::pin(self.run_on::<(bool, bool)>(&self.effects, &self.readers, query_as(ASK), 0));
        match ask().await?.pop() {
            Some((true, _)) => Ok(true),
            Some((false, false)) => Err(Error::Invalid(
                "tasks need a column in the table messages, which this login does not own; \
                 let an administrator run the SQL that `shard-manager objects schema` prints"
                    .to_owned(),
            )),
            Some((false, true)) | None => {
                let lock_wait = self.lock_waits.limit();
                Box::pin(self.with_tables(&self.effects, self.try_to_alter(ADD_COLUMN, lock_wait))).await?;
                let is_added = matches!(ask().await?.pop(), Some((true, _)));
                if !is_added {
                    self.lock_waits.note_timeout(lock_wait);
                }
                Ok(is_added)
            }
        }
    }

    /// Runs `work`, which needs the column `task`. After a failure the column is looked for again, since a restore may
    /// have removed it.
    async fn with_task_column<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if !self.add_task_column().await? {
            return Err(Error::Unavailable("a long transaction keeps the table messages from getting a column".into()));
        }
        let done = work.await;
        self.has_task_column.store(done.is_ok(), Ordering::Release);
        done
    }

    /// Writes a batch in which some commits need the column `task`. While the column cannot be added, those commits are
    /// answered with [`Written::Locked`], and the other commits are written.
    pub(super) async fn write_with_tasks(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        if self.add_task_column().await? {
            return self.with_task_column(self.write_batch(namespace, writes)).await;
        }

        let others = Vec::from_iter(writes.iter().copied().filter(|(_, commit)| !commit.has_tasks()));
        let mut other_answers = self.write_batch(namespace, &others).await?.into_iter();

        let mut answers = Vec::new();
        for (_, commit) in writes {
            let answer = if commit.has_tasks() { None } else { other_answers.next() };
            answers.push(answer.unwrap_or(Written::Locked));
        }
        Ok(answers)
    }
}

/// The timer that carries the result of a finished task.
struct ResultTimer<'a> {
    id: i64,
    method: &'a str,
    args: &'a str,
}

fn result_timer(swap: &TaskSwap) -> Option<ResultTimer<'_>> {
    let TaskChange::Finish { id, method, args, .. } = &swap.change else { return None };
    Some(ResultTimer { id: *id, method, args })
}

/// The stored text of an output's status. Its last event is escaped by itself, since the sweep reads the status as
/// `jsonb`, which would decode escapes in the outer text.
fn status_column(status: &OutputStatus, charset: Charset) -> String {
    let end = status.end.as_deref().map(|event| charset.json(event.to_owned()).into());
    OutputStatus { end, ..status.clone() }.text().to_string()
}

#[async_trait]
impl TaskStore for PostgresObjectStore {
    async fn tasks(&self, namespace: &str, reads: &[&TaskRead]) -> Result<Vec<Option<Task>>, Error> {
        const READ: &str = select_by_id!(", (extract(epoch FROM retry_at) * 1000)::bigint, task");
        let (statement, bytes) = by_id(READ, namespace, &each(reads, |it| &it.0));
        let rows = self.with_task_column(self.run_on(&self.effects, &self.readers, statement, bytes)).await?;
        let found: HashMap<_, _> = rows.into_iter().map(columns::task).collect();
        Ok(each(reads, |read| found.get(&read.0.id).cloned()))
    }

    async fn swap_tasks(&self, namespace: &str, swaps: &[&TaskSwap]) -> Result<Vec<Swapped>, Error> {
        // For each swap, the statement returns whether the task has the expected record, and whether it could be
        // locked.
        let statement = query_as(include_str!("swap_tasks.sql"))
            .bind(namespace)
            .bind(each(swaps, |it| it.id))
            .bind(each(swaps, |it| it.old.as_deref()))
            .bind(each(swaps, |it| it.change.time()))
            .bind(each(swaps, |it| columns::recorded(&it.change).record))
            .bind(each(swaps, |it| columns::recorded(&it.change).failures))
            .bind(each(swaps, |it| self.error_column(columns::recorded(&it.change).error)))
            .bind(each(swaps, |it| Some(result_timer(it)?.id)))
            .bind(each(swaps, |it| Some(result_timer(it)?.method)))
            .bind(each(swaps, |it| Some(self.charset.json(result_timer(it)?.args.to_owned()))))
            .bind(each(swaps, |it| Some(status_column(it.output.as_ref()?, self.charset))))
            .bind(each(swaps, |it| Some(it.output.as_ref()?.first_check_ms())));

        let bytes = swaps.iter().map(|it| it.change.bytes()).sum();
        let rows = self.with_task_column(self.run_on(&self.effects, &self.writers, statement, bytes)).await?;

        let answer = |row| match row {
            (false, _) => Swapped::Conflict,
            (true, false) => Swapped::Locked,
            (true, true) => Swapped::Applied,
        };
        Ok(rows.into_iter().map(answer).collect())
    }
}
