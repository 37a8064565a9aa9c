-- `total` is the size of the values up to and including an entry. It rises with each entry, so it gives the order in
-- either direction. The reader sorts by it, because ORDER BY in each aggregate would sort the page four times.
SELECT coalesce((
           SELECT (s.epoch, s.writer, s.generation >> 40) = (g.epoch, g.writer, g.generation >> 40) AND s.generation >= g.generation
           FROM shards s WHERE s.namespace = $1 AND s.shard = g.shard
       ), false),
       coalesce(l.life, 0), coalesce((l.logs ->> g.name)::bigint, 0),
       coalesce(p.places, '{}'), coalesce(p.receipts, '{}'), coalesce(p.totals, '{}'), coalesce(p.texts, '{}')
FROM unnest($2::int[], $3::bigint[], $4::text[], $5::bigint[], $6::text[], $7::text[], $8::text[], $9::text[], $10::text[],
            $11::bool[], $12::bigint[], $13::bigint[])
     WITH ORDINALITY AS g (shard, epoch, writer, generation, kind, key, name, low, high, reverse, most, max_bytes, n)
LEFT JOIN LATERAL (SELECT life, logs FROM lives WHERE namespace = $1 AND kind = g.kind AND key = g.key LIMIT 1) l ON true,
LATERAL (
    SELECT array_agg(place) AS places, array_agg(receipt) AS receipts, array_agg(total) AS totals,
           array_agg(CASE WHEN total <= g.max_bytes THEN value::text END) AS texts
    FROM (
        (SELECT place, receipt, value, sum(bytes) OVER (ORDER BY place ROWS UNBOUNDED PRECEDING) AS total FROM stored_entries
         WHERE NOT g.reverse AND life = l.life AND name = g.name AND place >= g.low AND place < g.high ORDER BY place LIMIT g.most)
        UNION ALL
        (SELECT place, receipt, value, sum(bytes) OVER (ORDER BY place DESC ROWS UNBOUNDED PRECEDING) FROM stored_entries
         WHERE g.reverse AND life = l.life AND name = g.name AND place >= g.low AND place < g.high ORDER BY place DESC LIMIT g.most)
    ) e
) p
ORDER BY n
