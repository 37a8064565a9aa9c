-- The first part of the statement that writes a batch of commits. write_effects.sql follows, and then write_rows.sql.
-- write.rs binds the parameters, and chooses the parts between `#if`, `#else` and `#end`. Comment lines are not sent.
--
-- Each commit first locks its shard's record, on the condition that the record has the writer's fence. So the next
-- owner's acquisition comes wholly before the commit or wholly after it. Locked rows are skipped, so one key cannot
-- hold up the others. Any other wait, as for a row that an open transaction has inserted, fails the whole statement
-- after $57 ms.
--
-- Rows are looked up one by one, and changed by their physical address `ctid`, which the steps call `place`. That gives
-- the same plan for a table of any size.
--
-- $1 is the namespace. $2 to $16 are arrays with one element for each commit:
--   $2   shard             $2 to $5 are the writer's fence
--   $3   epoch
--   $4   writer
--   $5   generation        the fence's generation, shifted by 40 bits, plus its count of writes
--   $6   kind              $6 and $7 name the object
--   $7   key
--   $8   version           the version that the row must have, or 0 if there must be no row
--   $9   action            'keep', 'output', 'save', 'delete' or 'postpone'
--   $10  state             the new state, if it is JSON
--   $11  bytes             the new state, if it is not JSON
--   $12  sets_alarm        whether 'save' sets or clears the alarm
--   $13  time_ms           the alarm's new time for 'save', or the end of its pause for 'postpone'
--   $14  failures          for 'postpone', how often the alarm has failed
--   $15  idempotency_key   the key under which the result is stored
--   $16  result            the result of the turn, or for 'postpone' the evidence of the failure
-- $17 is how long results are kept, in ms. write_effects.sql lists $18 to $56. $57 is the lock timeout, in ms.
-- $58 to $63 are arrays with one element for each changed memo:
--   $58 the number of its commit; $59 its sort; $60 its id; $61 whether it must exist;
--   $62 its value, or NULL for the present time; $63 how long it is kept in ms, or NULL to remove it
-- $64 has one element for each commit: the row's new version if its 'save' replaces the object, and otherwise NULL.
--
-- `given` has one row for each commit. `n` is the commit's number in the batch, from 1.
WITH given AS (
    SELECT *, 'epoch'::timestamptz + time_ms * interval '1 ms' AS at
    -- The arrays are unnested in the select list, because in FROM each unnest would first store its rows.
    FROM (
        SELECT generate_subscripts($2::int[], 1) AS n, unnest($2::int[]) AS shard, unnest($3::bigint[]) AS epoch,
            unnest($4::text[]) AS writer, unnest($5::bigint[]) AS generation, unnest($6::text[]) AS kind, unnest($7::text[]) AS key,
            unnest($8::bigint[]) AS version, unnest($9::text[]) AS action, unnest($10::text[]) AS state,
-- #if uncommon
            unnest($14::int[]) AS failures, unnest($15::text[]) AS idempotency_key, unnest($16::text[]) AS result,
-- #end
            unnest($11::bytea[]) AS bytes, unnest($12::bool[]) AS sets_alarm, unnest($13::bigint[]) AS time_ms
    ) g
-- #if memos
), memos AS MATERIALIZED (
    -- The memos to store or remove. `place` is NULL for one that is not stored yet.
    SELECT m.*, ($2::int[])[m.n]::text AS key, (
        SELECT ctid FROM outcomes WHERE namespace = $1 AND kind = m.kind AND key = ($2::int[])[m.n]::text AND id = m.id
    ) AS place
    FROM unnest($58::int[], $59::text[], $60::text[], $61::bool[], $62::text[], $63::bigint[])
        AS m (n, kind, id, must_exist, value, kept_ms)
-- #end
), checked AS MATERIALIZED (
    -- Gives each commit a `verdict`: the first reason to refuse it, or 'applied'. It takes the locks on the way.
    SELECT g.*, o.place, CASE
        -- The shard's record must have this fence, must have counted at least as many writes, and must not be locked.
        WHEN (
            SELECT true FROM shards s WHERE s.namespace = $1 AND s.shard = g.shard
                AND (s.epoch, s.writer, s.generation >> 40) = (g.epoch, g.writer, g.generation >> 40) AND s.generation >= g.generation
            FOR NO KEY UPDATE SKIP LOCKED
        ) IS NULL THEN 'other fence'
        -- The row must have the expected version, unless the commit only postpones an alarm or adds to an output.
        WHEN g.action NOT IN ('postpone', 'output') AND g.version <> coalesce(o.version, 0) THEN 'conflict'
-- #if uncommon
        -- The idempotency key must have no result yet.
        WHEN g.idempotency_key IS NOT NULL AND (
            SELECT true FROM results WHERE namespace = $1 AND kind = g.kind AND key = g.key AND idempotency_key = g.idempotency_key
        ) THEN 'conflict'
-- #end
-- #if memos
        -- Each memo that the commit takes must be there.
        WHEN g.n = ANY (ARRAY(SELECT m.n FROM memos m WHERE m.must_exist AND m.place IS NULL)) THEN 'conflict'
-- #end
        -- The row must be free to lock. One that changed since this statement began has another ctid, and counts as
        -- locked.
        WHEN o.place IS DISTINCT FROM (SELECT ctid FROM objects WHERE ctid = o.place FOR UPDATE SKIP LOCKED) THEN 'locked'
        ELSE 'applied'
    END AS verdict
    FROM given g LEFT JOIN LATERAL (
        SELECT ctid AS place, version FROM objects WHERE namespace = $1 AND kind = g.kind AND key = g.key LIMIT 1
    ) o ON true
    -- This condition is always true. It sets the lock timeout before the first row is checked.
    WHERE (SELECT set_config('lock_timeout', $57::text, true)) IS NOT NULL
)
