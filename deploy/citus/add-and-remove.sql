-- Run the part that you need as a superuser on the coordinator. The service can keep running.
--
-- A command of Citus that blocks writes, such as a move or a split, also blocks the service's writes to those partitions.
-- After a few seconds, their calls fail. CREATE INDEX, REINDEX, VACUUM FULL and adding a column do that to all partitions.

-- Adds a Citus worker, after prepare-node.sql.
SELECT citus_add_node('worker-3', 5432);
SELECT citus_rebalance_start();
SELECT citus_rebalance_wait();

-- Removes a Citus worker.
SELECT citus_drain_node('worker-1', 5432);
SELECT citus_remove_node('worker-1', 5432);
