-- As on PostgreSQL.
CREATE TABLE table_claims (
    name      TEXT PRIMARY KEY,
    namespace TEXT NOT NULL
) STRICT, WITHOUT ROWID;

INSERT INTO table_claims_versions VALUES (1);
