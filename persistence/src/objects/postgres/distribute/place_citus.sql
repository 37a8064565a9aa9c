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
