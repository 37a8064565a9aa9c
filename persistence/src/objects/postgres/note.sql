WITH given AS MATERIALIZED (
    SELECT g.*, (SELECT ctid FROM messages WHERE id = g.id AND namespace = $1 FOR UPDATE SKIP LOCKED) AS place
    FROM unnest($2::bigint[], $3::text[], $4::bigint[], $5::int[], $6::text[]) WITH ORDINALITY AS g (id, action, time_ms, count, error, n)
), changed AS (
    UPDATE messages m SET
        retry_at = CASE g.action WHEN 'postpone' THEN 'epoch'::timestamptz + g.time_ms * interval '1 ms'
            WHEN 'retry' THEN m.due_at ELSE m.retry_at END,
        failures = CASE g.action WHEN 'postpone' THEN g.count ELSE m.failures END,
        error = coalesce(g.error, m.error),
        marks = CASE g.action WHEN 'marks' THEN g.count WHEN 'retry' THEN least(m.marks, g.count) ELSE m.marks END
    FROM given g WHERE g.action <> 'discard' AND m.ctid = g.place RETURNING m.id
), discarded AS (
    DELETE FROM messages m USING given g WHERE g.action = 'discard' AND m.ctid = g.place RETURNING m.id
)
TABLE changed UNION ALL TABLE discarded
