-- The last part of a write.
, counted AS (
    UPDATE shards SET generation = generation + 1
    WHERE namespace = $1 AND shard = (SELECT shard FROM judged WHERE outcome = 'applied' ORDER BY n LIMIT 1)
-- #if creates
), created AS (
    INSERT INTO objects (namespace, kind, key, shard, version, state, bytes, alarm_at)
    SELECT $1, kind, key, shard, 1, state::json, bytes, at FROM judged
    WHERE outcome = 'applied' AND action = 'save' AND place IS NULL
-- #end
), saved AS (
    UPDATE objects o SET
        version = o.version + 1,
        shard = j.shard,
        state = CASE WHEN j.bytes IS NULL THEN coalesce(j.state::json, o.state) END,
        bytes = CASE WHEN j.state IS NULL THEN coalesce(j.bytes, o.bytes) END,
        alarm_at = CASE WHEN j.sets_alarm THEN j.at ELSE o.alarm_at END,
        alarm_failures = CASE WHEN j.sets_alarm THEN 0 ELSE o.alarm_failures END,
        alarm_retry_at = CASE WHEN NOT j.sets_alarm THEN o.alarm_retry_at END
    FROM judged j WHERE j.outcome = 'applied' AND j.action = 'save' AND o.ctid = j.place
-- #if uncommon
), postponed AS (
    UPDATE objects o SET alarm_failures = j.failures, alarm_retry_at = j.at
    FROM judged j WHERE j.outcome = 'applied' AND j.action = 'postpone' AND o.ctid = j.place
), kept_evidence AS (
    -- evidence.rs describes this row. Without new evidence, that of the last pause is carried over.
    INSERT INTO results (namespace, kind, key, idempotency_key, result, expires_at)
    SELECT $1, kind, key, '', evidence, at + $17::bigint * interval '1 ms' FROM (
        SELECT kind, key, at, coalesce(result::json, (
            SELECT result FROM results WHERE namespace = $1 AND kind = j.kind AND key = j.key AND idempotency_key = ''
                AND expires_at - (SELECT alarm_retry_at FROM objects WHERE ctid = j.place) = $17::bigint * interval '1 ms'
        )) AS evidence FROM judged j WHERE outcome = 'applied' AND action = 'postpone' AND place IS NOT NULL OFFSET 0
    ) e WHERE evidence IS NOT NULL
    ON CONFLICT (namespace, kind, key, idempotency_key) DO UPDATE SET result = excluded.result, expires_at = excluded.expires_at
), deleted_evidence AS (
    DELETE FROM results WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM results WHERE namespace = $1 AND kind = j.kind AND key = j.key AND idempotency_key = '')
        FROM judged j WHERE outcome = 'applied' AND action = 'delete'
    ))
), deleted AS (
    DELETE FROM objects o USING judged j WHERE j.outcome = 'applied' AND j.action = 'delete' AND o.ctid = j.place
-- #if partition
), deleted_lives AS (
    -- Without partitions, a trigger does this.
    DELETE FROM lives WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM lives WHERE namespace = $1 AND kind = j.kind AND key = j.key)
        FROM judged j WHERE outcome = 'applied' AND action = 'delete'
    )) RETURNING life
), noted_lives AS (
    INSERT INTO ended_lives (life) SELECT life FROM deleted_lives
-- #end
), remembered AS (
    INSERT INTO results (namespace, kind, key, idempotency_key, result, expires_at)
    SELECT $1, kind, key, idempotency_key, result::json, now() + $17::bigint * interval '1 ms' FROM judged
    WHERE outcome = 'applied' AND idempotency_key IS NOT NULL
-- #end
)
-- #if sends
SELECT outcome, CASE WHEN n = 1 THEN (SELECT oldest FROM pairs) END FROM judged ORDER BY n
-- #else
SELECT outcome, NULL::bigint[] FROM judged ORDER BY n
-- #end
