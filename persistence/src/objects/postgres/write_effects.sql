-- The middle part of a write: the effects of the commits. The steps up to `refusals` only check and lock. `judged` then
-- decides each commit, and the steps after it store the effects of those that are applied.
--
-- `n` is the number of a commit in the batch. A commit's values are taken from the arrays by that number, as in
-- `($6::text[])[n]` for its kind, because a join of two lists could take quadratic time.
--
-- All parameters are arrays. Those of one group have the same length.
--   For each commit:
--     $18 its receipt, or 0 without effects; $19 whether it needs a life; $20 the new last numbers of its logs, as JSON
--   For each changed entry:
--     $21 n; $22 the name of its log or map; $23 its place there; $24 its value, or NULL to delete it
--   For each message or timer to send:
--     $25 n; $26 id; $27 and $28 the receiver's kind and key; $29 method; $30 arguments; $31 due time in ms;
--     $32 `nth`, its position among the commit's messages to that receiver, or 0 for a timer; $33 a timer's name;
--     $34 trace; $35 the largest backlog that its pair may have;
--     $45 the position of its pair in $46, or NULL for a timer
--   For each name of timers to cancel or replace:
--     $36 n; $37 the name; $50 whether the results of ended tasks stay
--   For each outcome or receipt:
--     $38 n; $39 id; $40 its JSON text; $41 its expiry in Unix ms, if that is fixed; $42 otherwise, how long it is kept
--   For each consumed message:
--     $43 n; $44 id
--   For each pair of a sender and a receiver that gets messages:
--     $46 n; $47 and $48 the receiver's kind and key; $49 the pair's floor (see floors.rs)
--   For each attempt of a task that made one of the calls:
--     $51 n; $52 the task's id; $53 the record that the task must have
--   For each message that is received from another partition:
--     $54 n; $55 id; $56 the sender's shard
-- #if effects
, given_outcomes AS MATERIALIZED (
    -- The outcomes and receipts to store, each with its expiry.
    SELECT n, ($6::text[])[n] AS kind, ($7::text[])[n] AS key, id, outcome,
           coalesce('epoch'::timestamptz + at_ms * interval '1 ms', now() + kept_ms * interval '1 ms') AS expires_at
    FROM (
        SELECT unnest($38::int[]) AS n, unnest($39::text[]) AS id, unnest($40::text[]) AS outcome,
            unnest($41::bigint[]) AS at_ms, unnest($42::bigint[]) AS kept_ms
    ) o
-- #if lives
), living AS MATERIALIZED (
    -- The life of each commit's object. Without one, `place` is NULL, and the commit's receipt names the life to begin.
    -- It also names the new life of an object that is replaced, whose old life is `ending`.
    SELECT c.n, l.place,
-- #if replaces
        CASE WHEN ($64::bigint[])[c.n] IS NULL THEN coalesce(l.life, c.receipt) ELSE c.receipt END AS life,
        CASE WHEN ($64::bigint[])[c.n] IS NOT NULL THEN l.life END AS ending
-- #else
        coalesce(l.life, c.receipt) AS life, NULL::bigint AS ending
-- #end
    FROM unnest($6::text[], $7::text[], $18::bigint[]) WITH ORDINALITY AS c (kind, key, receipt, n) LEFT JOIN LATERAL (
        SELECT ctid AS place, life FROM lives
        WHERE (c.receipt <> 0 OR ($9::text[])[c.n] = 'delete') AND namespace = $1 AND kind = c.kind AND key = c.key LIMIT 1
    ) l ON true
), life_of AS MATERIALIZED (
    -- The same lives as one array, indexed by `n`.
    SELECT array_agg(life ORDER BY n) AS lives FROM living
-- #end
-- #if sends
), pairs AS MATERIALIZED (
    -- The numbers of each pair's oldest and newest message, as two arrays. The search begins at the pair's `floor`.
    -- The numbers of an empty pair begin at the current time in µs, which is above those of its removed messages.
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
    -- Each message or timer to send. A message comes with the newest number and the backlog of its pair.
    SELECT s.*, newest[pair] AS newest, newest[pair] - oldest[pair] + 1 AS backlog
    FROM pairs, unnest($25::int[], $26::bigint[], $27::text[], $28::text[], $29::text[], $30::text[], $31::bigint[], $32::int[],
                       $33::text[], $34::text[], $35::int[], $45::int[])
        WITH ORDINALITY AS s (n, id, to_kind, to_key, method, args, due_ms, nth, name, trace, max_backlog, pair, at)
-- #end
-- #if removals
), removals AS MATERIALIZED (
    -- Locks the messages and timers to remove. `why` is set if one cannot be removed, which refuses its commit.
    -- The lock on a timer's life makes the deletion of its sender come wholly before this commit or wholly after it.
    SELECT r.n, r.place, CASE
        WHEN r.place IS NULL THEN 'conflict'
        WHEN r.life IS NOT NULL AND (SELECT true FROM lives WHERE life = r.life) IS NULL THEN 'conflict'
        WHEN r.life IS NOT NULL AND (SELECT true FROM lives WHERE life = r.life FOR KEY SHARE SKIP LOCKED) IS NULL THEN 'locked'
        WHEN r.place IS DISTINCT FROM (SELECT ctid FROM messages WHERE ctid = r.place FOR UPDATE SKIP LOCKED) THEN 'locked'
    END AS why FROM (
        -- The messages that the commits consume.
        SELECT c.n, m.place, m.life FROM unnest($43::int[], $44::bigint[]) AS c (n, id)
        LEFT JOIN LATERAL (SELECT ctid AS place, life FROM messages WHERE id = c.id LIMIT 1) m ON true
-- #if lives
        UNION ALL
        -- The timers that the commits cancel or replace, found by name.
        SELECT c.n, m.place, NULL FROM life_of, unnest($36::int[], $37::text[]) WITH ORDINALITY AS c (n, name, at),
        -- BETWEEN and ORDER BY make the planner use the index messages_timers. With `=`, a plan that was made for an
        -- empty table would read all of the index messages_timed.
        LATERAL (
            SELECT ctid AS place FROM messages WHERE life = life_of.lives[c.n] AND name BETWEEN c.name AND c.name
-- #if tasks
                    -- A new task does not replace the timers that carry the results of ended tasks.
                    AND NOT (($50::bool[])[c.at] AND task IS NOT NULL AND method NOT LIKE 'task:%')
-- #end
                ORDER BY name
        ) m
-- #end
    ) r
-- #end
-- #if tasks
), attempts AS MATERIALIZED (
    -- Checks that each calling task still has the same attempt, and locks it. So the end of an attempt comes wholly
    -- before the commit of its call or wholly after it.
    SELECT a.n, CASE
        WHEN m.task IS DISTINCT FROM a.record OR (SELECT true FROM lives WHERE life = m.life) IS NULL THEN 'conflict'
        WHEN m.place IS DISTINCT FROM (SELECT ctid FROM messages WHERE ctid = m.place FOR UPDATE SKIP LOCKED) THEN 'locked'
    END AS why
    FROM unnest($51::int[], $52::bigint[], $53::text[]) AS a (n, id, record)
    LEFT JOIN LATERAL (SELECT ctid AS place, life, task FROM messages WHERE id = a.id LIMIT 1) m ON true
-- #end
), refusals AS MATERIALIZED (
    -- Every reason that an effect gives to refuse its commit. First, an outcome must be neither stored already nor
    -- expired.
    SELECT n, 'conflict' AS why FROM given_outcomes g
    WHERE (SELECT true FROM outcomes WHERE namespace = $1 AND kind = g.kind AND key = g.key AND id = g.id)
    UNION ALL SELECT n, 'expired' FROM given_outcomes WHERE expires_at < clock_timestamp()
-- #if inbox
    -- A message from another partition must not be in the inbox already.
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
    -- Ending a life needs its lock. If the trigger waited for that, two batches could deadlock.
    UNION ALL SELECT n, 'locked' FROM living l WHERE (($9::text[])[n] = 'delete' OR ending IS NOT NULL)
        AND l.place IS DISTINCT FROM (SELECT ctid FROM lives WHERE ctid = l.place FOR UPDATE SKIP LOCKED)
-- #end
-- #if sends
    -- A pair must not exceed its backlog. The number is the index, within the commit, of the first send that would.
    UNION ALL SELECT n, 'backlog ' || (min(at) - array_position($25::int[], n)) FROM sends
    WHERE nth > 0 AND backlog + nth > max_backlog GROUP BY n
-- #end
), judged AS MATERIALIZED (
    -- The final `outcome` of each commit: its verdict from `checked`, else a refusal of its effects, else 'applied'.
    SELECT c.*, CASE WHEN verdict <> 'applied' THEN verdict
        ELSE coalesce((SELECT why FROM refusals WHERE n = c.n LIMIT 1), 'applied') END AS outcome
    FROM checked c
), outcome_of AS MATERIALIZED (
    -- `applied[n]` says whether commit `n` is applied. Each step below stores something only for those that are.
    SELECT array_agg(outcome = 'applied' ORDER BY n) AS applied FROM judged
-- #if lives
), begun AS (
    -- Begins a life for each object that needs one and has none.
    INSERT INTO lives (namespace, kind, key, life, logs)
    SELECT $1, ($6::text[])[n], ($7::text[])[n], life, coalesce(($20::text[])[n], '{}')::jsonb FROM outcome_of, living
    WHERE applied[n] AND ($19::bool[])[n] AND place IS NULL
), numbered AS (
    -- Updates the last numbers of the logs in lives that exist already.
    UPDATE lives o SET logs = o.logs || ($20::text[])[n]::jsonb FROM outcome_of, living l
    WHERE applied[n] AND ($20::text[])[n] IS NOT NULL AND ending IS NULL AND o.ctid = l.place
-- #if replaces
), renewed AS (
    -- Gives each replaced object its new life, and lists the old one, so that its entries and timers are removed later.
    UPDATE lives o SET life = l.life, logs = coalesce(($20::text[])[n], '{}')::jsonb FROM outcome_of, living l
    WHERE applied[n] AND ending IS NOT NULL AND o.ctid = l.place RETURNING ending
), replaced AS (
    INSERT INTO ended_lives (life) SELECT ending FROM renewed
-- #end
), changes AS MATERIALIZED (
    -- The changed entries. Here `place` is an entry's number or key, and not a ctid.
    SELECT lives[n] AS life, ($18::bigint[])[n] AS receipt, name, place, value
    FROM outcome_of, life_of, unnest($21::int[], $22::text[], $23::text[], $24::text[]) AS e (n, name, place, value) WHERE applied[n]
), put AS (
    -- Adds or replaces the entries that have a value. A replaced entry keeps its receipt.
    INSERT INTO stored_entries (life, receipt, bytes, name, place, value)
    SELECT life, receipt, octet_length(value), name, place, value::json FROM changes WHERE value IS NOT NULL
    ON CONFLICT (life, name, place) DO UPDATE SET bytes = excluded.bytes, value = excluded.value
), erased AS (
    -- Deletes the entries that have no value.
    DELETE FROM stored_entries WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM stored_entries WHERE (life, name, place) = (c.life, c.name, c.place)) FROM changes c WHERE value IS NULL
    ))
-- #end
-- #if removals
), removed AS (
    -- Deletes the consumed messages, and the cancelled or replaced timers.
    DELETE FROM messages WHERE ctid = ANY (ARRAY(SELECT place FROM outcome_of, removals WHERE applied[n]))
-- #end
-- #if sends
), sent AS (
    -- Stores the new messages and timers. A message gets the next number of its pair, and a timer its sender's life.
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
    -- Adds the messages from other partitions to the inbox.
    INSERT INTO inbox (namespace, shard, id, sender_shard)
    SELECT $1, ($2::int[])[n], id, sender_shard
    FROM outcome_of, unnest($54::int[], $55::bigint[], $56::int[]) AS r (n, id, sender_shard) WHERE applied[n]
-- #end
), ended AS (
    -- Stores the outcomes and receipts.
    INSERT INTO outcomes (namespace, kind, key, id, outcome, expires_at)
    SELECT $1, kind, key, id, outcome::json, expires_at FROM outcome_of, given_outcomes WHERE applied[n]
)
-- #else
-- In a batch without effects, the verdict from `checked` is final.
, judged AS NOT MATERIALIZED (SELECT *, verdict AS outcome FROM checked)
-- #end
