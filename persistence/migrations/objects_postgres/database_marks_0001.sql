-- A random id for each namespace. The cluster's managers remember it, and so tell this database from an empty or another one.
CREATE TABLE IF NOT EXISTS database_marks (
    namespace TEXT COLLATE "C" PRIMARY KEY,
    mark      TEXT NOT NULL
);
