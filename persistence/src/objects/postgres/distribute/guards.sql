-- Keeps the commands of Citus from taking a partition apart. It may be run again, also while the service runs.

-- Takes the locks for which a move waits at this node. That needs the owner's rights. A copy that a move has left behind is
-- refused. Returns a number that changes with the suffixes.
CREATE OR REPLACE FUNCTION leasehold_partitions.hold_in_place(number INTEGER) RETURNS BIGINT
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    share_lock CONSTANT INTEGER := 5;
    shard CONSTANT BIGINT := get_shard_id_for_distribution_column('leasehold_partitions.partitions', number);
    others BIGINT[];
    name TEXT;
    is_whole BOOLEAN;
BEGIN
    FOREACH name IN ARRAY {tables} LOOP
        others := others || get_shard_id_for_distribution_column(('leasehold_partitions.' || name)::regclass, number);
    END LOOP;
    PERFORM lock_shard_metadata(share_lock, shard || others);
    SELECT groupid = ALL (SELECT groupid FROM pg_dist_placement WHERE shardid = ANY (others)) INTO is_whole
    FROM pg_dist_node WHERE hasmetadata AND groupid = (SELECT groupid FROM pg_dist_local_group)
        AND groupid = (SELECT groupid FROM pg_dist_placement WHERE shardid = shard);
    IF NOT FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('partition %s has moved, or its node lacks metadata', number);
    ELSIF NOT is_whole THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('the tables of partition %s are on different nodes; '
            'join them with citus_move_shard_placement, and then with update_distributed_table_colocation', number);
    END IF;
    RETURN shard;
END $$;

-- It is immutable, so that it fails a statement when that is planned.
CREATE OR REPLACE FUNCTION leasehold_partitions.refuse_rewrite() RETURNS BOOLEAN LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RAISE feature_not_supported USING MESSAGE = 'Leasehold needs these tables as they are, with one shard for each partition';
END $$;

-- A command of Citus that replaces a table also fills its materialized views again. This one then fails, which undoes it all.
DO $$
BEGIN
    EXECUTE format('CREATE MATERIALIZED VIEW IF NOT EXISTS leasehold_partitions.rewrite_guard AS '
        'SELECT leasehold_partitions.refuse_rewrite() FROM leasehold_partitions.%s WITH NO DATA',
        array_to_string({tables} || ARRAY['partitions'], ', leasehold_partitions.'));
END $$;
