-- end_lives() runs with its owner's rights, so it must refuse to be a trigger of any table but `objects`.
-- This has no version, because 0.1.3 refuses a newer one. Roles that may add the triggers keep the right to name the function.
DO $$
DECLARE
    adder TEXT;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('leasehold object schema', 0));
    CREATE OR REPLACE FUNCTION end_lives() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = leasehold_objects, pg_temp AS $body$
    BEGIN
        IF (TG_TABLE_SCHEMA, TG_TABLE_NAME) <> ('leasehold_objects', 'objects') THEN
            RAISE insufficient_privilege USING MESSAGE = 'end_lives() is only for the table leasehold_objects.objects';
        ELSIF TG_OP = 'TRUNCATE' THEN
            WITH ended AS (DELETE FROM lives RETURNING life) INSERT INTO ended_lives SELECT life FROM ended;
        ELSE
            WITH ended AS (DELETE FROM lives WHERE (namespace, kind, key) = (OLD.namespace, OLD.kind, OLD.key) RETURNING life)
            INSERT INTO ended_lives SELECT life FROM ended;
        END IF;
        RETURN NULL;
    END $body$;
    REVOKE EXECUTE ON FUNCTION end_lives() FROM PUBLIC;
    FOR adder IN
        SELECT grantee::regrole::text FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = 'objects'::regclass AND privilege_type = 'TRIGGER' AND grantee <> 0
    LOOP
        EXECUTE 'GRANT EXECUTE ON FUNCTION end_lives() TO ' || adder;
    END LOOP;
END $$;
