//! The store's mark, a random id that tells it from other stores. It is in the column `mark` of the cluster's row.

use super::PostgresOplogStore;
use super::error::corrupt;
use crate::oplog::Error;
use crate::postgres::schema::add_text;
use leasehold_model::StoreMark;
use sqlx::postgres::PgConnection;
use sqlx::{query, query_scalar};

impl PostgresOplogStore {
    /// The store's mark, which becomes `fresh` if it has none.
    pub(in crate::oplog) async fn mark(&self, fresh: StoreMark) -> Result<StoreMark, Error> {
        let server = &self.readers.server;
        let mut lent = self.readers.lend().await?;
        let answer = server.bounded(mark(lent.connection(), self.cluster, fresh)).await;
        // A lost session need not be watched. If it still writes the mark, the store reads that mark when it is next
        // opened.
        let _ = self.readers.give_back(lent, &answer);
        let text = answer.map_err(|failed| server.refused(&failed))?;
        text.parse().map_err(|error| corrupt(&format!("{}, table clusters, column mark", self.place()), error))
    }
}

async fn mark(connection: &mut PgConnection, cluster: i32, fresh: StoreMark) -> Result<String, sqlx::Error> {
    add_text(connection, "clusters", "mark").await?;
    let set = query("UPDATE clusters SET mark = $2 WHERE id = $1 AND mark IS NULL");
    set.bind(cluster).bind(fresh.to_string()).execute(&mut *connection).await?;
    query_scalar("SELECT mark FROM clusters WHERE id = $1").bind(cluster).fetch_one(connection).await
}
