-- `OutputStatus::check` has the same rules. A status is removed by a later step, which finds none of its items.
WITH due AS MATERIALIZED (
    SELECT ctid AS place, namespace, kind, key, substr(id, 8) AS task, outcome::jsonb AS status FROM outcomes
    WHERE expires_at < now() - $3::bigint * interval '1 ms' AND id LIKE 'output:%' ORDER BY expires_at LIMIT $4 FOR UPDATE SKIP LOCKED
), found AS MATERIALIZED (
    SELECT d.*, l.life,
        (SELECT true FROM stored_entries WHERE life = l.life AND name = '#output:' || d.task LIMIT 1) IS NOT NULL AS has_items,
        coalesce((status ->> 'until')::bigint, CASE WHEN (SELECT true FROM messages WHERE id = d.task::bigint LIMIT 1) IS NULL
            THEN $1::bigint + (status ->> 'keep_ms')::bigint END) AS until
    FROM due d LEFT JOIN LATERAL (SELECT life FROM lives WHERE namespace = d.namespace AND kind = d.kind AND key = d.key LIMIT 1) l ON true
), kept AS (
    UPDATE outcomes o SET outcome = (f.status || jsonb_build_object('until', f.until))::json,
        expires_at = now() + least(coalesce(f.until - $1::bigint, $5::bigint), $6::bigint) * interval '1 ms'
    FROM found f WHERE (f.until IS NULL OR (f.has_items AND f.until > $1::bigint)) AND o.ctid = f.place
), items AS (
    DELETE FROM stored_entries WHERE ctid = ANY (ARRAY(
        SELECT e.ctid FROM (SELECT life, task FROM found WHERE until <= $1::bigint) f, LATERAL (
            SELECT ctid FROM stored_entries WHERE life = f.life AND name = '#output:' || f.task ORDER BY place LIMIT $2 FOR UPDATE SKIP LOCKED
        ) e LIMIT $2
    ))
), emptied AS MATERIALIZED (
    SELECT * FROM found WHERE until IS NOT NULL AND NOT has_items
), unnamed AS (
    DELETE FROM stored_entries WHERE ctid = ANY (ARRAY(
        SELECT (
            SELECT ctid FROM stored_entries WHERE life = f.life AND name = '#outputs' AND place = 'm' || (f.status ->> 'name')
                AND value::text = f.task FOR UPDATE SKIP LOCKED
        ) FROM emptied f
    ))
), removed AS (
    DELETE FROM outcomes WHERE ctid = ANY (ARRAY(SELECT place FROM emptied))
)
SELECT EXISTS (TABLE due)
