-- The tables of people.py, as PostgreSQL and SQLite both take them.

CREATE TABLE teams (name text PRIMARY KEY);
INSERT INTO teams VALUES ('red'), ('blue');

CREATE TABLE members (
    person text PRIMARY KEY,
    email  text NOT NULL,
    team   text CONSTRAINT known_team REFERENCES teams,
    age    bigint CONSTRAINT adult CHECK (age >= 18),
    domain text
);
CREATE UNIQUE INDEX one_email ON members (email);

CREATE TABLE tags (
    person text,
    tag    text,
    slot   bigint,
    PRIMARY KEY (person, tag)
);

-- A receipt is not unique, so that a row which is inserted twice shows.
CREATE TABLE ledger (
    receipt text NOT NULL,
    life    text NOT NULL,
    amount  bigint NOT NULL CONSTRAINT not_zero CHECK (amount <> 0),
    team    text CONSTRAINT paying_team REFERENCES teams DEFERRABLE INITIALLY DEFERRED,
    voucher text
);
CREATE UNIQUE INDEX one_voucher ON ledger (voucher);
