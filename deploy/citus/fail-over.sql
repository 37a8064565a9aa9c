-- Replaces a Citus worker by its replica. The service can keep running. No commit is lost if the replica was synchronous.
--
-- `shard-manager status` names the partitions that are down. This finds the Citus worker of partition 3:
--
--   SELECT nodename, nodeport FROM pg_dist_shard_placement
--   WHERE shardid = get_shard_id_for_distribution_column('leasehold_partitions.objects', 3);
--
-- Keep this order, also if the server only hangs. citus_update_node waits for every open write to the old server, and even
-- `force` cannot end a write whose server hangs with its connections open.
--
-- 1. Send SIGKILL to all PostgreSQL processes of the old server, and keep it from starting again. A server that hangs does
--    not act on a normal shutdown.
-- 2. If you cannot log in to its machine, power that off or cut it off instead. Then restart the coordinator with
--    `pg_ctl restart -m immediate`, to close its connections. All partitions are down during that restart.
-- 3. Promote the replica with `SELECT pg_promote()`. If it has inherited synchronous_standby_names, its commits wait until
--    you give it a replica of its own or clear that setting.
-- 4. Run this file as a superuser on the coordinator.
-- 5. Before the old server runs again, rebuild it as a replica.
SELECT citus_update_node(nodeid, 'replica-1', 5432, force => true, lock_cooldown => 2000)
FROM pg_dist_node WHERE (nodename, nodeport) = ('worker-1', 5432);
