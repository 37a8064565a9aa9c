-- One step of a wipe. `OperationStore::erase` has the rules. In the ranges, `;` is the character after `:`.
--
-- $1 is the namespace, $2 the shard as text, and $3 the id of the erasure's memo. $4 and $5 are the object's kind and
-- key, and $6 is its name in the ids of kept messages. $7 and $8 are the result and the outcome after which to go on.
-- $9 is the most rows of each sort, and $10 the text that replaces a value.
--
-- The memo is read and not locked. This statement changes only rows of its own snapshot, and a snapshot that has the
-- memo has nothing that later turns have stored.
WITH memo AS MATERIALIZED (
    SELECT ctid AS place FROM outcomes WHERE namespace = $1 AND kind = '#erasure' AND key = $2 AND id = $3
), next_results AS MATERIALIZED (
    SELECT ctid AS place, idempotency_key FROM results
    WHERE EXISTS (TABLE memo) AND namespace = $1 AND kind = $4 AND key = $5 AND idempotency_key > $7
    ORDER BY idempotency_key LIMIT $9::bigint
), next_outcomes AS MATERIALIZED (
    -- The ids that begin with `call:` or `key:`.
    SELECT ctid AS place, id, id LIKE 'key:#%' AS is_hash FROM outcomes
    WHERE EXISTS (TABLE memo) AND namespace = $1 AND kind = $4 AND key = $5 AND id > $8 AND id < 'key;'
    ORDER BY id LIMIT $9::bigint
), unwanted AS MATERIALIZED (
    (
        SELECT ctid AS place FROM outcomes
        WHERE EXISTS (TABLE memo) AND namespace = $1 AND kind = $4 AND key = $5 AND id > 'output:' AND id < 'output;'
        ORDER BY id LIMIT $9::bigint
    ) UNION ALL
    SELECT m.place FROM unnest('{#kept,#arguments}'::text[]) AS s (kind), LATERAL (
        SELECT ctid AS place FROM outcomes
        WHERE EXISTS (TABLE memo) AND namespace = $1 AND kind = s.kind AND key = $2 AND id > $6::text || ':' AND id < $6::text || ';'
        ORDER BY id LIMIT $9::bigint
    ) m
), progress AS MATERIALIZED (
    SELECT EXISTS (TABLE next_results) OR EXISTS (TABLE next_outcomes) OR EXISTS (TABLE unwanted) AS has_found
), blanked_results AS (
    UPDATE results SET result = $10::text::json WHERE ctid = ANY (ARRAY(SELECT place FROM next_results))
), removed_evidence AS (
    DELETE FROM results WHERE ctid = (
        SELECT ctid FROM results WHERE EXISTS (TABLE memo) AND namespace = $1 AND kind = $4 AND key = $5 AND idempotency_key = ''
    )
), blanked_outcomes AS (
    UPDATE outcomes SET outcome = $10::text::json WHERE ctid = ANY (ARRAY(SELECT place FROM next_outcomes WHERE NOT is_hash))
), removed AS (
    DELETE FROM outcomes WHERE ctid = ANY (ARRAY(
        SELECT place FROM next_outcomes WHERE is_hash
        UNION ALL SELECT place FROM unwanted
        UNION ALL SELECT place FROM memo, progress WHERE NOT has_found
    ))
)
SELECT has_found, (SELECT max(idempotency_key) FROM next_results), (SELECT max(id) FROM next_outcomes) FROM progress
