-- The fence is read and not locked, so that a key which is not watched costs no write. A late entry can cost a mark, never data.
WITH judged AS MATERIALIZED (
    SELECT g.*, m.place, coalesce((
        SELECT (s.epoch, s.writer, s.generation >> 40) = (g.epoch, g.writer, g.generation >> 40) AND s.generation >= g.generation
        FROM shards s WHERE s.namespace = $1 AND s.shard = g.shard
    ), false) AS is_owner, (
        SELECT ctid FROM begun_work WHERE (namespace, work, kind, shard) = ($1, g.work, g.kind, g.shard) AND g.action = 'end'
    ) AS begun
    FROM unnest($2::int[], $3::bigint[], $4::text[], $5::bigint[], $6::text[], $7::text[], $8::text[], $9::text[], $10::int[])
         WITH ORDINALITY AS g (shard, epoch, writer, generation, work, kind, action, key, marks, n)
    LEFT JOIN LATERAL (
        SELECT ctid AS place FROM crash_marks
        WHERE (namespace, work, kind, shard, key) = ($1, g.work, g.kind, g.shard, g.key) LIMIT 1
    ) m ON true
), begun AS (
    INSERT INTO begun_work SELECT $1, work, kind, shard FROM judged WHERE is_owner AND action = 'begin' ON CONFLICT DO NOTHING
), ended AS (
    DELETE FROM begun_work b USING judged j WHERE j.is_owner AND b.ctid = j.begun
), marked AS (
    UPDATE crash_marks m SET marks = j.marks, expires_at = greatest(m.expires_at, now() + $11::bigint * interval '1 ms')
    FROM judged j WHERE j.is_owner AND j.action = 'mark' AND m.ctid = j.place
), forgotten AS (
    DELETE FROM crash_marks m USING judged j WHERE j.is_owner AND j.action = 'forget' AND m.ctid = j.place
)
SELECT is_owner, action <> 'mark' OR place IS NOT NULL FROM judged ORDER BY n
