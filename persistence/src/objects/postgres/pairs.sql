-- Jumps from each pair to the next in the index.
WITH RECURSIVE found (n, step, shard, kind, key, to_kind, to_key) AS (
    SELECT n, 0, shard, kind COLLATE "C", key COLLATE "C", to_kind COLLATE "C", to_key COLLATE "C"
    FROM unnest($2::int[], $3::text[], $4::text[], $5::text[], $6::text[]) WITH ORDINALITY AS g (shard, kind, key, to_kind, to_key, n)
    UNION ALL
    SELECT f.n, f.step + 1, f.shard, m.* FROM found f, LATERAL (
        SELECT kind, key, to_kind, to_key FROM messages
        WHERE number IS NOT NULL AND namespace = $1 AND shard = f.shard
            AND (kind, key, to_kind, to_key) > (f.kind, f.key, f.to_kind, f.to_key)
        ORDER BY kind, key, to_kind, to_key LIMIT 1
    ) m WHERE f.step < $7
)
SELECT shard, kind, key, to_kind, to_key FROM found WHERE step > 0 ORDER BY n, step
