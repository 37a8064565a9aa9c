-- Prepares the coordinator or a Citus worker. See docs/deploy/database.md. Tested with Citus 13.2.2 on PostgreSQL 15.
--
-- 1. Install the Citus package for your version of PostgreSQL.
-- 2. Set `shared_preload_libraries = citus` and `wal_level = logical`, and restart PostgreSQL.
-- 3. Create your service's role and database. The role must own that database, or have CREATE on it.
-- 4. Nodes log in to each other with the role that runs a statement, so allow that in pg_hba.conf.
-- 5. Run this file as a superuser in that database, on each node.
--
-- List every role that uses the objects, and update these rows whenever a password changes.
CREATE EXTENSION citus;
INSERT INTO pg_dist_authinfo (nodeid, rolename, authinfo)
VALUES (0, 'postgres', 'password=ADMIN_PASSWORD'), (0, 'visits', 'password=PASSWORD');
