-- Makes a restore point that is exact across all nodes, by pausing writes for a moment. It needs Citus 12.1 or later.
-- Restore every node to this point, from its base backup and archived WAL. Never restore one node alone.
BEGIN;
SELECT citus_pause_node_within_txn(nodeid) FROM pg_dist_node;
SELECT citus_create_restore_point('nightly');
COMMIT;
