-- As on PostgreSQL.
CREATE TABLE breakers (
    namespace TEXT NOT NULL,
    kind      TEXT NOT NULL,
    method    TEXT NOT NULL,
    state     TEXT NOT NULL,
    PRIMARY KEY (namespace, kind, method)
) STRICT, WITHOUT ROWID;

INSERT INTO breakers_versions VALUES (1);
