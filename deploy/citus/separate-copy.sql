-- A copy of the coordinator has the addresses and passwords of production's Citus workers, so it would write to production.
-- Copy every node, and start the copies where they cannot reach the original. Run this on the copied coordinator before any
-- other step, with a line for each node.
--
-- Use one transaction. After each commit, Citus sends its list of nodes to every node on that list, so the list must not
-- name any of the original's nodes by then.
--
-- An executor refuses a coordinator if another has served objects through the same Citus worker in the last 5 s. Do not rely
-- on that: the copy passes if production is stopped, or if its role cannot see production's sessions in pg_stat_activity.
BEGIN;
SELECT citus_update_node(nodeid, 'copy-db', 5432) FROM pg_dist_node WHERE groupid = 0;
SELECT citus_update_node(nodeid, 'copy-worker-1', 5432) FROM pg_dist_node WHERE (nodename, nodeport) = ('worker-1', 5432);
SELECT citus_update_node(nodeid, 'copy-worker-2', 5432) FROM pg_dist_node WHERE (nodename, nodeport) = ('worker-2', 5432);
COMMIT;
