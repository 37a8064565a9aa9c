//! The schema and optional columns. Columns are added outside the migrations: builds that do not know a column ignore it, but would refuse a newer schema version.

use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, query, raw_sql};

/// Creates a schema unless it is there. Looks first, because even `IF NOT EXISTS` needs `CREATE` on the database.
/// Processes that begin at once take turns by the advisory lock named `lock`.
pub(crate) async fn add_schema(
    connection: &mut PgConnection,
    name: &'static str,
    lock: &'static str,
) -> sqlx::Result<()> {
    const THERE: &str = "SELECT 1 WHERE to_regnamespace($1) IS NOT NULL";
    if query(THERE).bind(name).fetch_all(&mut *connection).await?.is_empty() {
        let add = format!(
            "BEGIN; SELECT pg_advisory_xact_lock(hashtextextended('{lock}', 0)); CREATE SCHEMA IF NOT EXISTS {name}; COMMIT"
        );
        raw_sql(AssertSqlSafe(add)).execute(connection).await?;
    }
    Ok(())
}

/// Adds a nullable text column unless it is there. Looks first, because `ALTER TABLE` locks the table and is for its owner only.
pub(crate) async fn add_text(
    connection: &mut PgConnection,
    table: &'static str,
    column: &'static str,
) -> Result<(), sqlx::Error> {
    const THERE: &str = "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass($1) AND attname = $2";
    if query(THERE).bind(table).bind(column).fetch_all(&mut *connection).await?.is_empty() {
        let add = format!("ALTER TABLE IF EXISTS {table} ADD COLUMN IF NOT EXISTS {column} TEXT");
        raw_sql(AssertSqlSafe(add)).execute(connection).await?;
    }
    Ok(())
}
