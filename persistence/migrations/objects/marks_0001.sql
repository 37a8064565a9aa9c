-- As on PostgreSQL. Times are Unix milliseconds.
CREATE TABLE begun_work (
    namespace TEXT NOT NULL,
    work      TEXT NOT NULL,
    kind      TEXT NOT NULL,
    shard     INTEGER NOT NULL,
    PRIMARY KEY (namespace, work, kind, shard)
) STRICT, WITHOUT ROWID;

CREATE TABLE crash_marks (
    namespace  TEXT NOT NULL,
    work       TEXT NOT NULL,
    kind       TEXT NOT NULL,
    shard      INTEGER NOT NULL,
    key        TEXT NOT NULL,
    marks      INTEGER NOT NULL DEFAULT 0 CHECK (marks >= 0),
    expires_at INTEGER NOT NULL,
    PRIMARY KEY (namespace, work, kind, shard, key)
) STRICT;

CREATE INDEX crash_marks_marked ON crash_marks (namespace, work, kind, shard, marks) WHERE marks > 0;
CREATE INDEX crash_marks_expiries ON crash_marks (expires_at);

INSERT INTO crash_marks_versions VALUES (1);
