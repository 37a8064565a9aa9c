-- A life lasts from an object's first entry or timer until its row is deleted. `logs` has the last number of each log.
CREATE TABLE IF NOT EXISTS lives (
    namespace TEXT COLLATE "C" NOT NULL,
    kind      TEXT COLLATE "C" NOT NULL,
    key       TEXT COLLATE "C" NOT NULL,
    life      BIGINT NOT NULL UNIQUE,
    logs      JSONB NOT NULL DEFAULT '{}',
    PRIMARY KEY (namespace, kind, key)
) WITH (fillfactor = 80);

-- Lives whose entries and timers are yet to be removed.
CREATE TABLE IF NOT EXISTS ended_lives (life BIGINT PRIMARY KEY);

-- It runs as a trigger, so that it holds for older releases and for administrators too.
CREATE OR REPLACE FUNCTION end_lives() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = leasehold_objects, pg_temp AS $$
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        WITH ended AS (DELETE FROM lives RETURNING life) INSERT INTO ended_lives SELECT life FROM ended;
    ELSE
        WITH ended AS (DELETE FROM lives WHERE (namespace, kind, key) = (OLD.namespace, OLD.kind, OLD.key) RETURNING life)
        INSERT INTO ended_lives SELECT life FROM ended;
    END IF;
    RETURN NULL;
END $$;

-- `place` is `l` and a log's number in 19 digits, or `m` and a map's key. `receipt` is that of the commit that added it.
CREATE TABLE IF NOT EXISTS stored_entries (
    life    BIGINT NOT NULL,
    receipt BIGINT NOT NULL,
    bytes   INTEGER NOT NULL CHECK (bytes > 0),
    name    TEXT COLLATE "C" NOT NULL,
    place   TEXT COLLATE "C" NOT NULL,
    value   JSON NOT NULL,
    PRIMARY KEY (life, name, place)
);

-- An entry of a log has a `number`, and one of a map an `entry_key`.
CREATE OR REPLACE VIEW entries AS
SELECT namespace, kind, key, name,
       CASE WHEN place < 'm' THEN substr(place, 2)::bigint END AS number,
       CASE WHEN place >= 'm' THEN substr(place, 2) END AS entry_key,
       value
FROM lives JOIN stored_entries USING (life);

-- `shard`, `kind` and `key` are the sender's. A message has a `number` within its pair, and a timer the sender's `life`.
CREATE TABLE IF NOT EXISTS messages (
    id        BIGINT PRIMARY KEY,
    namespace TEXT COLLATE "C" NOT NULL,
    shard     INTEGER NOT NULL,
    kind      TEXT COLLATE "C" NOT NULL,
    key       TEXT COLLATE "C" NOT NULL,
    to_kind   TEXT COLLATE "C" NOT NULL,
    to_key    TEXT COLLATE "C" NOT NULL,
    method    TEXT COLLATE "C" NOT NULL,
    args      JSON NOT NULL,
    due_at    TIMESTAMPTZ NOT NULL CHECK (due_at BETWEEN '1970-01-01Z' AND '10000-01-01Z'),
    number    BIGINT,
    life      BIGINT,
    name      TEXT COLLATE "C",
    trace     TEXT,
    failures  INTEGER NOT NULL DEFAULT 0,
    retry_at  TIMESTAMPTZ CHECK (retry_at BETWEEN '1970-01-01Z' AND '10000-01-01Z'),
    error     TEXT,
    marks     INTEGER NOT NULL DEFAULT 0,
    CHECK ((number IS NULL) <> (life IS NULL))
) WITH (autovacuum_vacuum_scale_factor = 0.01);

CREATE INDEX IF NOT EXISTS messages_pairs ON messages (namespace, shard, kind, key, to_kind, to_key, number) WHERE number IS NOT NULL;
CREATE INDEX IF NOT EXISTS messages_timed ON messages (namespace, shard, coalesce(retry_at, due_at))
    WHERE life IS NOT NULL OR retry_at IS NOT NULL;
CREATE INDEX IF NOT EXISTS messages_timers ON messages (life, name) WHERE life IS NOT NULL;
CREATE INDEX IF NOT EXISTS messages_failing ON messages (namespace, shard, due_at) WHERE failures > 0;

-- How calls have ended, and the receipts of commits.
CREATE TABLE IF NOT EXISTS outcomes (
    namespace  TEXT COLLATE "C" NOT NULL,
    kind       TEXT COLLATE "C" NOT NULL,
    key        TEXT COLLATE "C" NOT NULL,
    id         TEXT COLLATE "C" NOT NULL,
    outcome    JSON NOT NULL,
    expires_at TIMESTAMPTZ NOT NULL,
    PRIMARY KEY (namespace, kind, key, id)
);

CREATE INDEX IF NOT EXISTS outcomes_expiries ON outcomes (expires_at);

-- Whoever knows the secret may call every method.
CREATE TABLE IF NOT EXISTS secrets (
    namespace TEXT COLLATE "C" PRIMARY KEY,
    secret    TEXT NOT NULL
);
