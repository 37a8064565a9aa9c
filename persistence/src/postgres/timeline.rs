//! The timeline on which a primary writes. Each promotion begins a later one.

use super::error::{Failed, is_transient, refused};
use super::within;
use sqlx::postgres::PgConnection;
use sqlx::{Row, raw_sql};
use std::time::Duration;

/// Two ways to ask for the timeline, because hosted servers refuse some of these functions. Each is right immediately
/// after a promotion, before any checkpoint.
const QUERIES: [&str; 2] = [
    // The file name of any position begins with the current timeline.
    "SELECT ('x' || left(pg_walfile_name('0/1'), 8))::bit(32)::bigint",
    // A promotion sets the first number. The next checkpoint clears it and sets the second. So the numbers must be read
    // in this order, or a checkpoint between the two reads could hide the new timeline.
    "SELECT greatest((pg_control_recovery()).min_recovery_end_timeline, (pg_control_checkpoint()).timeline_id)::bigint",
];

/// The timeline of a server that accepts writes, or `None` if it refuses every query. It never changes during a
/// session.
pub(crate) async fn read(connection: &mut PgConnection, limit: Duration) -> Result<Option<u32>, Failed> {
    Ok(first_answer(connection, &QUERIES, limit).await?.and_then(|it| it.try_into().ok()))
}

/// The identifier that a primary shares with its replicas, or `None` if the server refuses to say.
pub(crate) async fn read_system(connection: &mut PgConnection, limit: Duration) -> Result<Option<u64>, Failed> {
    let query = "SELECT system_identifier FROM pg_control_system()";
    Ok(first_answer(connection, &[query], limit).await?.map(i64::cast_unsigned))
}

/// The answer to the first of `queries` that the server does not refuse.
async fn first_answer(
    connection: &mut PgConnection,
    queries: &[&'static str],
    limit: Duration,
) -> Result<Option<i64>, Failed> {
    for &query in queries {
        let ask = async { raw_sql(query).fetch_one(&mut *connection).await?.try_get::<Option<i64>, _>(0) };
        match within(limit, ask).await {
            Ok(number) => return Ok(number),
            Err(failed) if refused(&failed) && !is_transient(&failed) => {
                tracing::debug!(error = %failed, query, "the server refuses a query about its history");
            }
            Err(failed) => return Err(failed),
        }
    }
    Ok(None)
}
