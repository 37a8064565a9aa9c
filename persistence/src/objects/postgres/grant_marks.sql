-- Whoever may write objects may write these tables.
DO $$
DECLARE
    writer TEXT;
BEGIN
    FOR writer IN
        SELECT CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = 'objects'::regclass AND privilege_type = 'INSERT'
    LOOP
        EXECUTE 'GRANT SELECT, INSERT, UPDATE, DELETE ON begun_work, crash_marks, crash_marks_versions TO ' || writer;
    END LOOP;
END $$;
