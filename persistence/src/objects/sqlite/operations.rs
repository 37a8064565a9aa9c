//! The calls behind an operator's commands, in SQLite.

use super::{SqliteObjectStore, recorded};
use crate::objects::evidence::Evidence;
use crate::objects::operations::{AlarmStatus, ERASED_OUTCOME, Erased, Erasure, OperationStore};
use crate::objects::{Error, ObjectId, RESULTS_KEPT_MS, columns};
use async_trait::async_trait;
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_as, query_scalar};

async fn erase(
    db: &mut SqliteConnection,
    namespace: &str,
    erasure: &Erasure,
    has_effects: bool,
) -> sqlx::Result<Erased> {
    // In each statement, ?1 to ?3 name the object, and ?4 is the most rows to change.
    const RESULTS: &str = "DELETE FROM results WHERE rowid IN \
         (SELECT rowid FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 LIMIT ?4)";
    // Removes the outcomes whose ids begin with `key:`. The range ends at `key;`, because `;` is the character after
    // `:`.
    const OUTCOMES: &str = "DELETE FROM outcomes WHERE rowid IN (SELECT rowid FROM outcomes \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND id >= 'key:' AND id < 'key;' LIMIT ?4)";
    // Replaces the text of other calls' outcomes with ?6, beginning after the id ?5.
    const BLANK: &str = "UPDATE outcomes SET outcome = ?6 WHERE rowid IN (SELECT rowid FROM outcomes \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND id > max(?5, 'call:') AND id < 'call;' AND outcome <> ?6 \
         ORDER BY id LIMIT ?4) RETURNING id";

    let Erasure { fence, id, after, limit } = erasure;
    if !fence.is_confirmed_by(recorded(db, namespace, fence.shard).await?.as_ref()) {
        return Ok(Erased::OtherFence);
    }

    let about = |sql: &'static str| query(sql).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(limit);
    let results = about(RESULTS).execute(&mut *db).await?.rows_affected();
    if !has_effects {
        return Ok(erasure.answer(results, None));
    }

    let outcomes = about(OUTCOMES).execute(&mut *db).await?.rows_affected();
    let blank = query_scalar(BLANK).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(limit);
    let blanked: Vec<String> = blank.bind(&**after).bind(ERASED_OUTCOME).fetch_all(db).await?;

    let most = results.max(outcomes).max(blanked.len() as u64);
    let last = blanked.into_iter().max();
    Ok(erasure.answer(most, last.map(Into::into)))
}

async fn alarms_of(
    db: &mut SqliteConnection,
    namespace: &str,
    ids: &[&ObjectId],
) -> sqlx::Result<Vec<Option<AlarmStatus>>> {
    const ALARM: &str = "SELECT shard, key, alarm_at, max(alarm_at, coalesce(alarm_retry_at, 0)), alarm_failures, \
             (SELECT json_remove(result, '$.traceback') FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 \
                 AND idempotency_key = '' AND expires_at - alarm_retry_at = ?4) \
         FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND +alarm_at IS NOT NULL";

    let mut alarms = Vec::new();
    for id in ids {
        let select = query_as(ALARM).bind(namespace).bind(&*id.kind).bind(&*id.key);
        let row: Option<(_, _, _, _, _, Option<String>)> =
            select.bind(RESULTS_KEPT_MS).fetch_optional(&mut *db).await?;
        alarms.push(row.map(|(shard, key, at, due, failures, evidence)| {
            (columns::alarm((shard, key, at, due, failures)), evidence.as_deref().and_then(Evidence::from_json))
        }));
    }
    Ok(alarms)
}

#[async_trait]
impl OperationStore for SqliteObjectStore {
    async fn erase(&self, namespace: &str, erasure: &Erasure) -> Result<Erased, Error> {
        let has_effects = self.can_use_effects().await?;
        self.writer
            .transaction((namespace, erasure), |db, (namespace, erasure)| {
                Box::pin(erase(db, namespace, erasure, has_effects))
            })
            .await
    }

    async fn alarms_of(&self, namespace: &str, ids: &[&ObjectId]) -> Result<Vec<Option<AlarmStatus>>, Error> {
        self.reader.transaction((namespace, ids), |db, (namespace, ids)| Box::pin(alarms_of(db, namespace, ids))).await
    }

    async fn epochs(&self, namespace: &str) -> Result<Vec<(u32, u64)>, Error> {
        let select = query_as("SELECT shard, epoch FROM shards WHERE namespace = ? ORDER BY shard");
        let select = select.bind(namespace.to_owned());
        self.reader.transaction((), |db, ()| Box::pin(select.fetch_all(db))).await
    }
}
