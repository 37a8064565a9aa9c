-- What users have added to the tables, and a conversion would lose. Plain columns, checks, indexes and grants are carried over.
WITH ours AS (
    SELECT oid, relrowsecurity FROM pg_class
    WHERE relnamespace = to_regnamespace('leasehold_objects') AND relname = ANY ('{{tables},entries}')
)
SELECT replace(pg_describe_object(classid, objid, 0), 'rule _RETURN on ', '')
FROM pg_depend JOIN ours ON (refclassid, refobjid) = ('pg_class'::regclass, ours.oid)
WHERE CASE classid::regclass::text
    WHEN 'pg_rewrite' THEN (SELECT ev_class IS DISTINCT FROM to_regclass('entries') FROM pg_rewrite WHERE oid = objid)
    WHEN 'pg_trigger' THEN (SELECT tgname NOT IN ('end_life', 'end_lives') FROM pg_trigger WHERE oid = objid)
    WHEN 'pg_constraint' THEN (SELECT contype IN ('f', 'u', 'x') AND conname <> 'lives_life_key' FROM pg_constraint WHERE oid = objid)
    WHEN 'pg_class' THEN deptype <> 'i' AND NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = objid AND NOT indisunique)
    ELSE classid::regclass::text NOT IN ('pg_type', 'pg_attrdef')
END
UNION SELECT 'row security of ' || oid::regclass FROM ours WHERE relrowsecurity
UNION SELECT format('%s column %I of %s', CASE WHEN attacl IS NULL THEN 'generated' ELSE 'grants on' END, attname, attrelid::regclass)
FROM pg_attribute JOIN ours ON attrelid = ours.oid WHERE NOT attisdropped AND (attgenerated <> '' OR attidentity <> '' OR attacl IS NOT NULL)
ORDER BY 1
