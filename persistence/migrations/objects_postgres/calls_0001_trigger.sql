-- It is added again if `objects` was made anew, as by the restore of a dump from before these tables.
DO $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('leasehold object schema', 0));
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'objects'::regclass AND tgname = 'end_life') THEN
        CREATE TRIGGER end_life AFTER DELETE ON objects FOR EACH ROW EXECUTE FUNCTION end_lives();
        CREATE TRIGGER end_lives AFTER TRUNCATE ON objects EXECUTE FUNCTION end_lives();
        WITH ended AS (
            DELETE FROM lives l WHERE NOT EXISTS (SELECT FROM objects WHERE (namespace, kind, key) = (l.namespace, l.kind, l.key))
            RETURNING life
        ) INSERT INTO ended_lives SELECT life FROM ended;
    END IF;
END $$;
