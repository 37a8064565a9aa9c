//! The inbox of a partition in PostgreSQL.

use super::{PostgresObjectStore, each, fenced};
use crate::objects::inbox::{InboxStore, Received};
use crate::objects::messages::MessageId;
use crate::objects::{Error, Fence};
use async_trait::async_trait;
use sqlx::query_as;

#[async_trait]
impl InboxStore for PostgresObjectStore {
    async fn contains(&self, namespace: &str, messages: &[&Received]) -> Result<Vec<bool>, Error> {
        const CONTAINS: &str = "SELECT (SELECT true FROM inbox WHERE (namespace, shard, id) = ($1, g.shard, g.id)) IS NOT NULL \
             FROM unnest($2::int[], $3::bigint[]) WITH ORDINALITY AS g (shard, id, n) ORDER BY n";
        let statement = query_as(CONTAINS).bind(namespace).bind(each(messages, |it| it.shard.cast_signed()));
        let rows = self.run(&self.readers, statement.bind(each(messages, |it| it.id))).await?;
        Ok(rows.into_iter().map(|(is_there,)| is_there).collect())
    }

    async fn list(&self, namespace: &str, shards: &[u32], after: Received, limit: u32) -> Result<Vec<Received>, Error> {
        const LIST: &str = "SELECT g.shard, id, sender_shard FROM unnest($2::int[]) WITH ORDINALITY AS g (shard, n), LATERAL ( \
                 SELECT id, sender_shard FROM inbox WHERE namespace = $1 AND shard = g.shard \
                     AND id > CASE WHEN g.shard = $3 THEN $4::bigint ELSE 0 END ORDER BY id LIMIT $5 \
             ) i ORDER BY n, id LIMIT $5";

        let mut shards = Vec::from_iter(shards.iter().filter(|it| **it >= after.shard).map(|it| it.cast_signed()));
        shards.sort_unstable();
        let statement = query_as(LIST).bind(namespace).bind(shards).bind(after.shard.cast_signed()).bind(after.id);

        let received = |(shard, id, sender): (i32, i64, i32)| Received {
            shard: shard.cast_unsigned(),
            id,
            sender_shard: sender.cast_unsigned(),
        };
        Ok(self.run(&self.readers, statement.bind(i64::from(limit))).await?.into_iter().map(received).collect())
    }

    async fn confirm_gone(&self, _: &str, ids: &[MessageId]) -> Result<Vec<bool>, Error> {
        // If a deletion's wait for the synchronous replica was cancelled, the deletion is visible although a failover
        // could still undo it. So this statement writes a message to the write-ahead log. Its commit then waits until
        // the replica has everything before that message, including the deletion.
        const GONE: &str = "SELECT (SELECT true FROM messages WHERE id = g.id) IS NULL \
             FROM pg_logical_emit_message(true, 'leasehold', ''), unnest($1::bigint[]) WITH ORDINALITY AS g (id, n) ORDER BY n";
        Ok(self.run(&self.writers, query_as(GONE).bind(ids)).await?.into_iter().map(|(is_gone,)| is_gone).collect())
    }

    async fn forget(&self, namespace: &str, ids: &[&(Fence, MessageId)]) -> Result<(), Error> {
        let statement = fenced(include_str!("forget.sql"), namespace, &each(ids, |(fence, _)| fence));
        self.run::<()>(&self.writers, statement.bind(each(ids, |(_, id)| *id))).await.map(drop)
    }
}
