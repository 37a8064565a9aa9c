-- The fence is read and not locked. An owner that this snapshot lacks reads the senders' rows later, and finds them gone.
DELETE FROM inbox WHERE ctid = ANY (ARRAY(
    SELECT (SELECT ctid FROM inbox WHERE (namespace, shard, id) = ($1, g.shard, g.id))
    FROM unnest($2::int[], $3::bigint[], $4::text[], $5::bigint[], $6::bigint[]) AS g (shard, epoch, writer, generation, id)
    WHERE (
        SELECT (s.epoch, s.writer, s.generation >> 40) = (g.epoch, g.writer, g.generation >> 40) AND s.generation >= g.generation
        FROM shards s WHERE s.namespace = $1 AND s.shard = g.shard
    )
)) RETURNING 1
