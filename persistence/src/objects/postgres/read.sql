SELECT coalesce((
           SELECT (s.epoch, s.writer, s.generation >> 40) = (g.epoch, g.writer, g.generation >> 40) AND s.generation >= g.generation
           FROM shards s WHERE s.namespace = $1 AND s.shard = g.shard
       ), false),
       f.version, f.size,
       CASE WHEN f.size <= g.max_bytes THEN f.state::text END,
       CASE WHEN f.size <= g.max_bytes THEN f.bytes END,
       (extract(epoch FROM f.alarm_at) * 1000)::bigint,
       {logs}
FROM unnest($2::int[], $3::bigint[], $4::text[], $5::bigint[], $6::text[], $7::text[], $8::text[], $9::bigint[], $10::text[])
     WITH ORDINALITY AS g (shard, epoch, writer, generation, kind, key, idempotency_key, max_bytes, call, n)
LEFT JOIN LATERAL (
    SELECT version, coalesce(octet_length(state::text), octet_length(bytes)) AS size, state, bytes, alarm_at FROM objects
    WHERE g.idempotency_key IS NULL AND g.call IS NULL AND namespace = $1 AND kind = g.kind AND key = g.key
    UNION ALL
    SELECT 1, octet_length(result::text), result, NULL, NULL FROM results
    WHERE namespace = $1 AND kind = g.kind AND key = g.key AND idempotency_key = g.idempotency_key
    {outcomes}
    LIMIT 1
) f ON true
ORDER BY n
