//! The staged parts of imports in SQLite.

use super::SqliteObjectStore;
use crate::objects::Error;
use crate::objects::entries::Place;
use crate::objects::whole::{Entry, Stage, StageStore, Staged, TEXTS};
use async_trait::async_trait;
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_as, query_scalar};

async fn store(db: &mut SqliteConnection, stage: Stage, number: u32, entries: &[Entry]) -> sqlx::Result<()> {
    const MARK: &str = "INSERT INTO stored_entries VALUES (0, ?, 1, '', ?, '0') ON CONFLICT DO NOTHING";
    // ?2 is a JSON array, which has an array of three strings for each entry: its name, its place and its value.
    const STORE: &str = "INSERT INTO stored_entries \
         SELECT ?1, ?1, octet_length(value ->> 2), value ->> 0, value ->> 1, value ->> 2 FROM json_each(?2)";

    let marked = query(MARK).bind(stage.life).bind(stage.marker(number)).execute(&mut *db).await?;
    if marked.rows_affected() == 0 {
        return Ok(());
    }

    let rows = serde_json::Value::from_iter(entries.iter().map(|it| [&*it.name, &it.place.0, &it.value]));
    query(STORE).bind(stage.life).bind(rows.to_string()).execute(db).await.map(drop)
}

async fn read(db: &mut SqliteConnection, stage: Stage) -> sqlx::Result<Staged> {
    const COUNT: &str = "SELECT count(*) FROM stored_entries WHERE life = 0 AND name = '' AND place BETWEEN ? AND ?";
    const READ: &str = "SELECT place, value FROM stored_entries WHERE life = ? AND name = ? ORDER BY place";

    let parts = query_scalar(COUNT).bind(stage.marker(0)).bind(stage.marker(u32::MAX)).fetch_one(&mut *db).await?;
    let rows: Vec<(String, String)> = query_as(READ).bind(stage.life).bind(TEXTS).fetch_all(db).await?;
    let text =
        |(place, value): (String, String)| Entry { name: TEXTS.into(), place: Place(place), value: value.into() };
    Ok(Staged { parts, texts: rows.into_iter().map(text).collect() })
}

/// Removes the markers that have expired, and ends the lives of their stages unless an object has them.
pub(super) async fn end_expired(db: &mut SqliteConnection) -> sqlx::Result<()> {
    const END: &str = "INSERT OR IGNORE INTO ended_lives SELECT receipt FROM stored_entries e \
         WHERE life = 0 AND name = '' AND place < ? AND NOT EXISTS (SELECT 1 FROM lives WHERE life = e.receipt)";
    const UNMARK: &str = "DELETE FROM stored_entries WHERE life = 0 AND name = '' AND place < ?";

    let now = format!("{:015}", super::store_time() / 1000);
    query(END).bind(&now).execute(&mut *db).await?;
    query(UNMARK).bind(&now).execute(db).await.map(drop)
}

#[async_trait]
impl StageStore for SqliteObjectStore {
    async fn stage(&self, _: &str, stage: Stage, number: u32, entries: &[Entry]) -> Result<(), Error> {
        self.prepare_effects().await?;
        self.writer.transaction(entries, |db, entries| Box::pin(store(db, stage, number, entries))).await
    }

    async fn staged(&self, _: &str, stage: Stage) -> Result<Staged, Error> {
        self.prepare_effects().await?;
        self.reader.transaction((), |db, ()| Box::pin(read(db, stage))).await
    }
}
