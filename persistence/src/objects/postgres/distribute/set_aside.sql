-- Puts a view in the place of each old table, which tells a forgotten executor why it fails. The versions stop one that starts.
CREATE SCHEMA leasehold_unconverted;
CREATE TABLE leasehold_unconverted.progress (name TEXT PRIMARY KEY, file OID NOT NULL, next_block BIGINT NOT NULL);
CREATE TABLE layout AS SELECT {partitions} AS partitions, false AS is_complete;
ALTER TABLE layout ADD PRIMARY KEY (partitions);

INSERT INTO _sqlx_migrations VALUES ({version}, 'partitions', now(), true, '', 0);

-- It is immutable, so that it fails a statement when that is planned.
CREATE FUNCTION leasehold_partitions.refuse() RETURNS BOOLEAN LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RAISE object_not_in_prerequisite_state
    USING MESSAGE = '`objects distribute` has moved the objects into partitions; when it has finished, restart with 0.1.4 or later';
END $$;

ALTER VIEW entries SET SCHEMA leasehold_unconverted;

DO $$
DECLARE
    name TEXT;
BEGIN
    FOREACH name IN ARRAY array_remove({tables}, 'inbox') LOOP
        EXECUTE format('ALTER TABLE %I SET SCHEMA leasehold_unconverted', name);
        EXECUTE format('CREATE VIEW %I AS SELECT * FROM leasehold_partitions.%1$I WHERE leasehold_partitions.refuse()', name);
    END LOOP;
END $$;

CREATE VIEW entries AS
SELECT namespace, kind, key, name,
       CASE WHEN place < 'm' THEN substr(place, 2)::bigint END AS number,
       CASE WHEN place >= 'm' THEN substr(place, 2) END AS entry_key,
       value
FROM lives JOIN stored_entries USING (partition, life);
