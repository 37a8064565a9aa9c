//! Runs the statements of an [`Inspector`](crate::objects::inspect::Inspector) on PostgreSQL.

use super::{Layout, SCHEMA, TIMEOUTS};
use crate::objects::Error;
use crate::objects::inspect::{Dialect, MAX_SESSIONS, Source, key_in};
use crate::postgres::pool::Lent;
use crate::postgres::{Pool, Purpose, Server, Setup, Timeouts};
use async_trait::async_trait;
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Postgres, Row, query, raw_sql};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

#[derive(Clone)]
pub(in crate::objects) struct Reader {
    sessions: Pool,
    partitions: u32,
}

impl Reader {
    /// Connects to `url`. Each statement may take up to `timeout`. Only a copy may be read-only.
    pub async fn open(url: &str, timeout: Duration, is_copy: bool) -> Result<Self, Error> {
        let timeouts = Timeouts { statement: timeout, silence: timeout.max(TIMEOUTS.silence), ..TIMEOUTS };
        let setup =
            Setup { application: "leasehold-operator".into(), schema: &SCHEMA, timeouts, always_replicate: false };
        let server = Arc::new(Server::new(url, None, setup)?);
        let mut first = server.connect_first().await?;

        // With partitions, each statement is planned with its values. Citus needs them to plan across nodes.
        let partitions = Layout::usable(&server, &mut first.connection).await?.partitions;
        let purpose = match (is_copy, partitions) {
            (true, _) => Purpose::Inspection,
            (false, 0) => Purpose::Lookups,
            (false, _) => Purpose::Reads,
        };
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

/// With `IN`, a plan that was made for a small table would read all rows of the kind.
fn key_by_key(table: &str, keys: &[String]) -> String {
    format!(
        "FROM unnest(ARRAY[{}]) wanted, \
         LATERAL (SELECT * FROM {table} WHERE namespace = $1 AND kind = $2 AND key = wanted LIMIT 1) o",
        keys.join(", ")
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
            // Citus cannot plan a lookup for each row of a list.
            by_keys: if self.partitions > 0 { key_in } else { key_by_key },
        }
    }

    fn partitions(&self) -> u32 {
        self.partitions
    }

    async fn select(&self, sql: String, parameters: &[&str]) -> Result<Vec<String>, Error> {
        texts(&self.sessions.read(bound(sql, parameters)).await?)
    }

    async fn snapshot(&self) -> Result<Box<dyn Source>, Error> {
        // The reader of an export may be slow. Citus has a snapshot for each of its connections to a node, so it must use
        // only one.
        const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; \
            SET LOCAL idle_in_transaction_session_timeout = '10min'; SET LOCAL citus.max_adaptive_executor_pool_size = 1";

        let mut lent = self.sessions.lend().await?;
        let server = &self.sessions.server;
        let begun = server.bounded(raw_sql(BEGIN).execute(lent.connection())).await;
        begun.map_err(|failed| server.unwritten(&server.place, &failed))?;
        Ok(Box::new(Snapshot { reader: self.clone(), lent: Some(lent).into() }))
    }
}

fn bound<'a>(sql: String, parameters: &[&'a str]) -> Query<'a, Postgres, PgArguments> {
    parameters.iter().fold(query(AssertSqlSafe(sql)), |statement, it| statement.bind(*it))
}

fn texts(rows: &[PgRow]) -> Result<Vec<String>, Error> {
    rows.iter().map(|row| row.try_get(0).map_err(|error| Error::Invalid(error.to_string()))).collect()
}

/// A session with an open transaction. Unless that is ended, the session is closed.
struct Snapshot {
    reader: Reader,
    lent: Mutex<Option<Lent>>,
}

#[async_trait]
impl Source for Snapshot {
    fn dialect(&self) -> Dialect {
        self.reader.dialect()
    }

    fn partitions(&self) -> u32 {
        self.reader.partitions
    }

    async fn select(&self, sql: String, parameters: &[&str]) -> Result<Vec<String>, Error> {
        let server = &self.reader.sessions.server;
        let mut lent = self.lent.lock().await;
        let lent = lent.as_mut().ok_or_else(|| Error::Invalid("the snapshot has ended".to_owned()))?;
        let rows = server.bounded(bound(sql, parameters).fetch_all(lent.connection())).await;
        texts(&rows.map_err(|failed| server.unwritten(&server.place, &failed))?)
    }

    async fn end(&self) -> Result<(), Error> {
        self.select("ROLLBACK".to_owned(), &[]).await?;
        if let Some(lent) = self.lent.lock().await.take() {
            self.reader.sessions.put_back(lent);
        }
        Ok(())
    }
}
