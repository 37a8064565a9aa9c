-- Run this as a superuser on the coordinator, after prepare-node.sql. Your present server can be the coordinator.
-- Repeat the last line for each Citus worker.
SELECT citus_set_coordinator_host('db', 5432);
SELECT citus_add_node('worker-1', 5432);
