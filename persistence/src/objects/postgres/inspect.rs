//! Runs the statements of an [`Inspector`](crate::objects::inspect::Inspector) on PostgreSQL.

use super::{Layout, SCHEMA, TIMEOUTS};
use crate::objects::Error;
use crate::objects::inspect::{Dialect, MAX_SESSIONS, Source};
use crate::postgres::{Pool, Purpose, Server, Setup, Timeouts};
use async_trait::async_trait;
use sqlx::{AssertSqlSafe, Row, query};
use std::sync::Arc;
use std::time::Duration;

pub(in crate::objects) struct Reader {
    sessions: Pool,
    partitions: u32,
}

impl Reader {
    /// Connects to `url`. Each statement may take up to `timeout`.
    pub async fn open(url: &str, timeout: Duration) -> Result<Self, Error> {
        let timeouts = Timeouts { statement: timeout, silence: timeout.max(TIMEOUTS.silence), ..TIMEOUTS };
        let setup =
            Setup { application: "leasehold-operator".into(), schema: &SCHEMA, timeouts, always_replicate: false };
        let server = Arc::new(Server::new(url, None, setup)?);
        let mut first = server.connect_first().await?;

        // With partitions, each statement is planned with its values. Citus needs them to plan across nodes.
        let partitions = Layout::usable(&server, &mut first.connection).await?.partitions;
        let purpose = if partitions > 0 { Purpose::Reads } else { Purpose::Lookups };
        let sessions = Pool::open(&server, MAX_SESSIONS, purpose, first).await?;
        Ok(Self { sessions, partitions })
    }
}

/// In `SQL_ASCII`, `substr` counts bytes, and half a character would fail the statement. So one more byte is taken
/// there, and the last character is removed.
fn start_of_text(value: &str, chars: u32) -> String {
    const LAST_CHARACTER: &str = r"E'[^\\x80-\\xbf][\\x80-\\xbf]*$'";
    format!(
        "CASE WHEN getdatabaseencoding() = 'SQL_ASCII' AND length({value}::text) > {chars} \
         THEN regexp_replace(substr({value}::text, 1, {chars} + 1), {LAST_CHARACTER}, '') \
         ELSE substr({value}::text, 1, {chars}) END"
    )
}

#[async_trait]
impl Source for Reader {
    fn dialect(&self) -> Dialect {
        Dialect {
            row: "json_build_object",
            has_table: "EXISTS (SELECT FROM pg_class WHERE relnamespace = to_regnamespace('leasehold_objects') AND relname::text = $1)",
            has_column: "EXISTS (SELECT FROM pg_attribute \
                         WHERE attrelid = to_regclass('leasehold_objects.' || $1) AND attname::text = $2)",
            time_type: "TIMESTAMPTZ",
            millis: |column| format!("(extract(epoch FROM {column}) * 1000)::bigint"),
            time: |millis| format!("to_timestamp({millis} / 1000.0)"),
            hex: |bytes| format!("encode({bytes}, 'hex')"),
            start: start_of_text,
        }
    }

    fn partitions(&self) -> u32 {
        self.partitions
    }

    async fn select(&self, sql: String, parameters: &[&str]) -> Result<Vec<String>, Error> {
        let statement = parameters.iter().fold(query(AssertSqlSafe(sql)), |statement, it| statement.bind(*it));
        let rows = self.sessions.read(statement).await?;
        rows.iter().map(|row| row.try_get(0).map_err(|error| Error::Invalid(error.to_string()))).collect()
    }
}
