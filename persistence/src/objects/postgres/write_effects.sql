-- The middle part of a write. `n` is the number of a commit. Its values are taken from arrays by that number,
-- because a join of two lists could take quadratic time.
-- #if effects
, given_outcomes AS MATERIALIZED (
    SELECT n, ($6::text[])[n] AS kind, ($7::text[])[n] AS key, id, outcome,
           coalesce('epoch'::timestamptz + at_ms * interval '1 ms', now() + kept_ms * interval '1 ms') AS expires_at
    FROM (
        SELECT unnest($38::int[]) AS n, unnest($39::text[]) AS id, unnest($40::text[]) AS outcome,
            unnest($41::bigint[]) AS at_ms, unnest($42::bigint[]) AS kept_ms
    ) o
-- #if lives
), living AS MATERIALIZED (
    SELECT c.n, l.place, coalesce(l.life, c.receipt) AS life
    FROM unnest($6::text[], $7::text[], $18::bigint[]) WITH ORDINALITY AS c (kind, key, receipt, n) LEFT JOIN LATERAL (
        SELECT ctid AS place, life FROM lives
        WHERE (c.receipt <> 0 OR ($9::text[])[c.n] = 'delete') AND namespace = $1 AND kind = c.kind AND key = c.key LIMIT 1
    ) l ON true
), life_of AS MATERIALIZED (
    SELECT array_agg(life ORDER BY n) AS lives FROM living
-- #end
-- #if sends
), pairs AS MATERIALIZED (
    -- An empty pair begins at the time in µs, which is above its removed rows. No message is below `floor`.
    SELECT array_agg(oldest ORDER BY at) AS oldest, array_agg(newest ORDER BY at) AS newest FROM (
        SELECT p.at, coalesce((
            SELECT number FROM messages WHERE number >= p.floor AND (namespace, shard, kind, key, to_kind, to_key)
                = ($1, ($2::int[])[p.n], ($6::text[])[p.n], ($7::text[])[p.n], p.to_kind, p.to_key) ORDER BY number LIMIT 1
        ), greatest(p.floor, now_us)) AS oldest, coalesce((
            SELECT number FROM messages WHERE number >= p.floor AND (namespace, shard, kind, key, to_kind, to_key)
                = ($1, ($2::int[])[p.n], ($6::text[])[p.n], ($7::text[])[p.n], p.to_kind, p.to_key) ORDER BY number DESC LIMIT 1
        ), greatest(p.floor, now_us) - 1) AS newest
        FROM unnest($46::int[], $47::text[], $48::text[], $49::bigint[]) WITH ORDINALITY AS p (n, to_kind, to_key, floor, at),
            (SELECT (date_part('epoch', now()) * 1000000)::bigint AS now_us) clock
    ) ends
), sends AS MATERIALIZED (
    SELECT s.*, newest[pair] AS newest, newest[pair] - oldest[pair] + 1 AS backlog
    FROM pairs, unnest($25::int[], $26::bigint[], $27::text[], $28::text[], $29::text[], $30::text[], $31::bigint[], $32::int[],
                       $33::text[], $34::text[], $35::int[], $45::int[])
        WITH ORDINALITY AS s (n, id, to_kind, to_key, method, args, due_ms, nth, name, trace, max_backlog, pair, at)
-- #end
-- #if removals
), removals AS MATERIALIZED (
    -- The lock on a timer's life makes the deletion of its sender come wholly before this or wholly after it.
    SELECT r.n, r.place, CASE
        WHEN r.place IS NULL THEN 'conflict'
        WHEN r.life IS NOT NULL AND (SELECT true FROM lives WHERE life = r.life) IS NULL THEN 'conflict'
        WHEN r.life IS NOT NULL AND (SELECT true FROM lives WHERE life = r.life FOR KEY SHARE SKIP LOCKED) IS NULL THEN 'locked'
        WHEN r.place IS DISTINCT FROM (SELECT ctid FROM messages WHERE ctid = r.place FOR UPDATE SKIP LOCKED) THEN 'locked'
    END AS why FROM (
        SELECT c.n, m.place, m.life FROM unnest($43::int[], $44::bigint[]) AS c (n, id)
        LEFT JOIN LATERAL (SELECT ctid AS place, life FROM messages WHERE id = c.id LIMIT 1) m ON true
-- #if lives
        UNION ALL
        SELECT c.n, m.place, NULL FROM life_of, unnest($36::int[], $37::text[]) WITH ORDINALITY AS c (n, name, at),
        -- The order names the index. With `=`, a plan that was made for an empty table would read all of messages_timed.
        LATERAL (
            SELECT ctid AS place FROM messages WHERE life = life_of.lives[c.n] AND name BETWEEN c.name AND c.name
-- #if tasks
                    -- A new task leaves the results of ended ones alone.
                    AND NOT (($50::bool[])[c.at] AND task IS NOT NULL AND method NOT LIKE 'task:%')
-- #end
                ORDER BY name
        ) m
-- #end
    ) r
-- #end
-- #if tasks
), attempts AS MATERIALIZED (
    -- The lock makes the end of an attempt come wholly before its call or wholly after it.
    SELECT a.n, CASE
        WHEN m.task IS DISTINCT FROM a.record OR (SELECT true FROM lives WHERE life = m.life) IS NULL THEN 'conflict'
        WHEN m.place IS DISTINCT FROM (SELECT ctid FROM messages WHERE ctid = m.place FOR UPDATE SKIP LOCKED) THEN 'locked'
    END AS why
    FROM unnest($51::int[], $52::bigint[], $53::text[]) AS a (n, id, record)
    LEFT JOIN LATERAL (SELECT ctid AS place, life, task FROM messages WHERE id = a.id LIMIT 1) m ON true
-- #end
), refusals AS MATERIALIZED (
    SELECT n, 'conflict' AS why FROM given_outcomes g
    WHERE (SELECT true FROM outcomes WHERE namespace = $1 AND kind = g.kind AND key = g.key AND id = g.id)
    UNION ALL SELECT n, 'expired' FROM given_outcomes WHERE expires_at < clock_timestamp()
-- #if inbox
    UNION ALL SELECT n, 'conflict' FROM unnest($54::int[], $55::bigint[]) AS r (n, id)
    WHERE (SELECT true FROM inbox WHERE (namespace, shard, id) = ($1, ($2::int[])[n], r.id))
-- #end
-- #if tasks
    UNION ALL SELECT n, why FROM attempts WHERE why IS NOT NULL
-- #end
-- #if removals
    UNION ALL SELECT n, why FROM removals WHERE why IS NOT NULL
-- #end
-- #if lives
    -- A deletion's trigger would wait for this lock, and two batches for each other.
    UNION ALL SELECT n, 'locked' FROM living l WHERE ($9::text[])[n] = 'delete'
        AND l.place IS DISTINCT FROM (SELECT ctid FROM lives WHERE ctid = l.place FOR UPDATE SKIP LOCKED)
-- #end
-- #if sends
    UNION ALL SELECT n, 'backlog ' || (min(at) - array_position($25::int[], n)) FROM sends
    WHERE nth > 0 AND backlog + nth > max_backlog GROUP BY n
-- #end
), judged AS MATERIALIZED (
    SELECT c.*, CASE WHEN verdict <> 'applied' THEN verdict
        ELSE coalesce((SELECT why FROM refusals WHERE n = c.n LIMIT 1), 'applied') END AS outcome
    FROM checked c
), outcome_of AS MATERIALIZED (
    SELECT array_agg(outcome = 'applied' ORDER BY n) AS applied FROM judged
-- #if lives
), begun AS (
    INSERT INTO lives (namespace, kind, key, life, logs)
    SELECT $1, ($6::text[])[n], ($7::text[])[n], life, coalesce(($20::text[])[n], '{}')::jsonb FROM outcome_of, living
    WHERE applied[n] AND ($19::bool[])[n] AND place IS NULL
), numbered AS (
    UPDATE lives o SET logs = o.logs || ($20::text[])[n]::jsonb FROM outcome_of, living l
    WHERE applied[n] AND ($20::text[])[n] IS NOT NULL AND o.ctid = l.place
), changes AS MATERIALIZED (
    SELECT lives[n] AS life, ($18::bigint[])[n] AS receipt, name, place, value
    FROM outcome_of, life_of, unnest($21::int[], $22::text[], $23::text[], $24::text[]) AS e (n, name, place, value) WHERE applied[n]
), put AS (
    INSERT INTO stored_entries (life, receipt, bytes, name, place, value)
    SELECT life, receipt, octet_length(value), name, place, value::json FROM changes WHERE value IS NOT NULL
    ON CONFLICT (life, name, place) DO UPDATE SET bytes = excluded.bytes, value = excluded.value
), erased AS (
    DELETE FROM stored_entries WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM stored_entries WHERE (life, name, place) = (c.life, c.name, c.place)) FROM changes c WHERE value IS NULL
    ))
-- #end
-- #if removals
), removed AS (
    DELETE FROM messages WHERE ctid = ANY (ARRAY(SELECT place FROM outcome_of, removals WHERE applied[n]))
-- #end
-- #if sends
), sent AS (
    INSERT INTO messages (id, namespace, shard, kind, key, to_kind, to_key, method, args, due_at, number, name, trace, life)
    SELECT id, $1, ($2::int[])[n], ($6::text[])[n], ($7::text[])[n], to_kind, to_key, method, args::json,
           'epoch'::timestamptz + due_ms * interval '1 ms', CASE WHEN nth > 0 THEN newest + nth END, name, trace,
-- #if lives
        CASE WHEN nth = 0 THEN (SELECT lives[n] FROM life_of) END
-- #else
        NULL
-- #end
    FROM outcome_of, sends WHERE applied[n]
-- #end
-- #if inbox
), received AS (
    INSERT INTO inbox (namespace, shard, id, sender_shard)
    SELECT $1, ($2::int[])[n], id, sender_shard
    FROM outcome_of, unnest($54::int[], $55::bigint[], $56::int[]) AS r (n, id, sender_shard) WHERE applied[n]
-- #end
), ended AS (
    INSERT INTO outcomes (namespace, kind, key, id, outcome, expires_at)
    SELECT $1, kind, key, id, outcome::json, expires_at FROM outcome_of, given_outcomes WHERE applied[n]
)
-- #else
, judged AS NOT MATERIALIZED (SELECT *, verdict AS outcome FROM checked)
-- #end
