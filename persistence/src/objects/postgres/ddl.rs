//! Runs a user's own SQL script, with the search path of the login.

use super::{PostgresObjectStore, SCHEMA, TIMEOUTS};
use crate::objects::{DEFAULT_STORE_TIMEOUT, Error};
use crate::postgres::{Failed, Server, Setup, Timeouts};
use sqlx::postgres::{PgDatabaseError, PgErrorPosition};
use sqlx::{AssertSqlSafe, raw_sql};
use std::time::Duration;

pub(in crate::objects) async fn run(url: &str, script: &str, within: Duration) -> Result<(), Error> {
    // The script may refer to our table of objects.
    PostgresObjectStore::open(url, DEFAULT_STORE_TIMEOUT).await?;

    let timeouts = Timeouts { statement: within, silence: within, ..TIMEOUTS };
    let setup = Setup { application: "leasehold-operator".into(), schema: &SCHEMA, timeouts, always_replicate: false };
    let server = Server::new(url, None, setup)?;
    let mut connection = server.connect_first().await?.connection;
    server.set_up(&mut connection).await.map_err(|failed| server.refused(&failed))?;

    // The script may leave a transaction open.
    for sql in ["SET search_path TO DEFAULT; SET client_min_messages = error", script, "COMMIT"] {
        let done = server.bounded(raw_sql(AssertSqlSafe(sql)).execute(&mut connection)).await;
        done.map_err(|failed| failure(&failed, sql))?;
    }
    Ok(())
}

fn failure(failed: &Failed, sql: &str) -> Error {
    let Failed::Sql(sqlx::Error::Database(said)) = failed else { return Error::Unknown(failed.to_string()) };

    let mut place = String::new();
    if let Some(PgErrorPosition::Original(at)) = said.try_downcast_ref().and_then(PgDatabaseError::position) {
        let breaks = sql.chars().take(at.saturating_sub(1)).filter(|it| *it == '\n').count();
        place = format!("line {}: ", breaks + 1);
    }
    Error::Invalid(format!("{place}PostgreSQL says: {failed}"))
}
