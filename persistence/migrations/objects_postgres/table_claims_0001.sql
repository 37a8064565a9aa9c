-- The namespace whose objects write each of the user's tables. Two namespaces would replace each other's rows.
CREATE TABLE IF NOT EXISTS table_claims (
    name      TEXT COLLATE "C" PRIMARY KEY,
    namespace TEXT NOT NULL
);
