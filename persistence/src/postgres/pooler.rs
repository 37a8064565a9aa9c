//! Finds out whether a pooler in transaction mode is between: it would give each statement any session, and the lock with it.

use super::error::{state, told};
use super::{Error, Server, within};
use sqlx::postgres::PgConnection;
use sqlx::{Row, raw_sql};

/// With several idle sessions a pooler may happen to give us the right one; hardly so often.
const ROUNDS: usize = 4;

/// Refuses a pooler in transaction (or statement) mode.
pub(crate) async fn refuse(server: &Server, first: &mut PgConnection, second: &mut PgConnection) -> Result<(), Error> {
    match within(server.timeouts().silence * 4, look(first, second)).await {
        Ok(None) => Ok(()),
        Ok(Some(seen)) => Err(pooled(server, &seen)),
        Err(failed) => Err(server.unwritten(&format!("{} (or a pooler before it)", server.place), &failed)),
    }
}

/// What tells of a pooler, if anything does. Between two of the first connection's statements the second one takes a
/// session for a transaction: a pooler either gives it the first one's, or the first one another than before.
async fn look(first: &mut PgConnection, second: &mut PgConnection) -> Result<Option<String>, sqlx::Error> {
    let mut own = None;
    for _ in 0..ROUNDS {
        let before = backend(first).await?;
        match raw_sql("BEGIN").execute(&mut *second).await {
            // A pooler in statement mode allows no transaction. PgBouncer has the same code for a server that is down.
            Err(error) if state(&error) == Some("08P01") => return backend(first).await.map(|_| Some(told(&error))),
            begun => begun?,
        };
        let other = backend(second).await?;
        let after = backend(first).await?;
        raw_sql("COMMIT").execute(&mut *second).await?;
        if other == before || after != before || *own.get_or_insert(before) != before {
            return Ok(Some(format!("one connection met the sessions {before} and {after}, another one {other}")));
        }
    }
    Ok(None)
}

fn pooled(server: &Server, seen: &str) -> Error {
    Error::Misconfigured(format!(
        "{}: a pooler in transaction mode is between ({seen}); this process relies on the locks and settings of its \
         sessions, which such a pooler gives to others. Connect to PostgreSQL itself, or let the pooler use session mode \
         (pgbouncer: pool_mode = session). Under `up`, LEASEHOLD_STORE can have another URL than DATABASE_URL",
        server.place
    ))
}

/// The session that serves the connection now. Not prepared: some poolers take no prepared statements.
async fn backend(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    raw_sql("SELECT pg_backend_pid()").fetch_one(connection).await?.try_get(0)
}
