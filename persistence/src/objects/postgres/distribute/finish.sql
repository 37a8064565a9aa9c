-- Users' queries work again. A forgotten executor still cannot write: it needs `shards`, or the `ctid` that a view lacks.
DO $$
DECLARE
    name TEXT;
BEGIN
    FOREACH name IN ARRAY '{objects,results,lives,ended_lives,stored_entries,messages,outcomes}'::text[] LOOP
        EXECUTE format('CREATE OR REPLACE VIEW %I AS SELECT * FROM leasehold_partitions.%1$I', name);
    END LOOP;
END $$;

DROP SCHEMA leasehold_unconverted CASCADE;
UPDATE layout SET is_complete = true;
