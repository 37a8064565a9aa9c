-- The shop's own tables, for both PostgreSQL and SQLite. A real shop makes them with its migration tool.

CREATE TABLE IF NOT EXISTS customers (
    id TEXT PRIMARY KEY,
    email TEXT NOT NULL
);
CREATE UNIQUE INDEX IF NOT EXISTS one_email ON customers (email);

CREATE TABLE IF NOT EXISTS orders (
    id TEXT PRIMARY KEY,
    customer TEXT NOT NULL,
    pieces BIGINT NOT NULL,
    shipped BOOLEAN NOT NULL
);

CREATE TABLE IF NOT EXISTS stock_ledger (
    item TEXT NOT NULL,
    change BIGINT NOT NULL,
    customer TEXT,
    booked_at TIMESTAMPTZ NOT NULL
);
