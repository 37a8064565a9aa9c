//! A store's schema, its groups of tables, and their versions.
//!
//! A build refuses a group of a newer version, and ignores groups, tables and columns that it does not know. So a
//! feature that must not lock older builds out gets a new group of tables, which is made when it is first needed.

use super::session::is_true;
use super::{Error, Server, charset};
use crate::migrations::migrator;
use crc::{CRC_32_ISO_HDLC, Crc};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row, raw_sql};

/// Where the first group of a schema records its versions.
const FIRST_VERSIONS: &str = "_sqlx_migrations";

/// The schema of one kind of store.
pub(crate) struct Schema {
    pub name: &'static str,
    /// The advisory lock by which processes take turns to create it.
    pub lock: &'static str,
}

/// Tables that are made together, and share a version.
pub(crate) struct TableGroup {
    /// The table that records its versions. Each group of a schema has its own.
    pub versions: &'static str,
    /// Version, description and SQL, oldest first. Tables whose version is older than the first one listed here cannot
    /// be migrated. Never edit released SQL.
    pub migrations: &'static [(i64, &'static str, &'static str)],
    /// The newest version that this build can use. It is above the last migration if the store raises the version
    /// itself.
    pub newest_usable: i64,
}

impl TableGroup {
    /// A group that records its versions in the table `versions`.
    pub const fn new(versions: &'static str, migrations: &'static [(i64, &'static str, &'static str)]) -> Self {
        Self { versions, migrations, newest_usable: migrations[migrations.len() - 1].0 }
    }

    /// The first group of a schema.
    pub const fn first(migrations: &'static [(i64, &'static str, &'static str)]) -> Self {
        Self::new(FIRST_VERSIONS, migrations)
    }

    /// The version that is there, or 0 if the group is not made yet.
    pub async fn stored_version(&self, server: &Server, connection: &mut PgConnection) -> Result<i64, Error> {
        let table = format!("{}.{}", server.setup.schema.name, self.versions);
        let read = async {
            if !is_true(connection, &has_table(&table)).await? {
                return Ok(0);
            }
            let newest = raw_sql(AssertSqlSafe(format!("SELECT coalesce(max(version), 0) FROM {table}")));
            newest.fetch_one(connection).await?.try_get(0)
        };
        server.bounded(read).await.map_err(|failed| server.refused(&failed))
    }

    /// Makes or migrates the tables, and refuses those of another build. Close the session after an error: it may hold
    /// a lock.
    pub async fn prepare(&self, server: &Server, connection: &mut PgConnection) -> Result<(), Error> {
        let stored = self.stored_version(server, connection).await?;
        let usable = self.newest_usable;
        let place = self.place(server);
        if stored > usable {
            let why = format!("this build knows up to {usable}: use a newer build");
            return Err(Error::Misconfigured(format!("{place} has schema version {stored}, {why}")));
        }
        if stored > 0 && self.migrations.iter().all(|(version, ..)| stored < *version) {
            let why = format!(
                "an older build's, and this build reads {usable}: use the older build, or name another database"
            );
            return Err(Error::Misconfigured(format!("{place} has schema version {stored}, {why}")));
        }
        if self.migrations.iter().all(|(version, ..)| stored >= *version) {
            return Ok(());
        }

        if self.versions == FIRST_VERSIONS {
            charset::check_before_creating(server, connection, FIRST_VERSIONS).await?;
        }

        let created = server.bounded(add_schema(connection, server.setup.schema)).await;
        created.map_err(|failed| server.refused_schema(&failed))?;

        let migrated = server.bounded(self.migrate(connection)).await;
        migrated.map_err(|failed| server.unwritten(&format!("{place}: making the tables"), &failed))
    }

    /// Applies the migrations that are missing. This takes three round trips. The driver's migrator takes nineteen, and
    /// meanwhile keeps other processes waiting for its lock.
    async fn migrate(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        let database: String = raw_sql("SELECT current_database()").fetch_one(&mut *connection).await?.try_get(0)?;
        let key = migration_lock(&database);

        // The lock gets a transaction of its own, so that the next one sees what its last holder has made.
        let versions = self.versions;
        let read = format!(
            "BEGIN; SELECT pg_advisory_lock({key}); COMMIT; {} SELECT coalesce(max(version), 0) FROM {versions}",
            self.create_versions()
        );
        let rows = raw_sql(AssertSqlSafe(read)).fetch_all(&mut *connection).await?;
        let stored = rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;

        let migrations = self.migrations_after(stored).concat();
        let apply = format!("BEGIN; {migrations} COMMIT; SELECT pg_advisory_unlock({key})");
        raw_sql(AssertSqlSafe(apply)).execute(connection).await.map(drop)
    }

    /// SQL that creates the table of versions, as the driver's migrator would.
    fn create_versions(&self) -> String {
        let versions = self.versions;
        format!(
            "CREATE TABLE IF NOT EXISTS {versions} (\n    \
             version BIGINT PRIMARY KEY, description TEXT NOT NULL, installed_on TIMESTAMPTZ NOT NULL DEFAULT now(),\n    \
             success BOOLEAN NOT NULL, checksum BYTEA NOT NULL, execution_time BIGINT NOT NULL\n);\n"
        )
    }

    /// For each migration after the version `stored`, SQL that applies and records it.
    fn migrations_after(&self, stored: i64) -> Vec<String> {
        let versions = self.versions;
        let mut parts = Vec::new();
        for ((version, description, sql), made) in self.migrations.iter().zip(migrator(self.migrations).iter()) {
            if *version <= stored {
                continue;
            }
            let checksum: String = made.checksum.iter().map(|byte| format!("{byte:02x}")).collect();
            parts.push(format!(
                "{sql}\nINSERT INTO {versions} VALUES ({version}, '{description}', now(), true, decode('{checksum}', 'hex'), 0)\n\
                 ON CONFLICT DO NOTHING;\n"
            ));
        }
        parts
    }

    /// A SQL script with which an administrator can create the tables by hand, as [`Self::prepare`] would. `more` is
    /// added after the migrations. The script is safe to run twice if the migrations are.
    pub fn script(&self, schema: &Schema, more: &str) -> String {
        let name = schema.name;
        let mut parts = vec![format!("BEGIN;\nSET LOCAL search_path TO {name};\n\n{}", self.create_versions())];
        parts.extend(self.migrations_after(0));
        parts.push(format!("{more}\nCOMMIT;"));
        parts.join("\n")
    }

    fn place(&self, server: &Server) -> String {
        if self.versions == FIRST_VERSIONS {
            server.place.clone()
        } else {
            format!("{}, table {}", server.place, self.versions)
        }
    }
}

/// The key of the advisory lock by which processes take turns to migrate `database`. It must stay that of the driver's
/// migrator, which older builds use.
fn migration_lock(database: &str) -> i64 {
    0x3d32_ad9e * i64::from(Crc::<u32>::new(&CRC_32_ISO_HDLC).checksum(database.as_bytes()))
}

/// SQL for whether `table` exists.
pub(crate) fn has_table(table: &str) -> String {
    format!("to_regclass('{table}') IS NOT NULL")
}

/// SQL for whether `table` has `column`.
pub(crate) fn has_column(table: &str, column: &str) -> String {
    format!("EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('{table}') AND attname = '{column}')")
}

/// The name and columns of a table that has no version.
pub(crate) type Table = (&'static str, &'static str);

/// Adds a table unless it is there. The schema's first group must exist already.
pub(crate) async fn add_table(connection: &mut PgConnection, table: Table) -> sqlx::Result<()> {
    let (name, columns) = table;
    if !is_true(connection, &has_table(name)).await? {
        // Both statements are one transaction. The lock keeps two processes from creating the table at once, and blocks
        // no write.
        let add = format!(
            "LOCK TABLE {FIRST_VERSIONS} IN SHARE UPDATE EXCLUSIVE MODE; CREATE TABLE IF NOT EXISTS {name} ({columns})"
        );
        raw_sql(AssertSqlSafe(add)).execute(connection).await?;
    }
    Ok(())
}

/// Creates a schema unless it is there. It checks for the schema first, because even `IF NOT EXISTS` needs the `CREATE`
/// privilege on the database.
async fn add_schema(connection: &mut PgConnection, Schema { name, lock }: &Schema) -> sqlx::Result<()> {
    if !is_true(connection, &format!("to_regnamespace('{name}') IS NOT NULL")).await? {
        let add = format!(
            "BEGIN; SELECT pg_advisory_xact_lock(hashtextextended('{lock}', 0)); CREATE SCHEMA IF NOT EXISTS {name}; COMMIT"
        );
        raw_sql(AssertSqlSafe(add)).execute(connection).await?;
    }
    Ok(())
}

/// Adds a nullable text column unless it is there. It checks for the column first, because `ALTER TABLE` locks the
/// table, and only the table's owner may run it.
pub(crate) async fn add_text(
    connection: &mut PgConnection,
    table: &'static str,
    column: &'static str,
) -> Result<(), sqlx::Error> {
    if !is_true(connection, &has_column(table, column)).await? {
        let add = format!("ALTER TABLE IF EXISTS {table} ADD COLUMN IF NOT EXISTS {column} TEXT");
        raw_sql(AssertSqlSafe(add)).execute(connection).await?;
    }
    Ok(())
}
