-- A life is forgotten by a later step, which finds nothing left of it. The order of timers names their index.
WITH chosen AS MATERIALIZED (
    SELECT life FROM ended_lives ORDER BY life LIMIT $1 FOR UPDATE SKIP LOCKED
), entries AS (
    DELETE FROM stored_entries WHERE ctid = ANY (ARRAY(
        SELECT e.ctid FROM chosen c,
        LATERAL (SELECT ctid FROM stored_entries WHERE life = c.life LIMIT $1 FOR UPDATE SKIP LOCKED) e LIMIT $1
    )) RETURNING 1
), timers AS (
    DELETE FROM messages WHERE ctid = ANY (ARRAY(
        SELECT m.ctid FROM chosen c,
        LATERAL (SELECT ctid FROM messages WHERE life = c.life ORDER BY name LIMIT $1 FOR UPDATE SKIP LOCKED) m LIMIT $1
    )) RETURNING 1
), forgotten AS (
    DELETE FROM ended_lives WHERE life = ANY (ARRAY(
        SELECT life FROM chosen c WHERE (SELECT true FROM stored_entries WHERE life = c.life LIMIT 1) IS NULL
            AND (SELECT true FROM messages WHERE life = c.life ORDER BY name LIMIT 1) IS NULL
    )) RETURNING 1
), unmarked AS (
    -- The markers of staged imports that have expired (see whole.rs).
    DELETE FROM stored_entries WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM stored_entries WHERE life = 0 AND name = ''
            AND place < lpad((extract(epoch FROM now()) * 1000)::bigint::text, 15, '0')
        ORDER BY place LIMIT $1 FOR UPDATE SKIP LOCKED
    )) RETURNING receipt
), abandoned AS (
    INSERT INTO ended_lives (life) SELECT receipt FROM unmarked u
    WHERE (SELECT true FROM lives WHERE life = u.receipt) IS NULL ON CONFLICT DO NOTHING
)
SELECT EXISTS (TABLE unmarked) OR EXISTS (TABLE entries) OR EXISTS (TABLE timers) OR EXISTS (TABLE forgotten)
