//! Divides the tables of objects into partitions, while no service runs.
//!
//! The old tables are *set aside* before they are copied: they move into the schema `leasehold_unconverted`, and views
//! that refuse every statement take their place.
//!
//! | Step | If the conversion is interrupted in it |
//! | --- | --- |
//! | check, and build the empty tables | The database serves as before. The next run builds them anew. |
//! | set the old tables aside | It is one transaction. After it, no executor can write. |
//! | copy, page by page | The next run goes on after the last page. |
//! | compare, and drop the old tables | The next run compares again. |

mod checks;
mod copy;

use super::{Layout, SCHEMA, TABLES, TIMEOUTS, database_mark, partitions};
use crate::objects::Error;
use crate::postgres::error::{DENIED, code};
use crate::postgres::schema::has_table;
use crate::postgres::{Failed, Server, Setup, Timeouts};
use sqlx::postgres::{PgArguments, PgConnection, PgRow};
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Postgres, Row, query, raw_sql};
use std::time::Duration;

/// The number of partitions, unless the user says otherwise.
pub const DEFAULT_PARTITIONS: u32 = 8;
/// The most partitions. Every executor needs a session for each.
pub const MAX_PARTITIONS: u32 = 128;

/// The statement timeout of a conversion. It is long, because one statement compares a whole table.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
const PATIENT: Timeouts = Timeouts {
    statement: STATEMENT_TIMEOUT,
    silence: STATEMENT_TIMEOUT,
    lock: LOCK_TIMEOUT,
    idle_transaction: LOCK_TIMEOUT,
    ..TIMEOUTS
};

const GUARDS: &str = include_str!("guards.sql");
/// A query that returns a row if the database has [`GUARDS`].
pub(super) const FIND_GUARDS: &str = "SELECT WHERE to_regclass('leasehold_partitions.rewrite_guard') IS NOT NULL";
const PLACE_ON_CITUS: &str = concat!(include_str!("place_citus.sql"), include_str!("guards.sql"));

/// What to make.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The number of partitions. `None` means as many as an earlier run has chosen, or else [`DEFAULT_PARTITIONS`].
    pub partitions: Option<u32>,
    /// Keeps all partitions on one plain PostgreSQL.
    pub without_citus: bool,
}

/// Converts the database at `url`, and returns the number of its partitions. `tell` gets a line for each step.
///
/// # Errors
/// [`Error::Invalid`] names what must be changed first. After any other error, run the conversion again.
pub async fn run(url: &str, options: Options, tell: &(dyn Fn(&str) + Sync)) -> Result<u32, Error> {
    let mut conversion = Conversion::connect(url, PATIENT, tell).await?;
    let layout = conversion.server.bounded(Layout::read(&mut conversion.connection)).await;
    let layout = layout.map_err(|failed| conversion.failure(&failed))?;

    let count = layout.map(|it| it.partitions).or(options.partitions).unwrap_or(DEFAULT_PARTITIONS);
    if options.partitions.is_some_and(|wanted| wanted != count) {
        return Err(Error::Invalid(format!("--partitions: the database has {count}, which cannot be changed")));
    }

    match layout {
        Some(Layout { is_complete: true, .. }) => return conversion.repair(count).await.map(|()| count),
        Some(_) => tell("going on with an earlier conversion"),
        None => conversion.begin(count, options.without_citus).await?,
    }
    conversion.copy_and_compare(count).await?;
    conversion.change_schema(include_str!("finish.sql"), count).await?;
    Ok(count)
}

/// Adds [`GUARDS`] to a database on Citus. Fails with [`Error::Invalid`] unless the login owns its tables.
pub(super) async fn add_guards(url: &str) -> Result<(), Error> {
    Conversion::connect(url, TIMEOUTS, &|_| ()).await?.transact(GUARDS).await
}

/// The session in which a conversion runs. It holds an advisory lock, so that only one runs at a time.
struct Conversion<'a> {
    server: Server,
    connection: PgConnection,
    tell: &'a (dyn Fn(&str) + Sync),
}

impl<'a> Conversion<'a> {
    async fn connect(url: &str, timeouts: Timeouts, tell: &'a (dyn Fn(&str) + Sync)) -> Result<Self, Error> {
        let setup =
            Setup { application: "leasehold-operator".into(), schema: &SCHEMA, timeouts, always_replicate: false };
        let server = Server::new(url, None, setup)?;
        let mut connection = server.connect_first().await?.connection;
        server.set_up(&mut connection).await.map_err(|failed| server.refused(&failed))?;

        let mut conversion = Self { server, connection, tell };
        conversion.execute("SET client_min_messages = error; SET jit = off").await?;
        conversion
            .execute("SELECT pg_advisory_lock(hashtextextended('leasehold objects distribute', 0))")
            .await
            .map_err(|why| Error::Unavailable(format!("another conversion may be running: {why}")))?;
        Ok(conversion)
    }

    /// Checks the database, builds the empty partitions, and sets the old tables aside.
    async fn begin(&mut self, count: u32, without_citus: bool) -> Result<(), Error> {
        self.check(count, without_citus).await?;

        // The partitions' tables are modelled on the old ones, so all of those must exist.
        (self.tell)(&format!("making the tables of {count} partitions"));
        TABLES.prepare(&self.server, &mut self.connection).await?;
        self.execute(&super::script()).await?;

        self.change_schema("DROP SCHEMA IF EXISTS leasehold_partitions CASCADE", count).await?;
        self.change_schema(include_str!("create.sql"), count).await?;
        let placement = if without_citus { include_str!("place_plain.sql") } else { PLACE_ON_CITUS };
        self.change_schema(placement, count).await?;
        let rest = concat!(include_str!("keys.sql"), include_str!("foreign_key.sql"), include_str!("run.sql"));
        self.change_schema(rest, count).await?;

        self.check_stopped().await?;
        self.change_schema(concat!(include_str!("set_aside.sql"), include_str!("grants.sql")), count).await
    }

    /// Repairs a database whose conversion is complete. If 0.1.7 has converted it, it may lack the table of marks. On
    /// Citus, there are two more cases:
    ///
    /// - 0.1.4 has converted it, and made no guards.
    /// - It was restored from a dump. A dump does not say that tables were distributed, so they are on the coordinator.
    async fn repair(&mut self, count: u32) -> Result<(), Error> {
        const OBJECTS: &str = "'leasehold_partitions.objects'::regclass";
        if !self.holds(&has_table("database_marks")).await? {
            self.execute(&database_mark::TABLES.script()).await?;
        }

        // Partitions on plain PostgreSQL need no other repair.
        if self.holds(&format!("{OBJECTS} IN (SELECT partrelid FROM pg_partitioned_table)")).await? {
            return Ok(());
        }

        self.check_needs(false).await?;
        if self.holds(&format!("{OBJECTS} IN (SELECT logicalrelid FROM pg_dist_partition)")).await? {
            let has_guards = !self.rows(query(FIND_GUARDS)).await?.is_empty();
            return if has_guards { Ok(()) } else { self.transact(GUARDS).await };
        }

        self.check_stopped().await?;
        (self.tell)("moving the restored tables to the nodes");
        self.change_schema(&[PLACE_ON_CITUS, include_str!("foreign_key.sql")].concat(), count).await
    }

    /// Runs a script. It is one transaction, unless lines `-- #commit` divide it.
    async fn change_schema(&mut self, script: &str, count: u32) -> Result<(), Error> {
        let script =
            script.replace("{partitions}", &count.to_string()).replace("{version}", &partitions::VERSION.to_string());
        for transaction in script.split("-- #commit") {
            self.transact(transaction).await?;
        }
        Ok(())
    }

    /// Runs a script as one transaction.
    async fn transact(&mut self, script: &str) -> Result<(), Error> {
        let script = script.replace("{tables}", &format!("'{{{}}}'::text[]", partitions::TABLES.join(",")));
        // For some changes of a schema, Citus must use only one connection to each node.
        self.execute("BEGIN; SET LOCAL citus.multi_shard_modify_mode = sequential").await?;

        // Citus passes the whole text of some commands on to its nodes, so each is sent alone. A semicolon between two
        // `$$` does not end a command.
        let mut command = String::new();
        for piece in script.split_inclusive(";\n") {
            command += piece;
            if command.matches("$$").count().is_multiple_of(2) {
                self.execute(&std::mem::take(&mut command)).await?;
            }
        }
        self.execute("COMMIT").await
    }

    async fn execute(&mut self, sql: &str) -> Result<(), Error> {
        let done = self.server.bounded(raw_sql(AssertSqlSafe(sql)).execute(&mut self.connection)).await;
        done.map(drop).map_err(|failed| self.failure(&failed))
    }

    async fn rows(&mut self, statement: Query<'_, Postgres, PgArguments>) -> Result<Vec<PgRow>, Error> {
        let rows = self.server.bounded(statement.persistent(false).fetch_all(&mut self.connection)).await;
        rows.map_err(|failed| self.failure(&failed))
    }

    /// The first column of each row of a query.
    async fn texts(&mut self, sql: &str) -> Result<Vec<String>, Error> {
        Ok(self.rows(query(AssertSqlSafe(sql))).await?.iter().map(|row| row.get(0)).collect())
    }

    /// Whether an SQL condition is true.
    async fn holds(&mut self, condition: &str) -> Result<bool, Error> {
        Ok(!self.texts(&format!("SELECT '' WHERE {condition}")).await?.is_empty())
    }

    fn failure(&self, failed: &Failed) -> Error {
        let why = format!("{}: {failed}", self.server.place);
        if code(failed) == Some(DENIED) { Error::Invalid(why) } else { Error::Unavailable(why) }
    }
}
