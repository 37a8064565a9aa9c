//! The calls behind erasures and an operator's commands, in PostgreSQL.

use super::{PostgresObjectStore, each};
use crate::objects::evidence::Evidence;
use crate::objects::operations::{AlarmStatus, ERASED_OUTCOME, Erasure, OperationStore, Wiped};
use crate::objects::{Error, ObjectId, RESULTS_KEPT_MS, columns};
use async_trait::async_trait;
use sqlx::query_as;

#[async_trait]
impl OperationStore for PostgresObjectStore {
    async fn erase(&self, namespace: &str, erasure: &Erasure) -> Result<Option<Wiped>, Error> {
        let Erasure { shard, id, memo, receiver, after, limit } = erasure;
        let statement = query_as(include_str!("erase.sql"))
            .bind(namespace)
            .bind(shard.to_string())
            .bind(&**memo)
            .bind(&*id.kind)
            .bind(&*id.key)
            .bind(&**receiver)
            .bind(&*after.result)
            .bind(&*after.outcome)
            .bind(i64::from(*limit))
            .bind(ERASED_OUTCOME);

        Ok(match self.run_on(&self.effects, &self.writers, statement, 0).await?.pop() {
            Some((true, last_result, last_outcome)) => Some(after.advanced(last_result, last_outcome)),
            Some((false, ..)) | None => None,
        })
    }

    async fn alarms_of(&self, namespace: &str, ids: &[&ObjectId]) -> Result<Vec<Option<AlarmStatus>>, Error> {
        const ALARMS: &str = "SELECT n, shard, g.key, (extract(epoch FROM alarm_at) * 1000)::bigint, \
                 (extract(epoch FROM greatest(alarm_at, alarm_retry_at)) * 1000)::bigint, alarm_failures, \
                 (SELECT (result::jsonb - 'traceback')::text FROM results WHERE namespace = $1 AND kind = g.kind AND key = g.key \
                     AND idempotency_key = '' AND expires_at - alarm_retry_at = $4::bigint * interval '1 ms') \
             FROM unnest($2::text[], $3::text[]) WITH ORDINALITY AS g (kind, key, n), LATERAL ( \
                 SELECT shard, alarm_at, alarm_retry_at, alarm_failures FROM objects \
                 WHERE namespace = $1 AND kind = g.kind AND key = g.key LIMIT 1 \
             ) o WHERE alarm_at IS NOT NULL";

        let statement = query_as(ALARMS).bind(namespace).bind(each(ids, |it| &*it.kind)).bind(each(ids, |it| &*it.key));
        let rows: Vec<(i64, _, _, _, _, _, Option<String>)> =
            self.run(&self.readers, statement.bind(RESULTS_KEPT_MS)).await?;

        let mut alarms = vec![None; ids.len()];
        for (number, shard, key, at, due, failures, evidence) in rows {
            let evidence = evidence.as_deref().and_then(Evidence::from_json);
            alarms[number.unsigned_abs() as usize - 1] =
                Some((columns::alarm((shard, key, at, due, failures)), evidence));
        }
        Ok(alarms)
    }

    async fn epochs(&self, namespace: &str) -> Result<Vec<(u32, u64)>, Error> {
        let statement = query_as("SELECT shard, epoch FROM shards WHERE namespace = $1 ORDER BY shard").bind(namespace);
        let rows: Vec<(i32, i64)> = self.run(&self.readers, statement).await?;
        Ok(rows.into_iter().map(|(shard, epoch)| (shard.cast_unsigned(), epoch.cast_unsigned())).collect())
    }
}
