-- Whoever may write objects may write these tables.
DO $$
DECLARE
    writer TEXT;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('leasehold object schema', 0));
    FOR writer IN
        SELECT CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = 'objects'::regclass AND privilege_type = 'INSERT'
            AND grantee <> (SELECT oid FROM pg_roles WHERE rolname = current_user)
    LOOP
        EXECUTE 'GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO ' || writer;
    END LOOP;
END $$;
