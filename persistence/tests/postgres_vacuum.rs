//! The note of `status` about what blocks vacuum.

use crate::election_conformance::Backend;
use crate::election_postgres::eventually;
use leasehold_harness::Postgres;
use leasehold_model::report::MemberState;
use sqlx::{Connection, PgConnection, raw_sql};

/// How often a unit renews its row in 20 minutes, and in a little over two hours.
const SHORT_BACKUP: u32 = 600;
const TWO_HOURS: u32 = 3700;

/// A database with the row of one manager. The manager's role is an ordinary one, without `pg_monitor`.
struct Database {
    server: Postgres,
    url: String,
}

impl Database {
    async fn start() -> Self {
        Self::on(Postgres::start()).await
    }

    async fn on(server: Postgres) -> Self {
        server
            .sql("CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE leasehold TO plain; CREATE TABLE orders (id int)");
        let url = server.url().replace("leasehold@", "plain@");

        // The roster's first session creates the table.
        eventually(async || url.roster().managers().await.ok()).await;
        server.sql("INSERT INTO leasehold.managers VALUES ('shop', 'a:1', 1, 1, now())");
        Self { server, url }
    }

    /// Runs `statement` in `count` transactions, and waits until the statistics have them.
    fn repeat(&self, count: u32, statement: &str) {
        self.server.sql(&format!(
            "DO $$ BEGIN FOR i IN 1..{count} LOOP {statement}; COMMIT; END LOOP; PERFORM pg_stat_force_next_flush(); END $$"
        ));
    }

    fn renew(&self, count: u32) {
        self.repeat(count, "UPDATE leasehold.managers SET seen = now()");
    }

    /// The note about vacuum, at a moment at which the server has been examined. It must never be a problem.
    async fn note(&self) -> Option<String> {
        let findings = eventually(async || {
            let roster = self.url.roster();
            let (members, findings) = tokio::join!(roster.members(), roster.findings());
            let is_examined = !findings.notes.iter().any(|note| note.contains("serves open sessions"));
            (members[0].state == MemberState::Healthy && is_examined).then_some(findings)
        })
        .await;

        assert_eq!(findings.problems, [""; 0]);
        findings.notes.into_iter().find(|note| note.starts_with("vacuum is blocked"))
    }

    async fn assert_names(&self, blocker: &str) -> String {
        let note = self.note().await.unwrap_or_default();
        assert!(note.contains(blocker), "{note:?} lacks {blocker:?}");
        note
    }

    /// Runs the `SELECT` with which `note` ends, and waits for the note to go.
    async fn assert_cured_by(&self, note: &str) {
        self.server.sql(&note[note.find("SELECT").unwrap()..]);
        eventually(async || self.note().await.is_none().then_some(())).await;
    }

    async fn until(&self, condition: &str) {
        eventually(async || (self.server.sql(&format!("SELECT {condition}")) == "t").then_some(())).await;
    }
}

/// A session that stays idle in a transaction with a snapshot, and its process id.
async fn hold_snapshot(url: &str) -> (PgConnection, i32) {
    let mut session = PgConnection::connect(&format!("{url}?application_name=report")).await.unwrap();
    raw_sql("BEGIN ISOLATION LEVEL REPEATABLE READ").execute(&mut session).await.unwrap();
    let pid = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut session).await.unwrap();
    (session, pid)
}

#[tokio::test]
async fn neither_hours_of_renewals_nor_a_short_backup_of_a_busy_database_is_reported() {
    let database = Database::start().await;
    database.renew(2 * TWO_HOURS);
    assert_eq!(database.note().await, None);

    let _backup = hold_snapshot(&database.server.url()).await;
    database.renew(SHORT_BACKUP);
    database.repeat(50_000, "PERFORM pg_current_xact_id()");
    assert_eq!(database.note().await, None);
}

#[tokio::test]
async fn an_idle_transaction_of_another_role_is_named_and_a_later_one_is_not_blamed_for_it() {
    let database = Database::start().await;
    let (_old, pid) = hold_snapshot(&database.server.url()).await;
    database.renew(TWO_HOURS);
    let _young = hold_snapshot(&database.server.url()).await;

    let session = format!(r#"session {pid} (role "leasehold", application "report")"#);
    database.assert_names(&format!("{session} has an old transaction")).await;

    database.server.sql("GRANT pg_monitor TO plain");
    let note = database.assert_names(&format!("{session} is idle in a transaction that began")).await;
    database.assert_cured_by(&note).await;
}

#[tokio::test]
async fn a_long_writer_is_named_and_not_the_snapshots_that_reach_back_to_it() {
    let database = Database::start().await;
    database.server.sql("GRANT pg_monitor TO plain");
    let _writer = database.server.session("INSERT INTO orders VALUES (1)");
    database.until("EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')").await;
    database.renew(TWO_HOURS);
    let _reader = hold_snapshot(&database.server.url()).await;

    database.assert_names(r#"application "psql") runs a transaction that began"#).await;
}

#[tokio::test]
async fn a_prepared_transaction_is_named_and_not_the_snapshots_that_reach_back_to_it() {
    let database = Database::on(Postgres::start_with(&[("max_prepared_transactions", "1")])).await;
    database.server.sql("BEGIN; INSERT INTO orders VALUES (1); PREPARE TRANSACTION 'order 7'");
    database.renew(TWO_HOURS);
    let _reader = hold_snapshot(&database.server.url()).await;

    database.assert_names(r#"the prepared transaction "order 7" in the database "leasehold""#).await;
}

#[tokio::test]
async fn the_feedback_of_a_standby_is_named() {
    let database = Database::start().await;
    let standby = database.server.replica();
    standby.set("wal_receiver_status_interval", "1s");
    standby.set("hot_standby_feedback", "on");
    let _report = hold_snapshot(&standby.url()).await;
    database.until("EXISTS (SELECT FROM pg_stat_replication WHERE backend_xmin IS NOT NULL)").await;
    database.renew(TWO_HOURS);

    database.assert_names(r#"the standby "walreceiver""#).await;
}

#[tokio::test]
async fn the_slot_of_a_standby_that_is_gone_is_named() {
    let database = Database::start().await;
    database.server.sql("SELECT pg_create_physical_replication_slot('reports')");
    let standby = database.server.replica();
    standby.set("primary_slot_name", "reports");
    standby.set("hot_standby_feedback", "on");
    database.until("xmin IS NOT NULL FROM pg_replication_slots").await;
    drop(standby);
    database.until("NOT active FROM pg_replication_slots").await;
    database.renew(TWO_HOURS);

    let note = database.assert_names("the replication slot reports").await;
    database.assert_cured_by(&note).await;
}
