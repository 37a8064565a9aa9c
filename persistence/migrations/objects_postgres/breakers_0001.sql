-- What all executors know of the crashes of one method. An empty `method` stands for the kind's alarms.
CREATE TABLE IF NOT EXISTS breakers (
    namespace TEXT COLLATE "C" NOT NULL,
    kind      TEXT COLLATE "C" NOT NULL,
    method    TEXT COLLATE "C" NOT NULL,
    state     TEXT NOT NULL,
    PRIMARY KEY (namespace, kind, method)
);
