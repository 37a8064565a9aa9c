CREATE TABLE namespaces (
    namespace   TEXT COLLATE "C" PRIMARY KEY,
    shard_count INTEGER NOT NULL
);

-- Who may write the objects of a shard. The owner raises the generation to rule out its own unanswered writes.
CREATE TABLE shards (
    namespace  TEXT COLLATE "C" NOT NULL,
    shard      INTEGER NOT NULL,
    epoch      BIGINT NOT NULL,
    writer     TEXT NOT NULL,
    generation BIGINT NOT NULL,
    PRIMARY KEY (namespace, shard)
);

-- JSON keeps the text as it was written. JSONB would reorder keys and rewrite numbers.
CREATE TABLE objects (
    namespace      TEXT COLLATE "C" NOT NULL,
    kind           TEXT COLLATE "C" NOT NULL,
    key            TEXT COLLATE "C" NOT NULL,
    shard          INTEGER NOT NULL,
    version        BIGINT NOT NULL CHECK (version > 0),
    state          JSON,
    bytes          BYTEA,
    alarm_at       TIMESTAMPTZ CHECK (alarm_at BETWEEN '1970-01-01Z' AND '10000-01-01Z'),
    alarm_failures INTEGER NOT NULL DEFAULT 0,
    alarm_retry_at TIMESTAMPTZ,
    PRIMARY KEY (namespace, kind, key),
    CHECK ((state IS NULL) <> (bytes IS NULL))
) WITH (fillfactor = 80);

CREATE INDEX alarms ON objects (namespace, kind, shard, greatest(alarm_at, alarm_retry_at)) WHERE alarm_at IS NOT NULL;

CREATE TABLE results (
    namespace       TEXT COLLATE "C" NOT NULL,
    kind            TEXT COLLATE "C" NOT NULL,
    key             TEXT COLLATE "C" NOT NULL,
    idempotency_key TEXT COLLATE "C" NOT NULL,
    result          JSON NOT NULL,
    expires_at      TIMESTAMPTZ NOT NULL,
    PRIMARY KEY (namespace, kind, key, idempotency_key)
);

CREATE INDEX expiries ON results (expires_at);
