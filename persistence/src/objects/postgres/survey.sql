SELECT (SELECT true FROM begun_work WHERE (namespace, work, kind, shard) = ($1, g.work, g.kind, g.shard)) IS NOT NULL,
       (SELECT true FROM crash_marks WHERE (namespace, work, kind, shard) = ($1, g.work, g.kind, g.shard) LIMIT 1) IS NOT NULL,
       coalesce(m.keys, '{}'), coalesce(m.marks, '{}')
FROM unnest($2::int[], $3::text[], $4::text[]) WITH ORDINALITY AS g (shard, work, kind, n), LATERAL (
    SELECT array_agg(key ORDER BY marks DESC, key) AS keys, array_agg(marks ORDER BY marks DESC, key) AS marks FROM (
        SELECT key, marks FROM crash_marks WHERE (namespace, work, kind, shard) = ($1, g.work, g.kind, g.shard) AND marks > 0
        ORDER BY marks DESC LIMIT $5
    ) marked
) m
ORDER BY n
