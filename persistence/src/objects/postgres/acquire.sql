-- Records each fence that may replace the stored one. A record that a write still has locked is skipped.
-- The low 40 bits of `generation` count writes. An owner keeps its count, and a new generation adds one.
-- A record that has missed a generation is of another history, and counts from 0.
WITH given AS (
    SELECT * FROM unnest($2::int[], $3::bigint[], $4::text[], $5::bigint[]) WITH ORDINALITY AS g (shard, epoch, writer, generation, n)
), seen AS MATERIALIZED (
    SELECT g.*, s.epoch AS stored_epoch, s.writer AS stored_writer, s.generation AS stored_generation
    FROM given g LEFT JOIN LATERAL (SELECT * FROM shards WHERE namespace = $1 AND shard = g.shard LIMIT 1) s ON true
), taken AS (
    INSERT INTO shards AS s (namespace, shard, epoch, writer, generation)
    SELECT $1, shard, epoch, writer, generation >> 40 << 40 FROM seen g
    WHERE stored_epoch IS NULL OR (SELECT true FROM shards WHERE namespace = $1 AND shard = g.shard FOR UPDATE SKIP LOCKED)
    ORDER BY shard
    ON CONFLICT (namespace, shard) DO UPDATE SET epoch = excluded.epoch, writer = excluded.writer, generation = CASE
        WHEN s.epoch < excluded.epoch OR (s.generation >> 40) + 1 < excluded.generation >> 40 THEN excluded.generation
        WHEN s.generation < excluded.generation THEN excluded.generation + s.generation % (1::bigint << 40) + 1
        ELSE s.generation
    END
    WHERE s.epoch < excluded.epoch
        OR (s.epoch = excluded.epoch AND s.writer = excluded.writer AND s.generation >> 40 <= excluded.generation >> 40)
    RETURNING shard, generation % (1::bigint << 40) AS writes
)
SELECT writes, coalesce(stored_epoch, 0), coalesce(stored_writer, ''), coalesce(stored_generation, 0)
FROM seen LEFT JOIN taken USING (shard) ORDER BY n
