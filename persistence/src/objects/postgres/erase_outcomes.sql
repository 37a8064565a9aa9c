-- Follows erase.sql. `;` is the character after `:`.
, erased_outcomes AS (
    DELETE FROM outcomes WHERE EXISTS (TABLE fence) AND ctid = ANY (ARRAY(
        SELECT ctid FROM outcomes WHERE namespace = $1 AND kind = $6 AND key = $7 AND id >= 'key:' AND id < 'key;' LIMIT $8
    )) RETURNING 1
), blanked AS (
    UPDATE outcomes SET outcome = $10::text::json WHERE EXISTS (TABLE fence) AND ctid = ANY (ARRAY(
        SELECT ctid FROM outcomes WHERE namespace = $1 AND kind = $6 AND key = $7 AND id >= 'call:' AND id < 'call;'
            AND id > $9 AND outcome::text <> $10 ORDER BY id LIMIT $8
    )) RETURNING id
)
SELECT EXISTS (TABLE fence),
       greatest((SELECT count(*) FROM erased_results), (SELECT count(*) FROM erased_outcomes), (SELECT count(*) FROM blanked)),
       (SELECT max(id) FROM blanked)
