-- Returns the last alarm of a full page. Its time is text, which keeps the microseconds.
WITH rest AS NOT MATERIALIZED (
    SELECT key, greatest(alarm_at, alarm_retry_at) AS due FROM objects
    WHERE namespace = $1 AND kind = $3 AND shard = $4 AND alarm_at IS NOT NULL
        AND greatest(alarm_at, alarm_retry_at) >= $5::text::timestamptz
        AND (greatest(alarm_at, alarm_retry_at) > $5::text::timestamptz OR key > $6)
), page AS MATERIALIZED (
    -- The index has no keys. The bound keeps the sort to about one page.
    SELECT * FROM rest WHERE due <= coalesce((SELECT due FROM rest ORDER BY due OFFSET $7::bigint LIMIT 1), 'infinity')
    ORDER BY due, key LIMIT $7
), watched AS (
    INSERT INTO crash_marks AS m (namespace, work, kind, shard, key, expires_at)
    SELECT $1, $2, $3, $4, key, greatest(due, now()) + $8::bigint * interval '1 ms' FROM page
    ON CONFLICT (namespace, work, kind, shard, key) DO UPDATE SET expires_at = excluded.expires_at
    WHERE m.expires_at < excluded.expires_at
)
SELECT to_json(due) #>> '{}', key FROM page ORDER BY due, key OFFSET $7 - 1
