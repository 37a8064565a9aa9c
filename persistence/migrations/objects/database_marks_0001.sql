-- As on PostgreSQL.
CREATE TABLE database_marks (
    namespace TEXT PRIMARY KEY,
    mark      TEXT NOT NULL
) STRICT, WITHOUT ROWID;

INSERT INTO database_marks_versions VALUES (1);
