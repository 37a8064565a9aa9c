-- The tables of the scenarios that have the field `tables`. The table `later` is missing on purpose.

CREATE TABLE teams (name TEXT PRIMARY KEY);
INSERT INTO teams VALUES ('red'), ('blue');

CREATE TABLE members (
    person TEXT PRIMARY KEY,
    email TEXT NOT NULL,
    team TEXT REFERENCES teams (name),
    age BIGINT CONSTRAINT adult CHECK (age >= 18),
    remark TEXT DEFAULT 'new'
);
CREATE UNIQUE INDEX one_email ON members (email);

CREATE TABLE tags (
    box TEXT NOT NULL,
    tag TEXT NOT NULL,
    weight BIGINT,
    PRIMARY KEY (box, tag)
);

CREATE TABLE ledger (
    id INTEGER PRIMARY KEY,
    amount BIGINT NOT NULL CONSTRAINT not_zero CHECK (amount <> 0),
    team TEXT REFERENCES teams (name) DEFERRABLE INITIALLY DEFERRED,
    receipt TEXT
);
CREATE UNIQUE INDEX one_receipt ON ledger (receipt);

CREATE TABLE samples (
    id INTEGER PRIMARY KEY,
    text TEXT,
    short VARCHAR(5),
    "it's ""odd""" TEXT,
    flag BOOLEAN,
    small SMALLINT,
    big BIGINT,
    ratio DOUBLE PRECISION,
    price NUMERIC(10,2),
    at TIMESTAMPTZ,
    day DATE,
    uuid UUID,
    data BYTEA,
    words TEXT[],
    list JSON,
    doc JSON
);

-- The user's own: a foreign key to a derived row, and a record of every write to a derived table.
CREATE TABLE badges (person TEXT REFERENCES members (person));

CREATE TABLE audit (id INTEGER PRIMARY KEY, what TEXT NOT NULL);
CREATE TRIGGER member_added AFTER INSERT ON members
    BEGIN INSERT INTO audit (what) VALUES ('add ' || new.email); END;
CREATE TRIGGER member_changed AFTER UPDATE ON members
    BEGIN INSERT INTO audit (what) VALUES ('change ' || new.email); END;
CREATE TRIGGER member_removed AFTER DELETE ON members
    BEGIN INSERT INTO audit (what) VALUES ('remove ' || old.email); END;
CREATE TRIGGER tag_added AFTER INSERT ON tags
    BEGIN INSERT INTO audit (what) VALUES ('add ' || new.tag); END;
CREATE TRIGGER tag_changed AFTER UPDATE ON tags
    BEGIN INSERT INTO audit (what) VALUES ('change ' || new.tag); END;
CREATE TRIGGER tag_removed AFTER DELETE ON tags
    BEGIN INSERT INTO audit (what) VALUES ('remove ' || old.tag); END;
