SELECT g.shard, key, (extract(epoch FROM alarm_at) * 1000)::bigint, (extract(epoch FROM due) * 1000)::bigint, alarm_failures
FROM unnest($3::int[], $4::int[]) WITH ORDINALITY AS g (shard, most, n), LATERAL (
    SELECT key, alarm_at, greatest(alarm_at, alarm_retry_at) AS due, alarm_failures FROM objects
    WHERE namespace = $1 AND kind = $2 AND shard = g.shard AND alarm_at IS NOT NULL
        AND greatest(alarm_at, alarm_retry_at) <= 'epoch'::timestamptz + $5::bigint * interval '1 ms'
    ORDER BY due DESC LIMIT g.most
) a ORDER BY n, due DESC
