-- As on PostgreSQL. Times are Unix milliseconds.
CREATE TABLE namespaces (
    namespace   TEXT PRIMARY KEY,
    shard_count INTEGER NOT NULL
) STRICT;

CREATE TABLE shards (
    namespace  TEXT NOT NULL,
    shard      INTEGER NOT NULL,
    epoch      INTEGER NOT NULL,
    writer     TEXT NOT NULL,
    generation INTEGER NOT NULL,
    PRIMARY KEY (namespace, shard)
) STRICT, WITHOUT ROWID;

CREATE TABLE objects (
    namespace      TEXT NOT NULL,
    kind           TEXT NOT NULL,
    key            TEXT NOT NULL,
    shard          INTEGER NOT NULL,
    version        INTEGER NOT NULL CHECK (version > 0),
    state          TEXT,
    bytes          BLOB,
    alarm_at       INTEGER CHECK (alarm_at BETWEEN 0 AND 253402300800000),
    alarm_failures INTEGER NOT NULL DEFAULT 0,
    alarm_retry_at INTEGER,
    PRIMARY KEY (namespace, kind, key),
    CHECK ((state IS NULL) <> (bytes IS NULL))
) STRICT;

CREATE INDEX alarms ON objects (namespace, kind, shard, max(alarm_at, coalesce(alarm_retry_at, 0))) WHERE alarm_at IS NOT NULL;

CREATE TABLE results (
    namespace       TEXT NOT NULL,
    kind            TEXT NOT NULL,
    key             TEXT NOT NULL,
    idempotency_key TEXT NOT NULL,
    result          TEXT NOT NULL,
    expires_at      INTEGER NOT NULL,
    PRIMARY KEY (namespace, kind, key, idempotency_key)
) STRICT;

CREATE INDEX expiries ON results (expires_at);
