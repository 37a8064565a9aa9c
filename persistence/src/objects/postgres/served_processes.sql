SELECT split_part(application_name, '=', 2)::bigint % 10000000000 FROM pg_stat_activity
-- The coordinators' processes for which this worker has begun a statement of objects in the last $1 seconds. This question
-- does not count, so the view's name must be near its start. Nor does a blocked statement, which can outlive its process.
WHERE datname = current_database() AND application_name ~ '^citus_internal gpid=[0-9]+$'
    AND query ~ '^WITH leasehold_lock_|leasehold_partitions[.]run[(]' AND query !~ 'pg_stat_activity'
    AND query_start > now() - make_interval(secs => $1)
    AND coalesce(wait_event_type, '') NOT IN ('Lock', 'IPC')
