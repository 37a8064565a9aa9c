-- Gives each partition tables of its own on this server, as Citus does on its nodes.
DO $$
DECLARE
    name TEXT;
BEGIN
    SET LOCAL search_path = leasehold_partitions;
    FOREACH name IN ARRAY {tables} LOOP
        EXECUTE format('ALTER TABLE %I RENAME TO template; '
            'CREATE TABLE %1$I (LIKE template INCLUDING ALL) PARTITION BY LIST (partition); DROP TABLE template', name);
        FOR number IN 0 .. {partitions} - 1 LOOP
            EXECUTE format('CREATE TABLE %I PARTITION OF %I FOR VALUES IN (%s)', name || '_' || number, name, number);
        END LOOP;
    END LOOP;
END $$;

CREATE FUNCTION leasehold_partitions.suffix(name TEXT, number INTEGER) RETURNS BIGINT LANGUAGE sql AS 'SELECT number';
CREATE FUNCTION leasehold_partitions.hold_in_place(number INTEGER) RETURNS BIGINT LANGUAGE sql AS 'SELECT number';
