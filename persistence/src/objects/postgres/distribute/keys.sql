-- The indexes of the old tables. Each unique one ends with the partition.
DO $$
DECLARE
    command TEXT;
BEGIN
    FOREACH command IN ARRAY ARRAY(
        SELECT CASE WHEN indisunique
            THEN format('ALTER TABLE leasehold_partitions.%I ADD CONSTRAINT %I %s',
                relname, conname, replace(pg_get_constraintdef(k.oid), ')', ', partition)'))
            ELSE replace(pg_get_indexdef(indexrelid), ' ON leasehold_objects.', ' ON leasehold_partitions.')
        END
        FROM pg_index JOIN pg_class t ON t.oid = indrelid LEFT JOIN pg_constraint k ON conindid = indexrelid
        WHERE relnamespace = 'leasehold_objects'::regnamespace AND relname = ANY ({tables}) ORDER BY indexrelid
    ) LOOP
        EXECUTE command;
    END LOOP;
END $$;

ALTER TABLE leasehold_partitions.inbox ADD CONSTRAINT inbox_pkey PRIMARY KEY (namespace, shard, id, partition);

INSERT INTO leasehold_partitions.partitions SELECT generate_series(0, {partitions} - 1);
