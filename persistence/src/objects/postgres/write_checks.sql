-- The first part of a write. write_effects.sql follows, and then write_rows.sql. write.rs chooses between `#if` and `#else`.
--
-- Each write first locks its shard's record, on the condition that it is the writer's. So the next owner's acquisition comes
-- wholly before it or wholly after it. Locked rows are skipped, so one key cannot hold up the others. Other waits, as for a
-- row that an open transaction has inserted, fail the statement after $57 ms.
-- The low 40 bits of `generation` count writes.
--
-- Rows are looked up one by one and changed by ctid, which gives the same plan for a table of any size.
WITH given AS (
    SELECT *, 'epoch'::timestamptz + time_ms * interval '1 ms' AS at
    -- In FROM, each unnest would first store its rows.
    FROM (
        SELECT generate_subscripts($2::int[], 1) AS n, unnest($2::int[]) AS shard, unnest($3::bigint[]) AS epoch,
            unnest($4::text[]) AS writer, unnest($5::bigint[]) AS generation, unnest($6::text[]) AS kind, unnest($7::text[]) AS key,
            unnest($8::bigint[]) AS version, unnest($9::text[]) AS action, unnest($10::text[]) AS state,
-- #if uncommon
            unnest($14::int[]) AS failures, unnest($15::text[]) AS idempotency_key, unnest($16::text[]) AS result,
-- #end
            unnest($11::bytea[]) AS bytes, unnest($12::bool[]) AS sets_alarm, unnest($13::bigint[]) AS time_ms
    ) g
), checked AS MATERIALIZED (
    SELECT g.*, o.place, CASE
        WHEN (
            SELECT true FROM shards s WHERE s.namespace = $1 AND s.shard = g.shard
                AND (s.epoch, s.writer, s.generation >> 40) = (g.epoch, g.writer, g.generation >> 40) AND s.generation >= g.generation
            FOR NO KEY UPDATE SKIP LOCKED
        ) IS NULL THEN 'other fence'
        WHEN g.action NOT IN ('postpone', 'output') AND g.version <> coalesce(o.version, 0) THEN 'conflict'
-- #if uncommon
        WHEN g.idempotency_key IS NOT NULL AND (
            SELECT true FROM results WHERE namespace = $1 AND kind = g.kind AND key = g.key AND idempotency_key = g.idempotency_key
        ) THEN 'conflict'
-- #end
        -- A row that changed since this statement began has another ctid.
        WHEN o.place IS DISTINCT FROM (SELECT ctid FROM objects WHERE ctid = o.place FOR UPDATE SKIP LOCKED) THEN 'locked'
        ELSE 'applied'
    END AS verdict
    FROM given g LEFT JOIN LATERAL (
        SELECT ctid AS place, version FROM objects WHERE namespace = $1 AND kind = g.kind AND key = g.key LIMIT 1
    ) o ON true
    WHERE (SELECT set_config('lock_timeout', $57::text, true)) IS NOT NULL
)
