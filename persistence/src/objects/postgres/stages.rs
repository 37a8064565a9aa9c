//! The staged parts of imports in PostgreSQL. remove_lives.sql ends the stages that have expired.

use super::{PostgresObjectStore, each};
use crate::objects::Error;
use crate::objects::entries::Place;
use crate::objects::whole::{Entry, Stage, StageStore, Staged, TEXTS};
use async_trait::async_trait;
use sqlx::query_as;

#[async_trait]
impl StageStore for PostgresObjectStore {
    async fn stage(&self, _: &str, stage: Stage, number: u32, entries: &[Entry]) -> Result<(), Error> {
        const STAGE: &str = "WITH marker AS ( \
                 INSERT INTO stored_entries (life, receipt, bytes, name, place, value) VALUES (0, $1, 1, '', $2, '0') \
                 ON CONFLICT DO NOTHING RETURNING 1 \
             ), stored AS ( \
                 INSERT INTO stored_entries (life, receipt, bytes, name, place, value) \
                 SELECT $1, $1, octet_length(value), name, place, value::json \
                 FROM marker, unnest($3::text[], $4::text[], $5::text[]) AS e (name, place, value) \
             ) SELECT 1";

        let entries = Vec::from_iter(entries);
        let bytes = entries.iter().map(|it| it.value.len()).sum();
        let statement = query_as(STAGE)
            .bind(stage.life)
            .bind(stage.marker(number))
            .bind(each(&entries, |it| &*it.name))
            .bind(each(&entries, |it| it.place.0.as_str()))
            .bind(each(&entries, |it| &*it.value));
        self.run_on::<()>(&self.effects, &self.writers, statement, bytes).await.map(drop)
    }

    async fn staged(&self, _: &str, stage: Stage) -> Result<Staged, Error> {
        const COUNT: &str =
            "SELECT count(*) FROM stored_entries WHERE life = 0 AND name = '' AND place BETWEEN $1 AND $2";
        const READ: &str = "SELECT place, value::text FROM stored_entries WHERE life = $1 AND name = $2 ORDER BY place";
        /// About the most that a stage's texts have.
        const BYTES: usize = 64 << 20;

        let count = query_as(COUNT).bind(stage.marker(0)).bind(stage.marker(u32::MAX));
        let (parts,): (i64,) = self.run_on(&self.effects, &self.readers, count, 0).await?.pop().unwrap_or_default();

        let read = query_as(READ).bind(stage.life).bind(TEXTS);
        let rows: Vec<(String, String)> = self.run_on(&self.effects, &self.readers, read, BYTES).await?;
        let text =
            |(place, value): (String, String)| Entry { name: TEXTS.into(), place: Place(place), value: value.into() };
        Ok(Staged { parts: parts.unsigned_abs(), texts: rows.into_iter().map(text).collect() })
    }
}
