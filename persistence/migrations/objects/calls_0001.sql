-- As on PostgreSQL. Times are Unix milliseconds.
CREATE TABLE lives (
    namespace TEXT NOT NULL,
    kind      TEXT NOT NULL,
    key       TEXT NOT NULL,
    life      INTEGER NOT NULL UNIQUE,
    logs      TEXT NOT NULL DEFAULT '{}',
    PRIMARY KEY (namespace, kind, key)
) STRICT;

CREATE TABLE ended_lives (life INTEGER PRIMARY KEY) STRICT;

CREATE TRIGGER end_life AFTER DELETE ON objects BEGIN
    INSERT INTO ended_lives SELECT life FROM lives WHERE (namespace, kind, key) = (OLD.namespace, OLD.kind, OLD.key);
    DELETE FROM lives WHERE (namespace, kind, key) = (OLD.namespace, OLD.kind, OLD.key);
END;

CREATE TABLE stored_entries (
    life    INTEGER NOT NULL,
    receipt INTEGER NOT NULL,
    bytes   INTEGER NOT NULL CHECK (bytes > 0),
    name    TEXT NOT NULL,
    place   TEXT NOT NULL,
    value   TEXT NOT NULL,
    PRIMARY KEY (life, name, place)
) STRICT;

CREATE VIEW entries AS
SELECT namespace, kind, key, name,
       CASE WHEN place < 'm' THEN CAST(substr(place, 2) AS INTEGER) END AS number,
       CASE WHEN place >= 'm' THEN substr(place, 2) END AS entry_key,
       value
FROM lives JOIN stored_entries USING (life);

CREATE TABLE messages (
    id        INTEGER PRIMARY KEY,
    namespace TEXT NOT NULL,
    shard     INTEGER NOT NULL,
    kind      TEXT NOT NULL,
    key       TEXT NOT NULL,
    to_kind   TEXT NOT NULL,
    to_key    TEXT NOT NULL,
    method    TEXT NOT NULL,
    args      TEXT NOT NULL,
    due_at    INTEGER NOT NULL CHECK (due_at BETWEEN 0 AND 253402300800000),
    number    INTEGER,
    life      INTEGER,
    name      TEXT,
    trace     TEXT,
    failures  INTEGER NOT NULL DEFAULT 0,
    retry_at  INTEGER,
    error     TEXT,
    marks     INTEGER NOT NULL DEFAULT 0,
    CHECK ((number IS NULL) <> (life IS NULL))
) STRICT;

CREATE INDEX messages_pairs ON messages (namespace, shard, kind, key, to_kind, to_key, number) WHERE number IS NOT NULL;
CREATE INDEX messages_timed ON messages (namespace, shard, coalesce(retry_at, due_at)) WHERE life IS NOT NULL OR retry_at IS NOT NULL;
CREATE INDEX messages_timers ON messages (life, name) WHERE life IS NOT NULL;
CREATE INDEX messages_failing ON messages (namespace, shard, due_at) WHERE failures > 0;

CREATE TABLE outcomes (
    namespace  TEXT NOT NULL,
    kind       TEXT NOT NULL,
    key        TEXT NOT NULL,
    id         TEXT NOT NULL,
    outcome    TEXT NOT NULL,
    expires_at INTEGER NOT NULL,
    PRIMARY KEY (namespace, kind, key, id)
) STRICT;

CREATE INDEX outcomes_expiries ON outcomes (expires_at);

CREATE TABLE secrets (
    namespace TEXT PRIMARY KEY,
    secret    TEXT NOT NULL
) STRICT;

INSERT INTO calls_versions VALUES (1);
