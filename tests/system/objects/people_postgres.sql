-- What only PostgreSQL adds to people.sql.

ALTER TABLE tags ADD CONSTRAINT one_slot UNIQUE (slot) DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ledger ADD COLUMN transaction bigint DEFAULT txid_current();

CREATE TYPE mood AS ENUM ('glad', 'sad');
CREATE TABLE samples (
    text  text,
    short varchar(5),
    "it's ""odd""; $1 --" text,
    flag  boolean,
    small smallint,
    big   bigint,
    ratio double precision,
    price numeric(10, 2),
    exact numeric,
    at    timestamptz,
    day   date,
    clock time(3),
    uuid  uuid,
    data  bytea,
    mood  mood,
    words text[],
    grid  integer[],
    doc   jsonb
);
CREATE TABLE last_samples (person text PRIMARY KEY, LIKE samples);
