-- Describes the table $2 in the schema $1, as JSON. It returns no row if there is none. It needs no privilege on the
-- table, and takes no lock.
SELECT json_build_object(
    'role', current_user,
    'columns', (
        SELECT coalesce(json_agg(json_build_object(
            'name', attname,
            'type_name', format_type(atttypid, atttypmod),
            'base_type', format_type(base.oid, base.modifier),
            -- Whether no constraint, index or generated column looks at its values, apart from NOT NULL.
            'is_free', base.oid = atttypid AND NOT EXISTS (
                SELECT FROM pg_depend d WHERE (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass, c.oid, attnum)
                    AND classid <> 'pg_rewrite'::regclass
                    AND NOT (classid = 'pg_attrdef'::regclass AND (SELECT adnum FROM pg_attrdef WHERE oid = objid) = attnum)
                    AND NOT (classid = 'pg_constraint'::regclass AND (SELECT contype FROM pg_constraint WHERE oid = objid) = 'n')
            ),
            'labels', ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid IN (base.oid, base.typelem))
        )), '[]')
        FROM pg_attribute, LATERAL (
            -- Follows a domain down to its base type.
            WITH RECURSIVE types AS (
                SELECT oid, typelem, typbasetype, typtypmod, atttypmod AS modifier FROM pg_type WHERE oid = atttypid
                UNION ALL
                SELECT t.oid, t.typelem, t.typbasetype, t.typtypmod, d.typtypmod FROM pg_type t JOIN types d ON t.oid = d.typbasetype
            ) SELECT * FROM types WHERE typbasetype = 0
        ) base
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
    ),
    'indexes', (
        SELECT coalesce(json_agg(json_build_object(
            'name', (SELECT relname FROM pg_class WHERE oid = indexrelid),
            'is_unique', indisunique,
            'columns', ARRAY(
                SELECT (SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = indkey[n])
                FROM generate_series(0, indnkeyatts - 1) n
            )
        ) ORDER BY indisprimary DESC, indexrelid), '[]')
        FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indpred IS NULL AND indexprs IS NULL
    ),
    -- The partitions of a table may have triggers of their own.
    'has_triggers', relkind = 'p' OR relhasrules OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal),
    'parents', ARRAY(
        SELECT (SELECT nspname FROM pg_namespace WHERE oid = p.relnamespace) || '.' || p.relname
        FROM pg_constraint k JOIN pg_class p ON p.oid = k.confrelid WHERE k.conrelid = c.oid
    ),
    'may_use_schema', has_schema_privilege(relnamespace, 'USAGE'),
    -- The sequences of its defaults that this role may not use. Only a row that is inserted would show that.
    'denied_sequences', ARRAY(
        SELECT DISTINCT s.oid::regclass::text FROM pg_attrdef a
        JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = ('pg_attrdef'::regclass, a.oid, 'pg_class'::regclass)
        JOIN pg_class s ON s.oid = d.refobjid
        WHERE a.adrelid = c.oid AND CASE WHEN s.relkind = 'S' THEN NOT has_sequence_privilege(s.oid, 'USAGE, UPDATE') END
            AND (SELECT attname FROM pg_attribute WHERE (attrelid, attnum) = (c.oid, a.adnum)) <> ALL ($3::text[])
    )
)::text
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname = $1::name AND relname = $2::name AND relkind IN ('r', 'p')
