//! Optional columns. They are added outside the migrations: builds that do not know a column ignore it, but would refuse a newer schema version.

use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, query, raw_sql};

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
