-- Returns the oldest holder of a snapshot, if the table `managers` has 3,600 dead versions for each of its rows. A manager
-- renews its row every 1 to 2 s, so that takes one to two hours. vacuum.rs explains the measure.
WITH bloat AS (
    SELECT pg_stat_get_dead_tuples(c.oid) AS dead, greatest(pg_stat_get_live_tuples(c.oid), reltuples, 1) AS live
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = 'leasehold' AND relname = 'managers'
), sessions AS (
    -- A vacuum holds no other vacuum back.
    SELECT * FROM pg_stat_activity
    WHERE pid <> pg_backend_pid() AND usesysid IS NOT NULL AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
), holders (sort, name, owner, application, began, state, held, is_writer) AS (
    -- A transaction that has written counts in any database, because every snapshot of the server reaches back to it.
    SELECT 'session', pid::text, usename::text, application_name, xact_start, state, backend_xid, true FROM sessions
    UNION ALL
    SELECT 'prepared', gid, database::text, NULL, NULL, NULL, transaction, true FROM pg_prepared_xacts
    UNION ALL
    -- The process that feeds a standby belongs to no database.
    SELECT CASE WHEN datid IS NULL THEN 'standby' ELSE 'session' END, pid::text, usename::text, application_name, xact_start,
        state, backend_xmin, false
    FROM sessions WHERE datid IS NULL OR datname = current_database()
    UNION ALL
    -- A slot's `catalog_xmin` holds back only the catalogs.
    SELECT 'slot', slot_name::text, NULL, NULL, NULL, NULL, xmin, false FROM pg_replication_slots
)
SELECT sort, name, coalesce(owner, ''), coalesce(application, ''), (extract(epoch FROM now() - began) * 1000)::bigint,
    coalesce(state LIKE 'idle%', false)
FROM bloat, holders
-- Each dead version took a transaction. So a much younger holder is not the cause, which has ended a moment ago.
WHERE dead >= 3600 * live AND age(held) >= dead / 2
-- Snapshots that only reach back to an old writer have its age, and must not be blamed in its place.
ORDER BY age(held) DESC, is_writer DESC, began LIMIT 1
