-- The first part of a write. `judged` follows, with the outcome of each, and then write_rows.sql.
--
-- Each write first locks its shard's record, on the condition that it is the writer's. So the next owner's acquisition comes
-- wholly before it or wholly after it. Nothing waits for a lock, so one key cannot hold up the others.
-- The low 40 bits of `generation` count writes.
--
-- Rows are looked up one by one and changed by ctid, which gives the same plan for a table of any size.
WITH given AS (
    SELECT *, 'epoch'::timestamptz + time_ms * interval '1 ms' AS at
    FROM unnest($2::int[], $3::bigint[], $4::text[], $5::bigint[], $6::text[], $7::text[], $8::bigint[], $9::text[],
                $10::text[], $11::bytea[], $12::bool[], $13::bigint[], $14::int[], $15::text[], $16::text[])
         WITH ORDINALITY AS g (shard, epoch, writer, generation, kind, key, version, action,
                               state, bytes, sets_alarm, time_ms, failures, idempotency_key, result, n)
), checked AS MATERIALIZED (
    SELECT g.*, o.place, CASE
        WHEN (
            SELECT true FROM shards s WHERE s.namespace = $1 AND s.shard = g.shard
                AND (s.epoch, s.writer, s.generation >> 40) = (g.epoch, g.writer, g.generation >> 40) AND s.generation >= g.generation
            FOR NO KEY UPDATE SKIP LOCKED
        ) IS NULL THEN 'other fence'
        WHEN g.action <> 'postpone' AND g.version <> coalesce(o.version, 0) THEN 'conflict'
        WHEN g.idempotency_key IS NOT NULL AND (
            SELECT true FROM results WHERE namespace = $1 AND kind = g.kind AND key = g.key AND idempotency_key = g.idempotency_key
        ) THEN 'conflict'
        -- A row that changed since this statement began has another ctid.
        WHEN o.place IS DISTINCT FROM (SELECT ctid FROM objects WHERE ctid = o.place FOR UPDATE SKIP LOCKED) THEN 'locked'
        ELSE 'applied'
    END AS verdict
    FROM given g LEFT JOIN LATERAL (
        SELECT ctid AS place, version FROM objects WHERE namespace = $1 AND kind = g.kind AND key = g.key LIMIT 1
    ) o ON true
)
