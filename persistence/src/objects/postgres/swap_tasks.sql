-- A row that changed since this statement began has another ctid, and counts as locked.
-- The lock on the life makes an erasure come wholly after the write of a status, so that its wipe finds the status.
WITH given AS MATERIALIZED (
    SELECT g.*, m.place, m.kind, m.key, 'epoch'::timestamptz + g.time_ms * interval '1 ms' AS at,
        coalesce(m.place = (SELECT ctid FROM messages WHERE ctid = m.place FOR UPDATE SKIP LOCKED)
            AND (g.status IS NULL OR (SELECT true FROM lives WHERE life = m.life FOR KEY SHARE SKIP LOCKED)), false) AS applies
    FROM unnest($2::bigint[], $3::text[], $4::bigint[], $5::text[], $6::int[], $7::text[], $8::bigint[], $9::text[], $10::text[],
                $11::text[], $12::bigint[])
        WITH ORDINALITY AS g (id, old_record, time_ms, record, failures, error, new_id, method, args, status, check_ms, n)
    LEFT JOIN LATERAL (SELECT ctid AS place, namespace, kind, key, life, task FROM messages WHERE id = g.id LIMIT 1) m
        ON m.namespace = $1 AND (m.task IS NOT DISTINCT FROM g.old_record OR m.task = g.record)
        AND (SELECT true FROM lives WHERE life = m.life)
), recorded AS (
    UPDATE messages m SET task = g.record, retry_at = g.at, failures = g.failures, error = coalesce(g.error, m.error)
    FROM given g WHERE g.applies AND g.record IS NOT NULL AND m.ctid = g.place
), finished AS (
    UPDATE messages m SET id = g.new_id, method = g.method, args = g.args::json, due_at = g.at, task = '{}',
        retry_at = NULL, failures = 0, error = NULL, marks = 0
    FROM given g WHERE g.applies AND g.new_id IS NOT NULL AND m.ctid = g.place
), statuses AS (
    INSERT INTO outcomes (namespace, kind, key, id, outcome, expires_at)
    SELECT $1, kind, key, 'output:' || id, status::json, now() + check_ms * interval '1 ms' FROM given WHERE applies AND status IS NOT NULL
    ON CONFLICT (namespace, kind, key, id) DO UPDATE SET outcome = excluded.outcome, expires_at = excluded.expires_at
), removed AS (
    DELETE FROM messages WHERE ctid = ANY (ARRAY(SELECT place FROM given WHERE applies AND at IS NULL))
)
SELECT place IS NOT NULL, applies FROM given ORDER BY n
