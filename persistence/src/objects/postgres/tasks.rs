//! Tasks in PostgreSQL.

use super::messages::{by_id, select_by_id};
use super::{PostgresObjectStore, each};
use crate::objects::evidence::Evidence;
use crate::objects::tasks::{Swapped, Task, TaskChange, TaskRead, TaskStore, TaskSwap};
use crate::objects::{Error, Write, Written, columns};
use async_trait::async_trait;
use sqlx::query_as;
use std::collections::HashMap;
use std::sync::atomic::Ordering;

/// It has no version, because 0.1.3 refuses a newer one. It looks first, because even `IF NOT EXISTS` waits for a dump.
pub(super) const ADD_COLUMN: &str = "DO $add$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'leasehold_objects.messages'::regclass AND attname = 'task') THEN
        ALTER TABLE leasehold_objects.messages ADD COLUMN IF NOT EXISTS task TEXT;
    END IF;
END $add$;";

impl PostgresObjectStore {
    /// Returns whether the column is there. It cannot be added while a long transaction, such as a dump, has the table.
    async fn add_task_column(&self) -> Result<bool, Error> {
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

    /// After a failure the column is looked for again, since a restore may have removed it.
    async fn with_task_column<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if !self.add_task_column().await? {
            return Err(Error::Unavailable("a long transaction keeps the table messages from getting a column".into()));
        }
        let done = work.await;
        self.has_task_column.store(done.is_ok(), Ordering::Release);
        done
    }

    /// Only the commits that need the column wait for it.
    pub(super) async fn write_with_tasks(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        if self.add_task_column().await? {
            return self.with_task_column(self.write_batch(namespace, writes)).await;
        }
        let others = Vec::from_iter(writes.iter().copied().filter(|(_, commit)| !commit.has_tasks()));
        let mut answers = self.write_batch(namespace, &others).await?.into_iter();
        let answer = |(_, commit): &&Write| if commit.has_tasks() { None } else { answers.next() };
        Ok(writes.iter().map(answer).map(|it| it.unwrap_or(Written::Locked)).collect())
    }
}

fn finished(swap: &TaskSwap) -> Option<(i64, &str, &str)> {
    if let TaskChange::Finish { id, method, args, .. } = &swap.change { Some((*id, method, args)) } else { None }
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
        let statement = query_as(include_str!("swap_tasks.sql"))
            .bind(namespace)
            .bind(each(swaps, |it| it.id))
            .bind(each(swaps, |it| it.old.as_deref()))
            .bind(each(swaps, |it| it.change.time()))
            .bind(each(swaps, |it| columns::recorded(&it.change).0))
            .bind(each(swaps, |it| columns::recorded(&it.change).1))
            .bind(each(swaps, |it| columns::recorded(&it.change).2.map(Evidence::column)))
            .bind(each(swaps, |it| Some(finished(it)?.0)))
            .bind(each(swaps, |it| Some(finished(it)?.1)))
            .bind(each(swaps, |it| Some(finished(it)?.2)))
            .bind(each(swaps, |it| Some(it.output.as_ref()?.text().to_string())))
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
