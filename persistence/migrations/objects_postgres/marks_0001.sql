-- An owner adds a row before it first runs such work, and removes it when it hands the shard over in order.
CREATE TABLE IF NOT EXISTS begun_work (
    namespace TEXT COLLATE "C" NOT NULL,
    work      TEXT COLLATE "C" NOT NULL,
    kind      TEXT COLLATE "C" NOT NULL,
    shard     INTEGER NOT NULL,
    PRIMARY KEY (namespace, work, kind, shard)
);

-- The objects whose work was pending at a crash. `marks` counts the runs since then that began and did not end.
CREATE TABLE IF NOT EXISTS crash_marks (
    namespace  TEXT COLLATE "C" NOT NULL,
    work       TEXT COLLATE "C" NOT NULL,
    kind       TEXT COLLATE "C" NOT NULL,
    shard      INTEGER NOT NULL,
    key        TEXT COLLATE "C" NOT NULL,
    marks      INTEGER NOT NULL DEFAULT 0 CHECK (marks >= 0),
    expires_at TIMESTAMPTZ NOT NULL,
    PRIMARY KEY (namespace, work, kind, shard, key)
);

CREATE INDEX IF NOT EXISTS crash_marks_marked ON crash_marks (namespace, work, kind, shard, marks) WHERE marks > 0;
CREATE INDEX IF NOT EXISTS crash_marks_expiries ON crash_marks (expires_at);
