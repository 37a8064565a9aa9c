-- Each role keeps its rights. A table without a predecessor gets those of `objects`, for reading unless it is the inbox.
DO $$
DECLARE
    command TEXT;
BEGIN
    FOREACH command IN ARRAY ARRAY(
        SELECT format('GRANT %s TO %s', what, CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END) FROM (
            SELECT 'USAGE ON SCHEMA leasehold_partitions' AS what, grantee
            FROM pg_namespace, aclexplode(coalesce(nspacl, acldefault('n', nspowner)))
            WHERE nspname = 'leasehold_objects' AND privilege_type = 'USAGE'
            UNION ALL
            SELECT format('%s ON %s', string_agg(DISTINCT privilege_type, ', '), target), grantee
            FROM unnest({tables} || '{entries,partitions,layout}') name, pg_class old,
                aclexplode(coalesce(relacl, acldefault('r', relowner))), LATERAL (
                    SELECT to_regclass(name) UNION SELECT to_regclass('leasehold_partitions.' || name)
                    UNION SELECT relid FROM pg_partition_tree(to_regclass('leasehold_partitions.' || name))
                ) targets (target)
            WHERE old.oid = coalesce(to_regclass('leasehold_unconverted.' || name), 'leasehold_unconverted.objects'::regclass)
                AND target IS NOT NULL AND (privilege_type = 'SELECT' OR name NOT IN ('partitions', 'layout'))
            GROUP BY target, grantee
        ) grants WHERE grantee <> (SELECT oid FROM pg_roles WHERE rolname = current_user)
    ) LOOP
        EXECUTE command;
    END LOOP;
END $$;

GRANT EXECUTE ON FUNCTION leasehold_partitions.run, leasehold_partitions.suffix, leasehold_partitions.hold_in_place,
    leasehold_partitions.refuse TO PUBLIC;
