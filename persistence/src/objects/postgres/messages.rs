//! Messages and timers in PostgreSQL.
//!
//! Both are rows of the table `messages`. A message has a `number`, which orders it within its pair. A timer has its
//! sender's `life` instead.

use super::{Columns, PostgresObjectStore, Statement, each};
use crate::objects::messages::{
    Envelope, EnvelopeRead, Message, MessageId, MessageRead, MessageStore, Note, Pair, Routine, TimedRead, Waiting,
};
use crate::objects::{Error, columns};
use async_trait::async_trait;
use sqlx::postgres::PgRow;
use sqlx::{FromRow, query_as};
use std::collections::{HashMap, HashSet};

/// The table that has the messages. In a database with partitions, `leasehold_objects.messages` is only a view.
macro_rules! real_table {
    () => {
        "to_regclass(CASE WHEN to_regclass('leasehold_objects.layout') IS NULL
        THEN 'leasehold_objects.messages' ELSE 'leasehold_partitions.messages' END)"
    };
}

/// Adds the column `stored_at`. Its default fills it, also for the messages of older builds, which would refuse a newer
/// schema version. The default is set separately, so that the rows which exist already do not get the present time.
pub(super) const ADD_STORED_AT: &str = concat!(
    "DO $add$ DECLARE
    target CONSTANT REGCLASS := ",
    real_table!(),
    ";
BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = target AND attname = 'stored_at') THEN
        EXECUTE format('ALTER TABLE %s ADD COLUMN IF NOT EXISTS stored_at TIMESTAMPTZ', target);
        EXECUTE format('ALTER TABLE %s ALTER COLUMN stored_at SET DEFAULT now()', target);
    END IF;
END $add$;"
);

/// Selects [`columns::WaitingColumns`] from the messages `m`.
macro_rules! waiting {
    ($from:literal) => {
        concat!(
            "SELECT m.shard, m.kind, m.key, m.to_kind, m.to_key, m.id, m.method, (extract(epoch FROM m.due_at) * 1000)::bigint, \
                 m.life IS NOT NULL, m.life IS NOT NULL AND (SELECT true FROM lives WHERE life = m.life) IS NULL, \
                 (extract(epoch FROM m.retry_at) * 1000)::bigint, m.failures, split_part(m.error, chr(31), 1), \
                 CASE WHEN m.number IS NULL THEN 1 ELSE 1 - m.number + (SELECT number FROM messages WHERE number IS NOT NULL \
                     AND (namespace, shard, kind, key, to_kind, to_key) = ($1, m.shard, m.kind, m.key, m.to_kind, m.to_key) \
                     ORDER BY number DESC LIMIT 1) END ",
            $from
        )
    };
}

/// Selects [`columns::MessageColumns`] and `$more`, for [`by_id`].
macro_rules! select_by_id {
    ($more:literal) => {
        concat!(
            "SELECT shard, kind, key, to_kind, to_key, m.id, method, size, \
                CASE WHEN size <= g.max_bytes THEN args::text END, (extract(epoch FROM due_at) * 1000)::bigint, \
                life IS NOT NULL, name, trace, marks",
            $more,
            " FROM unnest($2::bigint[], $3::bigint[]) AS g (id, max_bytes), LATERAL ( \
                SELECT *, octet_length(args::text) AS size FROM messages WHERE id = g.id LIMIT 1 \
            ) m WHERE namespace = $1 AND (m.life IS NULL OR (SELECT true FROM lives WHERE life = m.life))"
        )
    };
}
pub(super) use select_by_id;

/// Binds the parameters of a [`select_by_id`] statement. Returns it with the most bytes that its answer can have.
pub(super) fn by_id<'a, T: for<'r> FromRow<'r, PgRow>>(
    sql: &'static str,
    namespace: &'a str,
    reads: &[&MessageRead],
) -> (Statement<'a, T>, usize) {
    let statement = query_as(sql).bind(namespace).bind(each(reads, |it| it.id));
    let statement = statement.bind(each(reads, |it| i64::try_from(it.max_bytes).unwrap_or(i64::MAX)));
    (statement, reads.iter().map(|it| it.max_bytes).fold(0, usize::saturating_add))
}

/// A statement whose first six parameters are the namespace and the pairs.
fn of_pairs<'a, T: for<'r> FromRow<'r, PgRow>>(
    sql: &'static str,
    namespace: &'a str,
    pairs: &[(u32, Option<&'a Pair>)],
) -> Statement<'a, T> {
    let texts = |text: fn(&Pair) -> &str| Vec::from_iter(pairs.iter().map(|(_, pair)| pair.map_or("", text)));
    query_as(sql)
        .bind(namespace)
        .bind(Vec::from_iter(pairs.iter().map(|(shard, _)| shard.cast_signed())))
        .bind(texts(|it| &it.from.kind))
        .bind(texts(|it| &it.from.key))
        .bind(texts(|it| &it.to.kind))
        .bind(texts(|it| &it.to.key))
}

impl PostgresObjectStore {
    /// Runs a query on the table `messages`. Without that table, there are no rows.
    async fn read_messages<T: Columns>(&self, statement: Statement<'_, T>) -> Result<Vec<T>, Error> {
        if !self.is_there(&self.effects).await? {
            return Ok(Vec::new());
        }
        self.run_on(&self.effects, &self.readers, statement, 0).await
    }
}

#[async_trait]
impl MessageStore for PostgresObjectStore {
    async fn timed(&self, namespace: &str, reads: &[TimedRead]) -> Result<Vec<Waiting>, Error> {
        const TIMED: &str = waiting!(
            "FROM unnest($2::int[], $3::int[], $4::bigint[], $5::bigint[], $6::text[], $7::text[]) \
                 WITH ORDINALITY AS g (shard, most, after_ms, before_ms, kind, method, n), LATERAL ( \
                 SELECT * FROM messages WHERE namespace = $1 AND shard = g.shard AND (life IS NOT NULL OR retry_at IS NOT NULL) \
                     AND coalesce(retry_at, due_at) > 'epoch'::timestamptz + g.after_ms * interval '1 ms' \
                     AND coalesce(retry_at, due_at) < 'epoch'::timestamptz + g.before_ms * interval '1 ms' \
                     AND (g.kind IS NULL OR (to_kind, method) = (g.kind, g.method)) \
                 ORDER BY coalesce(retry_at, due_at) LIMIT g.most \
             ) m ORDER BY n, coalesce(m.retry_at, m.due_at)"
        );
        // This time is later than that of any row, and within the range of a timestamp.
        const LATEST_MS: i64 = 1 << 48;

        let reads = Vec::from_iter(reads);
        let statement = query_as(TIMED)
            .bind(namespace)
            .bind(each(&reads, |it| it.shard.cast_signed()))
            .bind(each(&reads, |it| it.limit.cast_signed()))
            .bind(each(&reads, |it| it.times.start().clamp(&0, &LATEST_MS) - 1))
            .bind(each(&reads, |it| it.times.end().clamp(&0, &LATEST_MS) + 1))
            .bind(each(&reads, |read| read.only.as_ref().map(|it| &*it.kind)))
            .bind(each(&reads, |it| it.only.as_ref()?.method.as_deref()));
        let rows = self.read_messages(statement).await?;
        Ok(rows.into_iter().map(columns::waiting).collect())
    }

    async fn pairs(&self, namespace: &str, shards: &[(u32, Option<Pair>)], limit: u32) -> Result<Vec<Pair>, Error> {
        let after = Vec::from_iter(shards.iter().map(|(shard, after)| (*shard, after.as_ref())));
        let statement = of_pairs(include_str!("pairs.sql"), namespace, &after).bind(i64::from(limit));
        Ok(self.read_messages(statement).await?.into_iter().map(columns::pair).collect())
    }

    async fn first_messages(&self, namespace: &str, pairs: &[&Pair]) -> Result<Vec<Option<Waiting>>, Error> {
        // The search begins at the pair's floor ($7). If this process has lost the shard, its floor may be too high for
        // the messages of the next owner. The query detects that by looking for a message just below the floor. If
        // there is one, the search begins at 0 instead.
        const FIRST: &str = waiting!(
            "FROM unnest($2::int[], $3::text[], $4::text[], $5::text[], $6::text[], $7::bigint[]) \
                 AS g (shard, kind, key, to_kind, to_key, floor), LATERAL ( \
                 SELECT * FROM messages WHERE (namespace, shard, kind, key, to_kind, to_key) \
                     = ($1, g.shard, g.kind, g.key, g.to_kind, g.to_key) AND number >= coalesce(( \
                     SELECT 0 FROM messages WHERE (namespace, shard, kind, key, to_kind, to_key, number) \
                         = ($1, g.shard, g.kind, g.key, g.to_kind, g.to_key, g.floor - 1) LIMIT 1 \
                 ), g.floor) ORDER BY number LIMIT 1 \
             ) m"
        );

        let statement = of_pairs(FIRST, namespace, &each(pairs, |it| (it.shard, Some(it))));
        let rows = self.read_messages(statement.bind(each(pairs, |it| self.floors.of(namespace, it)))).await?;
        let found: HashMap<_, _> = rows.into_iter().map(columns::waiting).map(|it| (it.pair.clone(), it)).collect();
        Ok(each(pairs, |pair| found.get(pair).cloned()))
    }

    async fn successors(&self, namespace: &str, firsts: &[&(MessageId, u32)]) -> Result<Vec<Vec<MessageId>>, Error> {
        const NEXT: &str = "SELECT ARRAY( \
                 SELECT id FROM messages WHERE number > f.number AND (namespace, shard, kind, key, to_kind, to_key) \
                     = ($1, f.shard, f.kind, f.key, f.to_kind, f.to_key) ORDER BY number LIMIT g.most \
             ) FROM unnest($2::bigint[], $3::int[]) WITH ORDINALITY AS g (id, most, n) \
             LEFT JOIN LATERAL (SELECT * FROM messages WHERE id = g.id LIMIT 1) f ON f.namespace = $1 ORDER BY n";

        let ids = each(firsts, |(id, _)| *id);
        let limits = each(firsts, |(_, most)| most.cast_signed());
        let statement = query_as(NEXT).bind(namespace).bind(ids).bind(limits);
        Ok(self.run_on(&self.effects, &self.readers, statement, 0).await?.into_iter().map(|(ids,)| ids).collect())
    }

    async fn failing(&self, namespace: &str, shards: &[u32], limit: u32, before: i64) -> Result<Vec<Waiting>, Error> {
        const FAILING: &str = waiting!(
            "FROM (SELECT f.* FROM unnest($2::int[]) AS g (shard), LATERAL ( \
                 SELECT * FROM messages WHERE namespace = $1 AND shard = g.shard AND failures > 0 \
                    AND extract(epoch FROM coalesce(retry_at, due_at)) * 1000 < $4::bigint ORDER BY due_at LIMIT $3 \
             ) f ORDER BY due_at LIMIT $3) m ORDER BY m.due_at"
        );

        let shards = Vec::from_iter(shards.iter().map(|shard| shard.cast_signed()));
        let statement = query_as(FAILING).bind(namespace).bind(shards).bind(i64::from(limit)).bind(before);
        let rows = self.read_messages(statement).await?;
        Ok(rows.into_iter().map(columns::waiting).collect())
    }

    async fn paused(
        &self,
        namespace: &str,
        shards: &[u32],
        routine: &Routine,
        limit: u32,
    ) -> Result<Vec<MessageId>, Error> {
        const PAUSED: &str = "SELECT id FROM unnest($2::int[]) AS g (shard), LATERAL ( \
                 SELECT id FROM messages WHERE namespace = $1 AND shard = g.shard AND failures > 0 \
                     AND (to_kind, method) = ($3, $4) AND retry_at IS DISTINCT FROM due_at ORDER BY due_at LIMIT $5 \
             ) m LIMIT $5";

        let statement = query_as(PAUSED).bind(namespace).bind(Vec::from_iter(shards.iter().map(|it| it.cast_signed())));
        let statement = statement.bind(&*routine.kind).bind(routine.method.as_deref()).bind(i64::from(limit));
        Ok(self.read_messages(statement).await?.into_iter().map(|(id,)| id).collect())
    }

    async fn messages(&self, namespace: &str, reads: &[&MessageRead]) -> Result<Vec<Option<Message>>, Error> {
        let (statement, bytes) = by_id(select_by_id!(""), namespace, reads);
        // Run the query even if this process has not seen the tables, because the sender's process may have made them.
        let rows = self.run_on(&self.effects, &self.readers, statement, bytes).await?;
        let found: HashMap<_, _> = rows.into_iter().map(columns::message).collect();
        Ok(each(reads, |read| found.get(&read.id).cloned()))
    }

    async fn envelopes(&self, reads: &[&EnvelopeRead]) -> Result<Vec<Vec<Envelope>>, Error> {
        // While the table lacks the column `stored_at`, that name means the NULL in `absent`.
        const READ: &str = "SELECT n, id, namespace, to_kind, to_key, (extract(epoch FROM since) * 1000000)::bigint \
             FROM (SELECT NULL::timestamptz AS stored_at) absent, \
                 unnest($1::bigint[], $2::int[]) WITH ORDINALITY AS g (first_id, most, n), LATERAL ( \
                 SELECT id, namespace, to_kind, to_key, \
                     coalesce(stored_at, CASE WHEN life IS NULL THEN due_at ELSE 'epoch' END) AS since \
                 FROM messages WHERE id >= g.first_id ORDER BY id LIMIT g.most \
             ) m ORDER BY n, id";

        let statement = query_as(READ).bind(each(reads, |it| it.from)).bind(each(reads, |it| it.limit.cast_signed()));
        let rows: Vec<(i64, _, _, _, _, _)> = self.read_messages(statement).await?;

        let mut found = vec![Vec::new(); reads.len()];
        for (number, id, namespace, kind, key, stored_at) in rows {
            found[number.unsigned_abs() as usize - 1].push(columns::envelope((id, namespace, kind, key, stored_at)));
        }
        Ok(found)
    }

    async fn record_store_times(&self) -> Result<(), Error> {
        // Returns a row if the table lacks the column. The row says whether this login owns the table.
        const ASK: &str = concat!(
            "SELECT pg_has_role(relowner, 'USAGE') FROM pg_class c WHERE oid = ",
            real_table!(),
            " AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'stored_at')"
        );

        match self.run(&self.readers, query_as(ASK)).await?.pop() {
            None => Ok(()),
            Some((true,)) => self.try_to_alter(ADD_STORED_AT, self.lock_waits.limit()).await,
            Some((false,)) => Err(Error::Invalid(
                "the table messages lacks the column stored_at, and this login does not own it; \
                 let an administrator run the SQL that `shard-manager objects schema` prints"
                    .to_owned(),
            )),
        }
    }

    async fn note(&self, namespace: &str, notes: &[&(MessageId, Note)]) -> Result<Vec<bool>, Error> {
        let statement = query_as(include_str!("note.sql"))
            .bind(namespace)
            .bind(each(notes, |(id, _)| *id))
            .bind(each(notes, |(_, note)| columns::note(note).action))
            .bind(each(notes, |(_, note)| columns::note(note).time))
            .bind(each(notes, |(_, note)| columns::note(note).count))
            .bind(each(notes, |(_, note)| self.error_column(columns::note(note).error)));

        let changed =
            HashSet::<(MessageId,)>::from_iter(self.run_on(&self.effects, &self.writers, statement, 0).await?);
        Ok(each(notes, |(id, _)| changed.contains(&(*id,))))
    }
}
