-- The last part of a write: it changes the rows of the objects whose commits are applied, and answers each commit.
-- write_checks.sql lists the parameters, and the columns of `judged`.
, counted AS (
    -- Counts one write in the shard's record of the first applied commit. An owner later notices lost writes by this
    -- count.
    UPDATE shards SET generation = generation + 1
    WHERE namespace = $1 AND shard = (SELECT shard FROM judged WHERE outcome = 'applied' ORDER BY n LIMIT 1)
-- #if creates
), created AS (
    -- Inserts the rows of new objects.
    INSERT INTO objects (namespace, kind, key, shard, state, bytes, alarm_at,
-- #if times
        changed_at,
-- #end
        version)
    SELECT $1, kind, key, shard, state::json, bytes, at,
-- #if times
        now(),
-- #end
-- #if replaces
        coalesce(($64::bigint[])[n], 1)
-- #else
        1
-- #end
    FROM judged WHERE outcome = 'applied' AND action = 'save' AND place IS NULL
-- #end
), saved AS (
    -- Updates the rows of existing objects. Without a new state, the old one stays. Setting or clearing the alarm
    -- forgets its failures and its pause.
    UPDATE objects o SET
-- #if replaces
        version = coalesce(($64::bigint[])[j.n], o.version + 1),
-- #else
        version = o.version + 1,
-- #end
-- #if times
        changed_at = now(),
-- #end
        shard = j.shard,
        state = CASE WHEN j.bytes IS NULL THEN coalesce(j.state::json, o.state) END,
        bytes = CASE WHEN j.state IS NULL THEN coalesce(j.bytes, o.bytes) END,
        alarm_at = CASE WHEN j.sets_alarm THEN j.at ELSE o.alarm_at END,
        alarm_failures = CASE WHEN j.sets_alarm THEN 0 ELSE o.alarm_failures END,
        alarm_retry_at = CASE WHEN NOT j.sets_alarm THEN o.alarm_retry_at END
    FROM judged j WHERE j.outcome = 'applied' AND j.action = 'save' AND o.ctid = j.place
-- #if uncommon
), postponed AS (
    -- Pauses the alarms that are postponed.
    UPDATE objects o SET alarm_failures = j.failures, alarm_retry_at = j.at
    FROM judged j WHERE j.outcome = 'applied' AND j.action = 'postpone' AND o.ctid = j.place
), kept_evidence AS (
    -- Stores why each postponed alarm failed, under the empty idempotency key (see evidence.rs). Without new evidence,
    -- that of the last pause is carried over.
    INSERT INTO results (namespace, kind, key, idempotency_key, result, expires_at)
    SELECT $1, kind, key, '', evidence, at + $17::bigint * interval '1 ms' FROM (
        SELECT kind, key, at, coalesce(result::json, (
            SELECT result FROM results WHERE namespace = $1 AND kind = j.kind AND key = j.key AND idempotency_key = ''
                AND expires_at - (SELECT alarm_retry_at FROM objects WHERE ctid = j.place) = $17::bigint * interval '1 ms'
        )) AS evidence FROM judged j WHERE outcome = 'applied' AND action = 'postpone' AND place IS NOT NULL OFFSET 0
    ) e WHERE evidence IS NOT NULL
    ON CONFLICT (namespace, kind, key, idempotency_key) DO UPDATE SET result = excluded.result, expires_at = excluded.expires_at
), deleted_evidence AS (
    -- Removes the alarm's evidence of each deleted object.
    DELETE FROM results WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM results WHERE namespace = $1 AND kind = j.kind AND key = j.key AND idempotency_key = '')
        FROM judged j WHERE outcome = 'applied' AND action = 'delete'
    ))
), deleted AS (
    -- Removes the rows of deleted objects.
    DELETE FROM objects o USING judged j WHERE j.outcome = 'applied' AND j.action = 'delete' AND o.ctid = j.place
-- #if partition
), deleted_lives AS (
    -- Ends the lives of deleted objects. Without partitions, a trigger does this step and the next.
    DELETE FROM lives WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM lives WHERE namespace = $1 AND kind = j.kind AND key = j.key)
        FROM judged j WHERE outcome = 'applied' AND action = 'delete'
    )) RETURNING life
), noted_lives AS (
    -- Lists the ended lives, so that their entries and timers are removed later.
    INSERT INTO ended_lives (life) SELECT life FROM deleted_lives
-- #end
), remembered AS (
    -- Stores the results of turns under their idempotency keys.
    INSERT INTO results (namespace, kind, key, idempotency_key, result, expires_at)
    SELECT $1, kind, key, idempotency_key, result::json, now() + $17::bigint * interval '1 ms' FROM judged
    WHERE outcome = 'applied' AND idempotency_key IS NOT NULL
-- #end
-- #if memos
), applied_memos AS MATERIALIZED (
    SELECT * FROM memos WHERE n = ANY (ARRAY(SELECT n FROM judged WHERE outcome = 'applied'))
), put_memos AS (
    -- The present time is `now()`, as in the column `stored_at` of messages.
    INSERT INTO outcomes (namespace, kind, key, id, outcome, expires_at)
    SELECT $1, kind, key, id, coalesce(value, (extract(epoch FROM now()) * 1000000)::bigint::text)::json, now() + kept_ms * interval '1 ms'
    FROM applied_memos WHERE kept_ms IS NOT NULL
    ON CONFLICT (namespace, kind, key, id) DO UPDATE SET outcome = excluded.outcome, expires_at = excluded.expires_at
), removed_memos AS (
    DELETE FROM outcomes WHERE ctid = ANY (ARRAY(SELECT place FROM applied_memos WHERE kept_ms IS NULL))
-- #end
)
-- The answer has each commit's outcome, in order. If messages are sent, its first row also has the oldest number of
-- each pair, which becomes the pair's floor.
-- #if sends
SELECT outcome, CASE WHEN n = 1 THEN (SELECT oldest FROM pairs) END FROM judged ORDER BY n
-- #else
SELECT outcome, NULL::bigint[] FROM judged ORDER BY n
-- #end
