//! Runs a user's own SQL script on the file of the objects.

use super::tables::{CLAIMS, OUR_TABLES};
use super::{SqliteObjectStore, database_mark};
use crate::objects::Error;
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, raw_sql};
use std::time::Duration;
use tokio::time::timeout;

pub(in crate::objects) async fn run(path: &str, script: &str, within: Duration) -> Result<(), Error> {
    // All our tables are made now, so that the script cannot take the name of one.
    let store = SqliteObjectStore::open(path).await?;
    store.prepare_effects().await?;
    store.prepare_marks().await?;
    store.prepare_breakers().await?;
    store.prepare_group(&store.database_marks, database_mark::TABLES).await?;
    store.prepare_group(&store.table_claims, CLAIMS).await?;

    let work = async {
        let mut db = store.writer.options.connect().await?;
        raw_sql(AssertSqlSafe(script)).execute(&mut db).await?;
        // The script may have left a transaction open. The savepoint opens one if it has not.
        raw_sql("SAVEPOINT any; COMMIT").execute(&mut db).await?;
        db.close().await
    };
    match timeout(within, work).await {
        Ok(done) => done.map_err(|error| refusal(&error, script)),
        Err(_) => Err(Error::Unknown(format!("no answer within {within:?}"))),
    }
}

fn refusal(error: &sqlx::Error, script: &str) -> Error {
    let said = error.as_database_error().map_or_else(|| error.to_string(), |said| said.message().to_owned());
    let advice = match taken_name(script) {
        Some(name) => format!("; on SQLite, Leasehold has a table named {name}"),
        None => String::new(),
    };
    Error::Invalid(format!("SQLite says: {said}{advice}"))
}

/// The first of our tables that `script` seems to create.
fn taken_name(script: &str) -> Option<&'static str> {
    let script = script.to_lowercase();
    let words = Vec::from_iter(script.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|it| !it.is_empty()));
    let is_created = |name: &&str| words.windows(2).any(|pair| pair == ["table", name] || pair == ["exists", name]);
    OUR_TABLES.into_iter().find(is_created)
}
