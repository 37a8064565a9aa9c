//! Runs the statements of an [`Inspector`](crate::objects::inspect::Inspector) on SQLite.

use super::{APPLICATION_ID, BUSY_TIMEOUT, FORMAT, Session};
use crate::objects::Error;
use crate::objects::inspect::{Dialect, MAX_SESSIONS, Source, key_in};
use async_trait::async_trait;
use sqlx::query::QueryScalar;
use sqlx::sqlite::{SqliteArguments, SqliteConnectOptions, SqliteConnection};
use sqlx::{AssertSqlSafe, ConnectOptions, Sqlite, query, query_as, query_scalar};
use tokio::sync::Mutex;

pub(in crate::objects) struct Reader([Session; MAX_SESSIONS]);

impl Reader {
    pub async fn open(path: &str) -> Result<Self, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::Invalid(format!("{path}: {why}"));
        let file = std::fs::canonicalize(path).map_err(|error| invalid(&error))?;
        if !file.is_file() {
            return Err(invalid(&"it is not a file"));
        }

        let options = SqliteConnectOptions::new().filename(file).busy_timeout(BUSY_TIMEOUT).read_only(true);
        let options = options.disable_statement_logging();
        let session =
            |_| Session { options: options.clone(), begin: "BEGIN", connection: Mutex::default(), failures: 0.into() };
        let reader = Self(std::array::from_fn(session));

        let ask = query_as("SELECT * FROM pragma_application_id, pragma_user_version");
        match reader.0[0].transaction((), |db, ()| Box::pin(ask.fetch_one(db))).await? {
            (APPLICATION_ID, FORMAT) => Ok(reader),
            (APPLICATION_ID, newer) => Err(invalid(&format!("it has format {newer}; use a newer build"))),
            _ => Err(invalid(&"it is not a database of objects")),
        }
    }
}

#[async_trait]
impl Source for Reader {
    fn dialect(&self) -> Dialect {
        Dialect {
            row: "json_object",
            has_table: "EXISTS (SELECT 1 FROM sqlite_schema WHERE name = $1)",
            has_column: "EXISTS (SELECT 1 FROM pragma_table_info($1) WHERE name = $2)",
            time_type: "INTEGER",
            millis: str::to_owned,
            time: str::to_owned,
            hex: |bytes| format!("iif({bytes} IS NULL, NULL, lower(hex({bytes})))"),
            start: |value, chars| format!("substr(CAST({value} AS TEXT), 1, {chars})"),
            by_keys: key_in,
        }
    }

    async fn select(&self, sql: String, parameters: &[&str]) -> Result<Vec<String>, Error> {
        let statement = bound(sql, parameters);
        let free = self.0.iter().find(|it| it.connection.try_lock().is_ok());
        free.unwrap_or(&self.0[0]).transaction((), |db, ()| Box::pin(statement.fetch_all(db))).await
    }

    async fn snapshot(&self) -> Result<Box<dyn Source>, Error> {
        let mut connection = self.0[0].options.connect().await.map_err(unread)?;
        query("BEGIN").execute(&mut connection).await.map_err(unread)?;
        Ok(Box::new(Snapshot { dialect: self.dialect(), connection: connection.into() }))
    }
}

fn bound(sql: String, parameters: &[&str]) -> QueryScalar<'static, Sqlite, String, SqliteArguments> {
    let statement = query_scalar(AssertSqlSafe(sql));
    parameters.iter().fold(statement, |statement, it| statement.bind((*it).to_owned()))
}

fn unread(error: sqlx::Error) -> Error {
    Error::Unavailable(error.to_string())
}

/// A connection of its own, whose transaction ends when it is closed.
struct Snapshot {
    dialect: Dialect,
    connection: Mutex<SqliteConnection>,
}

#[async_trait]
impl Source for Snapshot {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    async fn select(&self, sql: String, parameters: &[&str]) -> Result<Vec<String>, Error> {
        bound(sql, parameters).fetch_all(&mut *self.connection.lock().await).await.map_err(unread)
    }
}
