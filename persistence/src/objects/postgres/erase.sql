-- The fence is read and not locked. This statement removes only rows of its own snapshot, and a snapshot that has a row of a
-- later fence has that fence too.
WITH fence AS MATERIALIZED (
    SELECT FROM shards s WHERE s.namespace = $1 AND s.shard = ($2::int[])[1] AND s.generation >= ($5::bigint[])[1]
        AND (s.epoch, s.writer, s.generation >> 40) = (($3::bigint[])[1], ($4::text[])[1], ($5::bigint[])[1] >> 40)
), erased_results AS (
    DELETE FROM results WHERE EXISTS (TABLE fence) AND ctid = ANY (ARRAY(
        SELECT ctid FROM results WHERE namespace = $1 AND kind = $6 AND key = $7 LIMIT $8
    )) RETURNING 1
)
