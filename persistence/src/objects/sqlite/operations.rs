//! The calls behind erasures and an operator's commands, in SQLite.

use super::SqliteObjectStore;
use crate::objects::evidence::Evidence;
use crate::objects::memos::Sort;
use crate::objects::operations::{ARGUMENTS_PREFIX, AlarmStatus, ERASED_OUTCOME, Erasure, OperationStore, Wiped};
use crate::objects::outputs::STATUS_PREFIX;
use crate::objects::{Error, ObjectId, RESULTS_KEPT_MS, columns};
use async_trait::async_trait;
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_as, query_scalar};

/// Removes up to `limit` rows of `outcomes` whose ids begin with `prefix`. Returns how many.
async fn remove_outcomes(
    db: &mut SqliteConnection,
    namespace: &str,
    of: &ObjectId,
    prefix: &str,
    limit: u32,
) -> sqlx::Result<u64> {
    // Each prefix is followed by a character of ASCII that is below `~`.
    const REMOVE: &str = "DELETE FROM outcomes WHERE rowid IN (SELECT rowid FROM outcomes \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND id >= ?4 AND id < ?4 || '~' LIMIT ?5)";

    let remove = query(REMOVE).bind(namespace).bind(&*of.kind).bind(&*of.key).bind(prefix).bind(limit);
    Ok(remove.execute(db).await?.rows_affected())
}

async fn erase(db: &mut SqliteConnection, namespace: &str, erasure: &Erasure) -> sqlx::Result<Option<Wiped>> {
    // In each statement, ?1 to ?3 are the namespace, the kind and the key.
    const FIND_MEMO: &str = "SELECT 1 FROM outcomes WHERE (namespace, kind, key, id) = (?1, ?2, ?3, ?4)";
    const REMOVE_MEMO: &str = "DELETE FROM outcomes WHERE (namespace, kind, key, id) = (?1, ?2, ?3, ?4)";
    const REMOVE_EVIDENCE: &str =
        "DELETE FROM results WHERE (namespace, kind, key, idempotency_key) = (?1, ?2, ?3, '')";
    // These two give the text ?6 to the ?5 rows that follow ?4. The outcomes are those whose ids begin with `call:` or
    // `key:`. Their range ends at `key;`, because `;` is the character after `:`.
    const BLANK_RESULTS: &str = "UPDATE results SET result = ?6 WHERE rowid IN (SELECT rowid FROM results \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND idempotency_key > ?4 ORDER BY idempotency_key LIMIT ?5) \
         RETURNING idempotency_key";
    const BLANK_OUTCOMES: &str = "UPDATE outcomes SET outcome = ?6 WHERE rowid IN (SELECT rowid FROM outcomes \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND id > ?4 AND id < 'key;' ORDER BY id LIMIT ?5) RETURNING id";

    let Erasure { shard, id, memo, receiver, after, limit } = erasure;
    let memos = Sort::Erasure.in_shard(*shard);
    let about_memo = |sql: &'static str| query(sql).bind(namespace).bind(&*memos.kind).bind(&*memos.key).bind(&**memo);
    if about_memo(FIND_MEMO).fetch_optional(&mut *db).await?.is_none() {
        return Ok(None);
    }

    let blank = |sql: &'static str, after: &str| {
        let statement = query_scalar(sql).bind(namespace).bind(&*id.kind).bind(&*id.key);
        statement.bind(after.to_owned()).bind(limit).bind(ERASED_OUTCOME)
    };
    let results: Vec<String> = blank(BLANK_RESULTS, &after.result).fetch_all(&mut *db).await?;
    let outcomes: Vec<String> = blank(BLANK_OUTCOMES, &after.outcome).fetch_all(&mut *db).await?;

    query(REMOVE_EVIDENCE).bind(namespace).bind(&*id.kind).bind(&*id.key).execute(&mut *db).await?;
    let mut removed = remove_outcomes(db, namespace, id, ARGUMENTS_PREFIX, *limit).await?;
    removed += remove_outcomes(db, namespace, id, STATUS_PREFIX, *limit).await?;
    for sort in [Sort::KeptMessage, Sort::KeptArguments] {
        removed += remove_outcomes(db, namespace, &sort.in_shard(*shard), &format!("{receiver}:"), *limit).await?;
    }

    if results.is_empty() && outcomes.is_empty() && removed == 0 {
        about_memo(REMOVE_MEMO).execute(db).await?;
        return Ok(None);
    }
    Ok(Some(after.advanced(results.into_iter().max(), outcomes.into_iter().max())))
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
    async fn erase(&self, namespace: &str, erasure: &Erasure) -> Result<Option<Wiped>, Error> {
        self.prepare_effects().await?;
        self.writer
            .transaction((namespace, erasure), |db, (namespace, erasure)| Box::pin(erase(db, namespace, erasure)))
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
