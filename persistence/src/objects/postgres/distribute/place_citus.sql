-- Gives each partition a shard of Citus, and deals those out to the workers. The first two steps may be repeated.
SET LOCAL citus.shard_replication_factor = 1;
SELECT create_distributed_table('leasehold_partitions.partitions', 'partition', colocate_with => 'none', shard_count => 1)
WHERE NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = 'leasehold_partitions.partitions'::regclass);
-- #commit
-- Equal ranges of hashes would put several partitions into one shard, and none into others.
SELECT citus_split_shard_by_split_points(
    shardid,
    ARRAY(SELECT hashint4(number)::text FROM generate_series(0, {partitions} - 1) number ORDER BY hashint4(number) LIMIT {partitions} - 1),
    ARRAY(SELECT nodes[1 + number % cardinality(nodes)] FROM generate_series(0, {partitions} - 1) number),
    'block_writes'
)
FROM pg_dist_shard, (SELECT array_agg(nodeid) AS nodes FROM pg_dist_node WHERE isactive AND shouldhaveshards AND noderole = 'primary') workers
WHERE logicalrelid = 'leasehold_partitions.partitions'::regclass AND (shardminvalue, shardmaxvalue) = ('-2147483648', '2147483647');
-- #commit
-- Only tables that were restored from a dump have this key, and rows.
ALTER TABLE leasehold_partitions.lives DROP CONSTRAINT IF EXISTS use_shard_manager_objects_delete;
SELECT create_distributed_table('leasehold_partitions.' || name, 'partition', colocate_with => 'leasehold_partitions.partitions')
FROM unnest({tables}) name;
SELECT truncate_local_data_after_distributing_table('leasehold_partitions.' || name) FROM unnest({tables}) name;

-- What follows the name of a table in the name of its shard.
CREATE OR REPLACE FUNCTION leasehold_partitions.suffix(name TEXT, number INTEGER) RETURNS BIGINT LANGUAGE plpgsql AS $$
BEGIN
    RETURN get_shard_id_for_distribution_column(('leasehold_partitions.' || name)::regclass, number);
END $$;

-- Takes the lock that every write of Citus takes, and for which a move waits before it switches over. That needs the owner's
-- rights. The copy that a move has left behind is refused. Returns a number that changes with the suffixes.
CREATE OR REPLACE FUNCTION leasehold_partitions.hold_in_place(number INTEGER) RETURNS BIGINT
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    share_lock CONSTANT INTEGER := 5;
    shard CONSTANT BIGINT := get_shard_id_for_distribution_column('leasehold_partitions.partitions', number);
BEGIN
    PERFORM lock_shard_metadata(share_lock, ARRAY[shard]);
    PERFORM FROM pg_dist_node WHERE hasmetadata AND groupid = (SELECT groupid FROM pg_dist_local_group)
        AND groupid = (SELECT groupid FROM pg_dist_placement WHERE shardid = shard);
    IF NOT FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('partition %s has moved, or its node lacks metadata', number);
    END IF;
    RETURN shard;
END $$;
