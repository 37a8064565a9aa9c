//! The statuses of outputs in SQLite, and their sweep.

use super::SqliteObjectStore;
use crate::objects::Error;
use crate::objects::effects::EXPIRY_MARGIN_MS;
use crate::objects::messages::MessageId;
use crate::objects::outputs::{OutputStatus, OutputStore, SWEPT_AT_ONCE};
use async_trait::async_trait;
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_as};

/// Stores the status of a task's output. The task's row must still exist, because it names the object.
pub(super) async fn set_status(db: &mut SqliteConnection, task: MessageId, status: &OutputStatus) -> sqlx::Result<()> {
    const SET: &str = "REPLACE INTO outcomes \
        SELECT namespace, kind, key, 'output:' || id, ?, unixepoch() * 1000 + ? FROM messages WHERE id = ?";
    query(SET).bind(&*status.text()).bind(status.first_check_ms()).bind(task).execute(db).await.map(drop)
}

/// An output whose check is due: the rowid of its status, its task's id, the status, the object's life, whether the
/// task exists, and whether any item does.
type Due = (i64, String, String, Option<i64>, bool, bool);

async fn sweep(db: &mut SqliteConnection, now: i64, limit: u32) -> sqlx::Result<bool> {
    const DUE: &str = "SELECT o.rowid, substr(o.id, 8), outcome, l.life, \
            EXISTS (SELECT 1 FROM messages WHERE id = CAST(substr(o.id, 8) AS INTEGER)), \
            EXISTS (SELECT 1 FROM stored_entries WHERE life = l.life AND name = '#' || o.id) \
        FROM outcomes o LEFT JOIN lives l USING (namespace, kind, key) \
        WHERE expires_at < unixepoch() * 1000 - ? AND o.id LIKE 'output:%' LIMIT ?";
    const KEEP: &str = "UPDATE outcomes SET outcome = ?, expires_at = unixepoch() * 1000 + ? WHERE rowid = ?";
    const ITEMS: &str = "DELETE FROM stored_entries WHERE life = ?1 AND name = '#output:' || ?2 AND place IN \
        (SELECT place FROM stored_entries WHERE life = ?1 AND name = '#output:' || ?2 ORDER BY place LIMIT ?3)";
    const NAME: &str =
        "DELETE FROM stored_entries WHERE life = ? AND name = '#outputs' AND place = 'm' || ? AND value = ?";

    let due: Vec<Due> = query_as(DUE).bind(EXPIRY_MARGIN_MS).bind(SWEPT_AT_ONCE).fetch_all(&mut *db).await?;
    let mut left = i64::from(limit);
    for (row, task, status, life, has_task, has_items) in &due {
        let mut status = OutputStatus::read(status);
        if let Some(after) = status.check(*has_task, *has_items, now) {
            query(KEEP).bind(&*status.text()).bind(after).bind(row).execute(&mut *db).await?;
        } else if *has_items {
            let removed = query(ITEMS).bind(life).bind(task).bind(left).execute(&mut *db).await?.rows_affected();
            left -= removed.cast_signed();
        } else {
            // All items are gone, so finally remove the task's entry in `#outputs`, and the status.
            query(NAME).bind(life).bind(status.name.as_deref()).bind(task).execute(&mut *db).await?;
            query("DELETE FROM outcomes WHERE rowid = ?").bind(row).execute(&mut *db).await?;
        }
    }
    Ok(!due.is_empty())
}

#[async_trait]
impl OutputStore for SqliteObjectStore {
    async fn sweep_outputs(&self, now: i64, limit: u32) -> Result<bool, Error> {
        if !self.can_use_effects().await? {
            return Ok(false);
        }
        self.writer.transaction((), |db, ()| Box::pin(sweep(db, now, limit))).await
    }
}
