-- The empty tables. The function `run` gives `partition` its default, so the store's statements need not name it.
CREATE SCHEMA leasehold_partitions;

-- A query on one of its rows goes to that partition's node.
CREATE TABLE leasehold_partitions.partitions (partition INTEGER PRIMARY KEY);

CREATE TABLE leasehold_partitions.inbox (
    namespace    TEXT COLLATE "C" NOT NULL,
    shard        INTEGER NOT NULL,
    id           BIGINT NOT NULL,
    sender_shard INTEGER NOT NULL
);

DO $$
DECLARE
    name TEXT;
    options TEXT;
BEGIN
    FOREACH name IN ARRAY {tables} LOOP
        FOR options IN SELECT 'WITH (' || array_to_string(reloptions, ', ') || ')' FROM pg_class WHERE oid = to_regclass(name) LOOP
            EXECUTE format('CREATE TABLE leasehold_partitions.%I (LIKE %1$I INCLUDING ALL EXCLUDING INDEXES) %s', name, options);
        END LOOP;
        EXECUTE format('ALTER TABLE leasehold_partitions.%I ADD partition INTEGER NOT NULL, '
            'ALTER partition SET DEFAULT current_setting(''leasehold.partition'')::int', name);
    END LOOP;
END $$;
