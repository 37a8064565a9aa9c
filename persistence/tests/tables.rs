//! Rows for the user's own tables, on PostgreSQL and on SQLite.

use Written::{Applied, Conflict, OtherFence};
use leasehold_harness::Postgres;
use leasehold_persistence::conformance::objects::{NAMESPACE, acquire, commit, fence, save, write};
use leasehold_persistence::objects::tables::{
    ConstraintSort, OrphanScan, RowError, Rows, Table, TableChanges, TableFault, Trouble, Violation, read_rows,
};
use leasehold_persistence::objects::{Acquired, Commit, ObjectStore, Write, Written, open, open_with_timeout};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions, Row, raw_sql};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const DDL: &str = "
    CREATE TABLE members (person TEXT PRIMARY KEY, email TEXT NOT NULL, note TEXT DEFAULT 'default',
        CONSTRAINT one_email UNIQUE (email), CONSTRAINT has_at CHECK (email LIKE '%@%'));
    CREATE TABLE tags (id TEXT PRIMARY KEY, person TEXT NOT NULL, label TEXT UNIQUE,
        CONSTRAINT of_member FOREIGN KEY (person) REFERENCES members DEFERRABLE INITIALLY DEFERRED);
    CREATE INDEX tags_of_person ON tags (person);
    CREATE TABLE facts (amount BIGINT CHECK (amount > 0));
    CREATE TABLE edits (email TEXT);";

enum Database {
    Postgres(Postgres),
    Sqlite(TempDir),
}

impl Database {
    /// The first value of each row, which must be text.
    async fn sql(&self, sql: &str) -> Vec<String> {
        match self {
            Self::Postgres(server) => server.sql(sql).lines().map(str::to_owned).collect(),
            Self::Sqlite(folder) => {
                let options = SqliteConnectOptions::new().filename(folder.path().join("a.db")).create_if_missing(true);
                let mut db = options.connect().await.unwrap();
                let rows = raw_sql(AssertSqlSafe(sql)).fetch_all(&mut db).await.unwrap();
                rows.iter().map(|row| row.get(0)).collect()
            }
        }
    }

    /// Makes the user's tables, and only then opens the store.
    async fn open(&self) -> Arc<dyn ObjectStore> {
        self.sql(DDL).await;
        let (url, audit) = match self {
            Self::Postgres(server) => (
                server.url(),
                "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS \
                     'BEGIN INSERT INTO edits VALUES (NEW.email); RETURN NULL; END'; \
                 CREATE TRIGGER audit AFTER UPDATE ON members FOR EACH ROW EXECUTE FUNCTION audit()",
            ),
            Self::Sqlite(folder) => (
                format!("sqlite:{}/a.db", folder.path().display()),
                "CREATE TRIGGER audit AFTER UPDATE ON members BEGIN INSERT INTO edits VALUES (NEW.email); END",
            ),
        };
        self.sql(audit).await;

        let store = open(&url).await.unwrap();
        acquire(&*store, fence(0, 5)).await;
        store
    }
}

fn table(name: &str, columns: &[&str], key: Option<&str>) -> Arc<Table> {
    let columns = columns.iter().map(ToString::to_string).collect();
    Arc::new(Table { name: name.into(), columns, key: key.map(str::to_owned), version: 1 })
}

fn rows(table: Arc<Table>, text: &str) -> Rows {
    let written = read_rows(text, table.columns.len()).unwrap();
    Rows::new(table, written)
}

fn member(email: &str) -> Rows {
    rows(table("members", &["email"], Some("person")), &format!(r#"[["{email}"]]"#))
}

fn no_member() -> Rows {
    Rows { written: Vec::new(), ..member("") }
}

fn tags(text: &str) -> Rows {
    rows(table("tags", &["id", "label"], Some("person")), text)
}

fn fact(amount: i64) -> Rows {
    rows(table("facts", &["amount"], None), &format!("[[{amount}]]"))
}

fn in_steps(key: &str, version: u64, steps: Vec<Vec<Rows>>) -> Write {
    let (fence, commit) = commit(key, version, save("1"));
    (fence, Commit { tables: Some(Arc::new(TableChanges { steps, bytes: 0, is_shared: false })), ..commit })
}

fn with<const N: usize>(key: &str, version: u64, step: [Rows; N]) -> Write {
    in_steps(key, version, vec![step.into()])
}

async fn refusal(store: &dyn ObjectStore, one: Write) -> RowError {
    let answer = write(store, [one]).await.remove(0);
    let Written::Rows(error) = answer else { panic!("{answer:?}") };
    (*error).clone()
}

async fn fault(store: &dyn ObjectStore, one: Write) -> TableFault {
    let error = refusal(store, one).await;
    let RowError::Table(fault) = error else { panic!("{error:?}") };
    fault
}

fn violation(table: &str, constraint: &str, sort: ConstraintSort) -> RowError {
    Violation { table: table.to_owned(), constraint: constraint.to_owned(), sort }.into()
}

async fn x1_only_the_commits_that_are_applied_store_their_rows(db: &Database, store: &dyn ObjectStore) {
    let former_owner = (fence(0, 4), with("b", 0, [member("b@x"), fact(2)]).1);
    let batch = [with("a", 0, [member("a@x"), fact(1)]), former_owner, with("c", 7, [member("c@x"), fact(3)])];
    assert_eq!(write(store, batch).await, [Applied, OtherFence, Conflict]);
    assert_eq!(db.sql("SELECT person || ' ' || note || ' ' || amount FROM members, facts").await, ["a default 1"]);
}

async fn x2_a_row_that_stays_is_updated_in_place_and_only_if_it_differs(db: &Database, store: &dyn ObjectStore) {
    write(store, [with("a", 0, [tags(r#"[["1","x"],["2","y"]]"#), member("a@x")])]).await;
    db.sql("UPDATE members SET note = 'own'; DELETE FROM edits").await;

    // The second tag takes the label of the first, which goes, and a new one takes the label of the second.
    assert_eq!(write(store, [with("a", 1, [tags(r#"[["3","y"],["2","x"]]"#), member("a@x")])]).await, [Applied]);
    assert_eq!(write(store, [with("a", 2, [member("A@x")])]).await, [Applied]);
    assert_eq!(db.sql("SELECT id || label FROM tags ORDER BY id").await, ["2x", "3y"]);
    assert_eq!(db.sql("SELECT edits.email || ' ' || note FROM edits, members").await, ["A@x own"]);

    assert_eq!(write(store, [with("a", 3, [no_member(), tags("[]")])]).await, [Applied]);
    assert!(db.sql("SELECT person FROM members UNION SELECT person FROM tags").await.is_empty());
}

async fn x3_a_violation_names_its_constraint_and_stores_nothing(db: &Database, store: &dyn ObjectStore) {
    use ConstraintSort::{Check, ForeignKey, NotNull, Unique};
    write(store, [with("a", 0, [member("a@x"), tags(r#"[["1","x"]]"#)])]).await;

    let no_email = rows(member("").table, "[[null]]");
    for (step, expected) in [
        (vec![fact(1), member("a@x")], violation("public.members", "one_email", Unique)),
        (vec![fact(1), member("b")], violation("public.members", "has_at", Check)),
        (vec![fact(1), no_email], violation("public.members", "email", NotNull)),
        (vec![fact(1), tags(r#"[["2","y"]]"#)], violation("public.tags", "of_member", ForeignKey)),
        // It must not replace the row of `a`.
        (vec![member("b@x"), tags(r#"[["1","y"]]"#)], violation("public.tags", "tags_pkey", Unique)),
    ] {
        assert_eq!(refusal(store, in_steps("b", 0, vec![step])).await, expected);
    }
    let twice = with("a", 1, [tags(r#"[["1","y"],["1","z"]]"#)]);
    assert_eq!(refusal(store, twice).await, violation("public.tags", "tags_pkey", Unique));

    assert_eq!(db.sql("SELECT person || label FROM tags UNION ALL SELECT 'fact' FROM facts").await, ["ax"]);
    assert_eq!(write(store, [commit("b", 0, save("1"))]).await, [Applied]);
}

async fn x3_a_commit_that_is_outdated_is_not_told_of_a_constraint(_: &Database, store: &dyn ObjectStore) {
    write(store, [with("a", 0, [member("a@x")])]).await;
    assert_eq!(write(store, [with("b", 1, [member("a@x")])]).await, [Conflict]);
    assert_eq!(write(store, [(fence(0, 4), with("b", 0, [member("a@x")]).1)]).await, [OtherFence]);
}

async fn x3_each_step_is_checked_and_seen_by_triggers(db: &Database, store: &dyn ObjectStore) {
    write(store, [with("a", 0, [member("a@x")]), with("b", 0, [member("b@x")])]).await;
    let through = |email| in_steps("b", 1, vec![vec![member(email), fact(1)], vec![member("b@x"), fact(2)]]);

    assert!(matches!(refusal(store, through("a@x")).await, RowError::Violation(_)));
    assert_eq!(write(store, [through("c@x")]).await, [Applied]);
    assert_eq!(db.sql("SELECT email FROM edits").await, ["c@x", "b@x"]);
    assert_eq!(db.sql("SELECT '' || amount FROM facts").await, ["1", "2"]);
}

async fn x3_a_users_index_on_the_table_of_objects_is_named(db: &Database, store: &dyn ObjectStore) {
    db.sql(match db {
        Database::Postgres(_) => "CREATE UNIQUE INDEX one_state ON leasehold_objects.objects (lower(state::text))",
        Database::Sqlite(_) => "CREATE UNIQUE INDEX one_state ON objects (lower(state))",
    })
    .await;
    write(store, [commit("a", 0, save("1"))]).await;

    let expected = violation("leasehold_objects.objects", "one_state", ConstraintSort::Unique);
    assert_eq!(refusal(store, commit("b", 0, save("1"))).await, expected);
    assert_eq!(refusal(store, with("b", 0, [fact(1)])).await, expected);
}

async fn x1_names_and_values_arrive_as_they_were_given(db: &Database, store: &dyn ObjectStore) {
    db.sql(
        r#"CREATE TABLE "o""d'd" (id BIGINT PRIMARY KEY, "a ""b" TEXT, n BIGINT, d NUMERIC(6,2), u UUID, j JSON,
               t TIMESTAMPTZ, b BYTEA, l TEXT[], f DOUBLE PRECISION, y BOOLEAN)"#,
    )
    .await;
    let odd = table("o\"d'd", &["a \"b", "n", "d", "u", "j", "t", "b", "l", "f", "y"], Some("id"));
    let given = r#"[["'\"\\$1", -9223372036854775808, "12.25", "67e55044-10b1-426f-9247-bb680e5fe0c8",
        {"json":{"a":[1]}}, "2030-01-31T10:00:00.123456+01:00", {"bytes":"AP8="}, ["a,\"", null, "NULL"], 0.1, true]]"#;
    assert_eq!(write(store, [with("7", 0, [rows(odd.clone(), given)])]).await, [Applied]);

    let common = r#"id = 7 AND "a ""b" = '''"\$1' AND n + 1 = -9223372036854775807 AND d = 12.25 AND f = 0.1 AND y
        AND u = '67e55044-10b1-426f-9247-bb680e5fe0c8' AND CAST(j AS TEXT) = '{"a":[1]}'
        AND t = '2030-01-31T10:00:00.123456+01:00'"#;
    let own = match db {
        Database::Postgres(_) => r#"b = '\x00ff' AND l = ARRAY['a,"', NULL, 'NULL']"#,
        Database::Sqlite(_) => r#"b = x'00ff' AND l = '["a,\"",null,"NULL"]'"#,
    };
    assert_eq!(db.sql(&format!(r#"SELECT 'equal' FROM "o""d'd" WHERE {common} AND {own}"#)).await, ["equal"]);
    assert_eq!(store.has_rows(NAMESPACE, "7", &rows(odd.clone(), given)).await, Ok(Ok(true)));

    for (key, text, column) in [("7", given.replace("12.25", "12.255"), "\"d\""), ("07", given.to_owned(), "\"id\"")] {
        let refused = refusal(store, with(key, u64::from(key == "7"), [rows(odd.clone(), &text)])).await;
        assert!(matches!(&refused, RowError::Value(why) if why.contains(column)), "{refused}");
    }
}

async fn x4_a_table_that_cannot_be_used_is_named_with_the_cause(db: &Database, store: &dyn ObjectStore) {
    db.sql("CREATE TABLE loose (person TEXT, email TEXT)").await;
    for (table, cause) in [
        (table("absent", &["email"], None), "does not exist"),
        (table("members", &["phone"], Some("person")), "no column \"phone\""),
        (table("loose", &["email"], Some("person")), "needs a primary key"),
    ] {
        let found = fault(store, with("a", 0, [rows(table.clone(), r#"[["x"]]"#)])).await;
        assert_eq!((&found.table, found.trouble), (&table.name, Trouble::Unusable));
        assert!(found.why.contains(cause), "{found}");
        assert_eq!(store.check_table(NAMESPACE, &table).await, Ok(Err(found.into())));
    }
}

async fn x5_an_untouched_row_is_neither_written_nor_removed(db: &Database, store: &dyn ObjectStore) {
    write(store, [with("a", 0, [member("a@x"), tags(r#"[["1","x"],["2","y"]]"#)])]).await;
    let untouched = tags(r#"[["1","changed"],["3","missing"]]"#).written;
    assert_eq!(write(store, [with("a", 1, [Rows { untouched, ..tags(r#"[["4","z"]]"#) }])]).await, [Applied]);
    assert_eq!(db.sql("SELECT id || label FROM tags ORDER BY id").await, ["1x", "4z"]);
}

async fn x5_a_check_finds_other_rows_and_those_without_an_object(db: &Database, store: &dyn ObjectStore) {
    write(store, [with("b", 0, [member("b@x")])]).await;
    db.sql("INSERT INTO members VALUES ('a', 'a@x', ''), ('c', 'c@x', '')").await;
    for (key, rows, expected) in [
        ("b", member("b@x"), true),
        ("b", member("B@x"), false),
        ("b", no_member(), false),
        ("d", member("d@x"), false),
    ] {
        assert_eq!(store.has_rows(NAMESPACE, key, &rows).await, Ok(Ok(expected)));
    }

    let table = member("").table;
    let scan = |after| store.orphans(OrphanScan { namespace: NAMESPACE, kind: "cart", table: &table, after, limit: 2 });
    let first = scan(None).await.unwrap().unwrap();
    let second = scan(first.next.as_deref()).await.unwrap().unwrap();
    assert_eq!((&first.keys, &second.keys, &second.next), (&vec!["a".to_owned()], &vec!["c".to_owned()], &None));
    assert_eq!(db.sql("SELECT email FROM members ORDER BY 1").await, ["a@x", "b@x", "c@x"]);
}

async fn x6_a_table_serves_one_namespace_until_it_is_released(_: &Database, store: &dyn ObjectStore) {
    write(store, [with("a", 0, [member("a@x")])]).await;
    store.acquire("other", &[&fence(0, 5)]).await.unwrap();
    let other = async || store.write("other", &[&with("a", 0, [member("other@x")])]).await.unwrap().remove(0);

    assert!(matches!(other().await, Written::Rows(error) if error.to_string().contains("the namespace \"shop\"")));
    assert_eq!(store.claimed_tables().await.unwrap(), [("members".into(), NAMESPACE.to_owned())]);
    store.release_table(&"members".into()).await.unwrap();
    assert_eq!(other().await, Applied);
}

macro_rules! on_both {
    ($($test:ident,)*) => {
        mod postgres {
            $(#[tokio::test]
            async fn $test() {
                let db = super::Database::Postgres(super::Postgres::start());
                super::$test(&db, &*db.open().await).await;
            })*
        }
        mod sqlite {
            $(#[tokio::test]
            async fn $test() {
                let db = super::Database::Sqlite(tempfile::tempdir().unwrap());
                super::$test(&db, &*db.open().await).await;
            })*
        }
    };
}

on_both! {
    x1_only_the_commits_that_are_applied_store_their_rows,
    x1_names_and_values_arrive_as_they_were_given,
    x2_a_row_that_stays_is_updated_in_place_and_only_if_it_differs,
    x3_a_violation_names_its_constraint_and_stores_nothing,
    x3_a_commit_that_is_outdated_is_not_told_of_a_constraint,
    x3_each_step_is_checked_and_seen_by_triggers,
    x3_a_users_index_on_the_table_of_objects_is_named,
    x4_a_table_that_cannot_be_used_is_named_with_the_cause,
    x5_an_untouched_row_is_neither_written_nor_removed,
    x5_a_check_finds_other_rows_and_those_without_an_object,
    x6_a_table_serves_one_namespace_until_it_is_released,
}

async fn until_one_sleeps(db: &Database) {
    for _ in 0..3000 {
        if db.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'").await == ["1"] {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no session sleeps");
}

fn before_insert(table: &str, body: &str) -> String {
    format!(
        "CREATE OR REPLACE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$; \
         CREATE OR REPLACE TRIGGER odd BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION odd()"
    )
}

#[tokio::test]
async fn x4_a_wait_for_a_table_holds_neither_the_fence_nor_other_commits() {
    let db = Database::Postgres(Postgres::start());
    db.open().await;
    let Database::Postgres(server) = &db else { unreachable!() };
    let store = open_with_timeout(&server.url(), Duration::from_secs(600)).await.unwrap();
    db.sql(&before_insert("facts", "WHILE NOT EXISTS (TABLE edits) LOOP PERFORM pg_sleep(0.05); END LOOP")).await;

    let others = async {
        until_one_sleeps(&db).await;
        assert_eq!(write(&*store, [commit("b", 0, save("1"))]).await, [Applied]);
        assert_eq!(write(&*store, [with("c", 0, [member("c@x")])]).await, [Applied]);
        assert!(matches!(acquire(&*store, fence(0, 6)).await, Acquired::Yes { .. }));
        db.sql("INSERT INTO edits VALUES ('go')").await;
    };
    let (answers, ()) = tokio::join!(write(&*store, [with("a", 0, [fact(1)])]), others);
    assert_eq!(answers, [OtherFence]);
    assert!(db.sql("TABLE facts").await.is_empty());
}

#[tokio::test]
async fn x4_the_table_at_fault_is_named_among_several_and_is_no_outage() {
    let db = Database::Postgres(Postgres::start());
    let store = db.open().await;
    let Database::Postgres(server) = &db else { unreachable!() };
    let expect = async |trouble| {
        let found = fault(&*store, with("a", 0, [fact(1), member("a@x")])).await;
        assert_eq!((found.table.to_string().as_str(), found.trouble), ("public.facts", trouble));
    };

    db.sql(&before_insert("facts", "RAISE 'no'")).await;
    expect(Trouble::Trigger).await;
    db.sql(&before_insert("facts", "PERFORM pg_sleep(60)")).await;
    expect(Trouble::Slow).await;
    let _other = server.session("BEGIN; LOCK facts; SELECT pg_sleep(600)");
    until_one_sleeps(&db).await;
    expect(Trouble::Locked).await;
    assert!(store.causes().is_empty());
}

#[tokio::test]
async fn x4_a_missing_privilege_is_named_with_a_grant_that_mends_it() {
    let db = Database::Postgres(Postgres::start());
    let Database::Postgres(server) = &db else { unreachable!() };
    db.sql(
        "CREATE ROLE app LOGIN; DO $$ BEGIN EXECUTE format('GRANT CREATE ON DATABASE %I TO app', current_database()); END $$; \
         CREATE SCHEMA own; CREATE TABLE own.people (id SERIAL PRIMARY KEY, person TEXT UNIQUE, email TEXT)",
    )
    .await;
    let store = open(&format!("postgres://app@{}", server.url().split_once('@').unwrap().1)).await.unwrap();
    acquire(&*store, fence(0, 5)).await;

    let person = || with("a", 0, [rows(table("own.people", &["email"], Some("person")), r#"[["a@x"]]"#)]);
    let why = fault(&*store, person()).await.why;
    db.sql(why.split_once("run ").unwrap().1).await;
    assert_eq!(write(&*store, [person()]).await, [Applied]);
}

#[tokio::test]
async fn x1_domains_and_enums_are_checked_as_their_columns_need() {
    let db = Database::Postgres(Postgres::start());
    let store = db.open().await;
    db.sql(
        "CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN price AS NUMERIC(5,2) CONSTRAINT positive CHECK (VALUE > 0); \
         CREATE DOMAIN code AS TEXT NOT NULL DEFAULT 'x'; CREATE TABLE things (moods mood[], price price, code code)",
    )
    .await;
    let thing = |text| with("a", 0, [rows(table("things", &["moods", "price"], None), text)]);

    for (text, column) in [(r#"[[["bad"], 1]]"#, "\"moods\""), (r#"[[["ok"], 1.005]]"#, "\"price\"")] {
        assert!(matches!(refusal(&*store, thing(text)).await, RowError::Value(why) if why.contains(column)));
    }
    let negative = refusal(&*store, thing(r#"[[[], -1]]"#)).await;
    assert_eq!(negative, violation("public.things", "positive", ConstraintSort::Check));
    assert_eq!(write(&*store, [thing(r#"[[["ok"], 1.5]]"#)]).await, [Applied]);
}

#[tokio::test]
async fn x3_steps_share_a_statement_only_where_no_verdict_can_change() {
    let db = Database::Postgres(Postgres::start());
    let store = db.open().await;
    db.sql(
        "CREATE TABLE sums (person TEXT PRIMARY KEY, free INT NOT NULL, checked INT CHECK (checked > 0), address INET); \
         CREATE TABLE links (id INT PRIMARY KEY, parent INT REFERENCES links)",
    )
    .await;
    let sum = |text: &str| rows(table("sums", &["free", "checked", "address"], Some("person")), &format!("[[{text}]]"));
    let link = |text: &str| rows(table("links", &["id", "parent"], None), &format!("[[{text}]]"));

    for first in ["null, 1, null", "1, 0, null", r#"1, 1, "no address""#] {
        refusal(&*store, in_steps("a", 0, vec![vec![sum(first)], vec![sum("1, 1, null")]])).await;
    }
    refusal(&*store, in_steps("a", 0, vec![vec![link("1, 2")], vec![link("2, null")]])).await;

    // Each statement of a transaction has a number of its own, `cmin`.
    let steps = (1..=3).map(|n| vec![sum(&format!("{n}, 1, null")), fact(n)]).collect();
    assert_eq!(write(&*store, [in_steps("a", 0, steps)]).await, [Applied]);
    let found =
        "SELECT free || ' ' || sum(amount) || ' ' || count(DISTINCT facts.cmin::text) FROM sums, facts GROUP BY free";
    assert_eq!(db.sql(found).await, ["3 6 1"]);
}
