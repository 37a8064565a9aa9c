//! Groups of tables that are made at their first use, so that older builds can run beside this one (M11).

use super::{Columns, PostgresObjectStore, SCHEMA, Statement};
use crate::objects::Error;
use crate::postgres::{Pool, TableGroup};
use sqlx::{AssertSqlSafe, query_as};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) struct LateGroup {
    pub group: TableGroup,
    pub tables: &'static [&'static str],
    pub views: &'static [&'static str],
    pub trigger: Option<Trigger>,
    /// Adds columns that have no version. New tables get them at once, and older ones when they are needed.
    pub add_columns: Option<&'static str>,
}

/// A group's trigger on the table `objects`.
pub(super) struct Trigger {
    /// Adds it, unless the table has it.
    pub add: &'static str,
    /// Its function, as `NAME()`.
    pub function: &'static str,
    /// Keeps other roles from using that function. Only its owner may run this.
    pub protect: &'static str,
}

impl LateGroup {
    /// The SQL by which an administrator adds it.
    pub fn script(&self) -> String {
        let protect = self.trigger.as_ref().map_or("", |it| it.protect);
        self.group.script(&SCHEMA, &(self.grant() + protect))
    }

    fn grant(&self) -> String {
        let names = [self.tables, self.views, &[self.group.versions]].concat();
        include_str!("grant.sql").replace("{tables}", &names.join(", "))
    }
}

/// What one process knows of a group.
pub(super) struct LateTables {
    group: &'static LateGroup,
    /// Whether it was there at the last look.
    was_seen: AtomicBool,
    /// Whether the last statement on it has worked. After a failure it is checked again, since a restore may have removed it.
    works: AtomicBool,
    /// A database with partitions has every group.
    is_permanent: bool,
}

impl LateTables {
    pub const fn new(group: &'static LateGroup, is_permanent: bool) -> Self {
        Self { group, was_seen: AtomicBool::new(false), works: AtomicBool::new(is_permanent), is_permanent }
    }

    /// Has it checked before its next use.
    pub fn doubt(&self) {
        if !self.is_permanent && self.works.load(Ordering::Acquire) {
            self.was_seen.store(true, Ordering::Release);
            self.works.store(false, Ordering::Release);
        }
    }

    pub fn was_seen(&self) -> bool {
        self.works.load(Ordering::Acquire) || self.was_seen.load(Ordering::Acquire)
    }
}

impl PostgresObjectStore {
    /// Whether the group is there. It asks the database, unless the last statement on it has worked.
    pub(super) async fn look_for(&self, late: &LateTables) -> Result<bool, Error> {
        if !late.works.load(Ordering::Acquire) {
            let ask = query_as("SELECT to_regclass($1) IS NOT NULL").bind(late.group.tables[0]);
            let is_there = self.run(&self.readers, ask).await?.pop() == Some((true,));
            late.was_seen.store(is_there, Ordering::Release);
        }
        Ok(late.was_seen())
    }

    /// The same for a group that was seen. Of any other it says no, without asking.
    pub(super) async fn is_there(&self, late: &LateTables) -> Result<bool, Error> {
        Ok(late.was_seen() && self.look_for(late).await?)
    }

    /// Runs a statement that needs the group, and makes that first if need be.
    pub(super) async fn run_on<T: Columns>(
        &self,
        late: &LateTables,
        sessions: &Pool,
        statement: Statement<'_, T>,
        bytes: usize,
    ) -> Result<Vec<T>, Error> {
        self.with_tables(late, self.transfer(sessions, statement, bytes)).await
    }

    /// The same for any `work`.
    pub(super) async fn with_tables<T>(
        &self,
        late: &LateTables,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if !late.works.load(Ordering::Acquire) {
            Box::pin(self.prepare(late.group)).await?;
            late.works.store(true, Ordering::Release);
        }
        work.await.inspect_err(|_| late.doubt())
    }

    async fn prepare(&self, late: &LateGroup) -> Result<(), Error> {
        const ASK: &str = "SELECT bool_and(coalesce(has_table_privilege(to_regclass(name), privilege), false)) \
                 AND coalesce(has_table_privilege(to_regclass($2), 'SELECT'), false), \
             to_regclass(($3::text[])[1]) IS NULL AND coalesce(has_schema_privilege(to_regnamespace($1), 'CREATE'), false) \
                 AND (NOT $4 OR has_table_privilege('objects', 'TRIGGER')) \
             FROM unnest($3::text[]) name, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) privilege";
        let ask =
            query_as(ASK).bind(SCHEMA.name).bind(late.group.versions).bind(late.tables).bind(late.trigger.is_some());
        let (may_use, may_create): (bool, bool) = self.run(&self.readers, ask).await?.pop().unwrap_or_default();
        if !may_use && !may_create {
            let tables = match late.tables.split_last().expect("a group has tables") {
                (only, []) => format!("table {only}"),
                (last, others) => format!("tables {} and {last}", others.join(", ")),
            };
            return Err(Error::Invalid(format!(
                "this login may not create or write the {tables} in the schema {}; \
                 let an administrator run the SQL that `shard-manager objects schema` prints",
                SCHEMA.name
            )));
        }
        self.writers.prepare(&late.group).await?;
        if may_create {
            self.run::<()>(&self.writers, query_as(AssertSqlSafe(late.grant()))).await?;
            if let Some(add) = late.add_columns {
                self.try_to_alter(add, self.lock_waits.limit()).await?;
            }
        }
        if let Some(trigger) = &late.trigger {
            self.run::<()>(&self.writers, query_as(trigger.add)).await?;
            self.protect(trigger).await?;
        }
        Ok(())
    }

    /// Does nothing if another role owns the table, or if it is in use for `lock_wait`. Every other use waits behind this.
    pub(super) async fn try_to_alter(&self, sql: &str, lock_wait: Duration) -> Result<(), Error> {
        let attempt = format!(
            "DO $$ BEGIN SET LOCAL lock_timeout = {}; {sql} \
             EXCEPTION WHEN lock_not_available OR insufficient_privilege THEN NULL; END $$",
            lock_wait.as_millis()
        );
        self.run::<()>(&self.writers, query_as(AssertSqlSafe(attempt))).await.map(drop)
    }

    async fn protect(&self, Trigger { function, protect, .. }: &Trigger) -> Result<(), Error> {
        const MAY_PROTECT: &str = "SELECT pg_has_role(proowner, 'USAGE') AND has_schema_privilege(pronamespace, 'CREATE') \
             FROM pg_proc WHERE oid = to_regprocedure($1) \
                 AND (has_function_privilege('public', oid, 'EXECUTE') OR prosrc NOT LIKE '%TG_TABLE_NAME%')";
        static WARNING: Once = Once::new();
        match self.run(&self.readers, query_as(MAY_PROTECT).bind(*function)).await?.pop() {
            None => {}
            Some((true,)) => drop(self.run::<()>(&self.writers, query_as(*protect)).await?),
            Some((false,)) => WARNING.call_once(|| {
                tracing::warn!(
                    function,
                    "a role that may only read can erase entries and timers through a function that this login may not \
                     change; let an administrator run the SQL that `shard-manager objects schema` prints"
                );
            }),
        }
        Ok(())
    }
}
