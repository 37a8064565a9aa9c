//! Groups of tables that are made at their first use, so that older builds can run beside this one.
//!
//! Such a *late* group has its own schema version, which older builds do not read. A process remembers whether it has
//! seen each group. It checks again after a failure, because a restore may have removed the tables.

use super::{Columns, PostgresObjectStore, SCHEMA, Statement};
use crate::objects::Error;
use crate::postgres::{Pool, TableGroup};
use sqlx::{AssertSqlSafe, query_as};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The definition of a group of tables that is made at its first use.
pub(super) struct LateGroup {
    pub group: TableGroup,
    pub tables: &'static [&'static str],
    pub views: &'static [&'static str],
    pub trigger: Option<Trigger>,
    /// SQL that adds the columns which no schema version covers. New tables get them at once, and existing ones when
    /// the columns are first needed.
    pub add_columns: &'static [&'static str],
}

/// A group's trigger on the table `objects`.
pub(super) struct Trigger {
    /// SQL that adds the trigger, unless the table has it.
    pub add: &'static str,
    /// The trigger's function, as `NAME()`.
    pub function: &'static str,
    /// SQL that keeps other roles from using the function. Only the function's owner may run it.
    pub protect: &'static str,
}

impl LateGroup {
    /// The SQL by which an administrator adds the group.
    pub fn script(&self) -> String {
        let protect = self.trigger.as_ref().map_or("", |it| it.protect);
        self.group.script(&SCHEMA, &(self.grant() + protect))
    }

    /// The SQL that lets every role which may write objects use the group too.
    fn grant(&self) -> String {
        let names = [self.tables, self.views, &[self.group.versions]].concat();
        include_str!("grant.sql").replace("{tables}", &names.join(", "))
    }
}

/// What one process knows of a group.
pub(super) struct LateTables {
    group: &'static LateGroup,
    /// Whether the group existed when it was last looked for.
    was_seen: AtomicBool,
    /// Whether the last statement on the group has worked. If not, the group is checked before its next use.
    works: AtomicBool,
    /// Whether the group always exists, as it does in a database with partitions.
    is_permanent: bool,
}

impl LateTables {
    pub const fn new(group: &'static LateGroup, is_permanent: bool) -> Self {
        Self { group, was_seen: AtomicBool::new(false), works: AtomicBool::new(is_permanent), is_permanent }
    }

    /// Makes the store check the group before its next use.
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

    /// As [`Self::look_for`], but answers `false` without a query if this process has not seen the group.
    pub(super) async fn is_there(&self, late: &LateTables) -> Result<bool, Error> {
        Ok(late.was_seen() && self.look_for(late).await?)
    }

    /// Runs a statement that needs the group. It first makes the group if that is missing.
    pub(super) async fn run_on<T: Columns>(
        &self,
        late: &LateTables,
        sessions: &Pool,
        statement: Statement<'_, T>,
        bytes: usize,
    ) -> Result<Vec<T>, Error> {
        self.with_tables(late, self.transfer(sessions, statement, bytes)).await
    }

    /// Runs any `work` that needs the group. It first makes the group if that is missing.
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

    /// Makes the group if it is missing, and checks that this login may use it.
    async fn prepare(&self, late: &LateGroup) -> Result<(), Error> {
        // The parameters are the schema ($1), the table of versions ($2), the group's tables ($3), and whether the
        // group has a trigger ($4). The first result says whether this login may use the tables. The second is true if
        // the tables are missing and this login may create them.
        const ASK: &str = "SELECT bool_and(coalesce(has_table_privilege(to_regclass(name), privilege), false)) \
                 AND coalesce(has_table_privilege(to_regclass($2), 'SELECT'), false), \
             to_regclass(($3::text[])[1]) IS NULL AND coalesce(has_schema_privilege(to_regnamespace($1), 'CREATE'), false) \
                 AND (NOT $4 OR has_table_privilege('objects', 'TRIGGER')) \
             FROM unnest($3::text[]) name, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) privilege";
        let ask =
            query_as(ASK).bind(SCHEMA.name).bind(late.group.versions).bind(late.tables).bind(late.trigger.is_some());
        let (may_use, may_create): (bool, bool) = self.run(&self.readers, ask).await?.pop().unwrap_or_default();
        if !may_use && !may_create {
            self.require_schema().await?;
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
            for add in late.add_columns {
                self.try_to_alter(add, self.lock_waits.limit()).await?;
            }
        }

        if let Some(trigger) = &late.trigger {
            self.run::<()>(&self.writers, query_as(trigger.add)).await?;
            self.protect(trigger).await?;
        }
        Ok(())
    }

    /// Fails if the schema has been dropped since the store was opened.
    async fn require_schema(&self) -> Result<(), Error> {
        let ask = query_as("SELECT to_regnamespace($1) IS NULL").bind(SCHEMA.name);
        if self.run(&self.readers, ask).await?.pop() == Some((true,)) {
            return Err(Error::Unavailable(format!("the schema {} has been dropped; restore it", SCHEMA.name)));
        }
        Ok(())
    }

    /// Runs `sql`, which alters a table. It does nothing if another role owns the table, or if the table stays in use
    /// for `lock_wait`. The wait must be short, because every other use of the table queues behind it.
    pub(super) async fn try_to_alter(&self, sql: &str, lock_wait: Duration) -> Result<(), Error> {
        let attempt = format!(
            "DO $$ BEGIN SET LOCAL lock_timeout = {}; {sql} \
             EXCEPTION WHEN lock_not_available OR insufficient_privilege THEN NULL; END $$",
            lock_wait.as_millis()
        );
        self.run::<()>(&self.writers, query_as(AssertSqlSafe(attempt))).await.map(drop)
    }

    /// Protects the trigger's function if it is not protected yet. If this login may not do that, it warns once.
    async fn protect(&self, Trigger { function, protect, .. }: &Trigger) -> Result<(), Error> {
        // Returns no row if the function is protected, and otherwise whether this login may change it.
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
