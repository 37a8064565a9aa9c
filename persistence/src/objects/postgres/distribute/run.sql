-- Runs a statement on the tables of one partition, with its caller's rights. `@name@` stands for such a table, and the search
-- path has no other. The session keeps the plan. The settings are those of the store's own sessions, which no worker inherits.
CREATE FUNCTION leasehold_partitions.run(number INTEGER, hash TEXT, statement TEXT, arguments TEXT[]) RETURNS SETOF record
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 2000 SET plan_cache_mode = force_generic_plan SET jit = off
SET row_security = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET enable_mergejoin = off SET enable_nestloop = on AS $$
DECLARE
    plan CONSTANT TEXT := hash || '_' || leasehold_partitions.hold_in_place(number);
    ignored TEXT := set_config('leasehold.partition', number::text, true);
    marked TEXT;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'default_transaction_isolation must be read committed on each node';
    END IF;
    -- The value is always set, so that a reload before the commit cannot change it.
    ignored := set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true);
    -- The setting spares the look at the view. A rollback removes the setting, and keeps the plan.
    IF current_setting('leasehold.' || plan, true) IS DISTINCT FROM 'prepared' THEN
        IF NOT EXISTS (SELECT FROM pg_prepared_statements WHERE name = plan) THEN
            FOR marked IN SELECT DISTINCT (regexp_matches(statement, '@([a-z_]+)@', 'g'))[1] LOOP
                statement := replace(statement, '@' || marked || '@',
                    format('leasehold_partitions.%s_%s', marked, leasehold_partitions.suffix(marked, number)));
            END LOOP;
            EXECUTE format('PREPARE %I AS %s', plan, statement);
        END IF;
        ignored := set_config('leasehold.' || plan, 'prepared', false);
    END IF;
    RETURN QUERY EXECUTE format('EXECUTE %I (%L' || repeat(', %L', cardinality(arguments) - 1) || ')', VARIADIC plan || arguments);
END $$;
