//! The sweep of outputs in PostgreSQL.

use super::PostgresObjectStore;
use crate::objects::Error;
use crate::objects::effects::EXPIRY_MARGIN_MS;
use crate::objects::outputs::{CHECK_ENDED_MS, CHECK_OPEN_MS, OutputStore, SWEPT_AT_ONCE};
use async_trait::async_trait;
use sqlx::query_as;

#[async_trait]
impl OutputStore for PostgresObjectStore {
    async fn sweep_outputs(&self, now: i64, limit: u32) -> Result<bool, Error> {
        if !self.effects.was_seen() || !self.is_there(&self.effects).await? {
            return Ok(false);
        }
        let values = [now, limit.into(), EXPIRY_MARGIN_MS, SWEPT_AT_ONCE, CHECK_OPEN_MS, CHECK_ENDED_MS];
        // These are the parameters $1 to $6 of the statement.
        let statement =
            values.into_iter().fold(query_as(include_str!("sweep_outputs.sql")), |it, value| it.bind(value));
        Ok(self.run_on(&self.effects, &self.writers, statement, 0).await?.pop() == Some((true,)))
    }
}
