//! What the sessions of every store meet: read-only servers, changed roles, missing privileges and slow statements.

use crate::election_conformance::{Candidate, LONG};
use crate::election_postgres::eventually;
use crate::oplogs::{PATIENCE, SHARD, agent, fill, writer};
use crate::writes::{SHARDS, cluster, count, raise};
use leasehold_harness::{Postgres, Proxy, Relay};
use leasehold_model::election::Kept;
use leasehold_persistence::cluster::{self, PostgresClusterStore};
use leasehold_persistence::conformance::objects::{NAMESPACE, acquire, commit, fence, save, write};
use leasehold_persistence::objects::{self, Found, ObjectStore, Read, Written};
use leasehold_persistence::oplog::postgres::PostgresAudit;
use leasehold_persistence::oplog::{self, PostgresOplogStore};
use leasehold_persistence::{OplogStore, StateStore, StoreUrl};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

async fn oplogs(url: &str) -> Result<PostgresOplogStore, oplog::Error> {
    PostgresOplogStore::open(url, &cluster(), Default::default()).await
}

async fn manager(url: &str) -> Result<PostgresClusterStore, cluster::Error> {
    PostgresClusterStore::open(url, &cluster(), Default::default()).await
}

/// A store of objects whose shard 0 is acquired.
async fn objects_at(url: &str, store_timeout: Duration) -> Arc<dyn ObjectStore> {
    let store = objects::open_with_timeout(url, store_timeout).await.unwrap();
    acquire(&*store, fence(0, 5)).await;
    store
}

async fn create(store: &dyn ObjectStore, key: &str) -> Result<Vec<Written>, objects::Error> {
    store.write(NAMESPACE, &[&commit(key, 0, save("1"))]).await
}

async fn version(store: &dyn ObjectStore, key: &str, max_bytes: usize) -> Result<u64, objects::Error> {
    let (fence, commit) = commit(key, 0, save(""));
    let read = Read { fence, id: commit.id, wanted: leasehold_persistence::objects::Wanted::Row, max_bytes };
    let found = store.read(NAMESPACE, &[&read]).await?.remove(0);
    Ok(if let Found::Row(row) = found { row.version } else { 0 })
}

fn end_sessions(server: &Postgres) {
    server
        .sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name LIKE 'leasehold-%'");
}

async fn until_read_only<T, E: ToString>(call: impl AsyncFn() -> Result<T, E>) {
    eventually(async || call().await.err().filter(|it| it.to_string().contains("read-only"))).await;
}

#[tokio::test]
async fn w11_objects_and_oplogs_go_on_after_their_name_led_to_a_replica() {
    let primary = Postgres::start();
    let name = Proxy::before(primary.port());
    let url = primary.url_at(name.port());
    let (objects, oplogs) = (objects_at(&url, HOUR).await, oplogs(&url).await.unwrap());
    let replica = primary.replica();
    name.redirect(replica.port());
    end_sessions(&primary);
    until_read_only(async || create(&*objects, "a").await).await;
    until_read_only(async || oplogs.claim(&agent("a"), SHARD, writer(1)).await).await;
    // A replica's rows may be stale.
    until_read_only(async || version(&*objects, "a", 100).await).await;
    until_read_only(async || oplogs.recorded(&agent("a")).await).await;
    PostgresAudit::open(&url, &cluster()).await.expect("a tool may read a replica");
    name.redirect(primary.port());
    assert_eq!(create(&*objects, "a").await, Ok(vec![Written::Applied]));
    fill(&oplogs, &agent("a"), writer(1), 1).await;
}

#[tokio::test]
async fn w11_a_write_that_finds_its_session_read_only_also_ends_the_busy_readers_there() {
    let former = Postgres::start();
    let name = Proxy::before(former.port());
    let objects = objects_at(&former.url_at(name.port()), HOUR).await;
    let promoted = former.replica();
    promoted.promote();
    former.set("default_transaction_read_only", "on");
    until_read_only(async || {
        drop(version(&*objects, "a", 100).await);
        objects.register(NAMESPACE, 1).await
    })
    .await;
    name.redirect(promoted.port());
    assert_eq!(create(&*objects, "a").await, Ok(vec![Written::OtherFence]), "it was acquired on another server");
    acquire(&*objects, fence(0, 5)).await;
    assert_eq!(create(&*objects, "a").await, Ok(vec![Written::Applied]));
    assert_eq!(version(&*objects, "a", 100).await, Ok(1));
}

#[tokio::test]
async fn w11_a_leader_closes_its_sessions_when_they_turn_out_to_be_read_only() {
    let server = Postgres::start();
    let leader = Candidate::stand(&server.url(), 1, HOUR).await;
    leader.win().await;
    server.set("default_transaction_read_only", "on");
    eventually(async || (leader.elections.keep_alive(leader.id).await == Ok(Kept::Gone)).then_some(())).await;
    let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
    eventually(async || (server.sql(locks) == "0").then_some(())).await;
}

/// A server whose role `login` has no rights until it sets the role `owner`, and the URL of that login.
fn with_set_role() -> (Postgres, String) {
    let server = Postgres::start();
    server.sql(
        "CREATE ROLE owner; GRANT CREATE ON DATABASE leasehold TO owner; CREATE ROLE login LOGIN NOINHERIT IN ROLE owner; \
         ALTER ROLE login SET role = owner",
    );
    let url = server.url().replace("leasehold@", "login@");
    (server, url)
}

#[tokio::test]
async fn a_login_that_sets_its_role_works_in_every_store() {
    let (server, url) = with_set_role();
    assert_eq!(create(&*objects_at(&url, HOUR).await, "a").await, Ok(vec![Written::Applied]));
    fill(&oplogs(&url).await.unwrap(), &agent("a"), writer(1), 1).await;
    let leader = Candidate::stand(&url, 1, LONG).await;
    leader.elections.store(&leader.win().await).load(&cluster(), count(SHARDS)).await.unwrap();
    let second = manager(&url).await.unwrap_err().to_string();
    assert!(second.contains("from 127.0.0.1 since 2"), "{second}");
    assert_eq!(server.sql("SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname LIKE 'leasehold%'"), "owner");
}

/// Opens the store that has `schema`, and writes to a table.
async fn try_store(schema: &str, url: &str) -> Result<(), String> {
    match schema {
        "leasehold" => manager(url).await.map(drop).map_err(|it| it.to_string()),
        "leasehold_oplogs" => oplog::open(&StoreUrl::Postgres(url.to_owned()), &cluster(), LONG)
            .await
            .map(drop)
            .map_err(|it| it.to_string()),
        _ => async { objects::open(url).await?.register(NAMESPACE, 1).await.map(drop) }
            .await
            .map_err(|it| it.to_string()),
    }
}

#[tokio::test]
async fn permission_denied_names_a_remedy_that_works_in_every_store() {
    let server = Postgres::start();
    server.sql("CREATE ROLE plain LOGIN");
    let url = server.url().replace("leasehold@", "plain@");
    let follow_advice = async |schema: &str, expected: &str| {
        let said = try_store(schema, &url).await.unwrap_err();
        assert!(said.contains("permission denied") && said.contains(expected), "{said}");
        let advice = said.split_once("run ").unwrap().1;
        server.sql(advice.split_once(", or ").or(advice.split_once(", and ")).map_or(advice, |(first, _)| first));
    };
    for schema in ["leasehold", "leasehold_oplogs", "leasehold_objects"] {
        server.sql("REVOKE ALL ON DATABASE leasehold FROM PUBLIC, plain");
        follow_advice(schema, "GRANT CONNECT").await;
        follow_advice(schema, "GRANT CREATE ON DATABASE").await;
        try_store(schema, &url).await.unwrap();
        server.sql("REASSIGN OWNED BY plain TO leasehold");
        end_sessions(&server);
        follow_advice(schema, "GRANT USAGE").await;
        server.sql(&format!("REVOKE INSERT, UPDATE ON ALL TABLES IN SCHEMA {schema} FROM plain"));
        follow_advice(schema, &format!("ON ALL TABLES IN SCHEMA {schema} ")).await;
        try_store(schema, &url).await.unwrap();
    }
}

#[tokio::test]
async fn a_large_state_on_a_slow_link_and_a_slow_statement_get_the_store_timeout() {
    const BYTES: usize = 3 << 20;
    let server = Postgres::start();
    let link = Proxy::before(server.port());
    let (far, near) = (objects_at(&server.url_at(link.port()), HOUR).await, objects_at(&server.url(), HOUR).await);
    let reader = objects_at(&server.url_at(link.port()), HOUR).await;
    let large = |key| commit(key, 0, save(&format!("\"{}\"", "x".repeat(BYTES - 2))));
    write(&*near, [large("stored")]).await;
    server.sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(5); RETURN NEW; END $$; \
         CREATE TRIGGER slow BEFORE INSERT ON leasehold_objects.objects FOR EACH ROW WHEN (NEW.key = 'slow') \
         EXECUTE FUNCTION slow()",
    );
    // 5 Mbit/s.
    link.set(Relay::Throttle(625_000));
    let done = tokio::join!(write(&*far, [large("sent")]), version(&*reader, "stored", BYTES), create(&*near, "slow"));
    assert_eq!(done, (vec![Written::Applied], Ok(1), Ok(vec![Written::Applied])));
}

#[tokio::test]
async fn a_lost_statement_is_given_up_long_before_a_long_store_timeout_and_its_session_ended_also_after_set_role() {
    let (server, url) = with_set_role();
    let network = Proxy::before(server.port());
    let store = objects_at(&url.replace(&server.port().to_string(), &network.port().to_string()), HOUR).await;
    let writer = server.sql("SELECT pid FROM pg_stat_activity WHERE usename = 'login' AND query LIKE '%to_regclass%'");
    // The proxy keeps the server's side of the connection open.
    network.set(Relay::HoldRequestsWith("marked"));
    let lost = tokio::time::timeout(PATIENCE, create(&*store, "marked")).await;
    assert!(matches!(lost, Ok(Err(objects::Error::Unknown(_)))), "{lost:?}");
    let there = format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {writer}");
    eventually(async || (server.sql(&there) == "0").then_some(())).await;
}

#[tokio::test]
async fn objects_add_a_session_for_a_caller_that_waits_and_give_it_back_when_the_server_fills() {
    let server = Postgres::start();
    let store = objects_at(&server.url(), HOUR).await;
    let count = |condition: &str| {
        server.sql(&format!(
            "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold-objects' AND {condition}"
        ))
    };
    eventually(async || (count("true") == "1").then_some(())).await;
    server.sql(
        "CREATE TABLE public.gate (); CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             WHILE NOT EXISTS (TABLE public.gate) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NEW; END $$; \
         CREATE TRIGGER wait BEFORE INSERT ON leasehold_objects.objects FOR EACH ROW EXECUTE FUNCTION wait()",
    );
    let read_meanwhile = async {
        eventually(async || (count("wait_event = 'PgSleep'") == "1").then_some(())).await;
        assert_eq!(version(&*store, "a", 100).await, Ok(0));
        server.sql("INSERT INTO public.gate DEFAULT VALUES");
    };
    assert_eq!(tokio::join!(create(&*store, "a"), read_meanwhile).0, Ok(vec![Written::Applied]));
    server.sql("ALTER DATABASE leasehold CONNECTION LIMIT 7");
    // Both are in use, so neither is closed for being idle.
    eventually(async || {
        assert_eq!(tokio::join!(version(&*store, "a", 100), version(&*store, "b", 100)), (Ok(1), Ok(0)));
        (count("true") == "1").then_some(())
    })
    .await;
}

/// Makes each write to `table` record the `synchronous_commit` under which it commits.
fn record_commits(server: &Postgres, table: &str) {
    server.sql(&format!(
        "CREATE TABLE public.commits (number SERIAL, setting TEXT); \
         CREATE FUNCTION public.record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             INSERT INTO public.commits (setting) VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$; \
         CREATE CONSTRAINT TRIGGER record AFTER INSERT OR UPDATE ON {table} INITIALLY DEFERRED \
             FOR EACH ROW EXECUTE FUNCTION public.record()"
    ));
}

/// Reloads the server with other values of `synchronous_commit`, while `write` keeps writing to `table`.
async fn follows_reloads(server: &Postgres, table: &str, write: impl AsyncFn(u64)) {
    record_commits(server, table);
    let writes = Cell::new(0);
    let next_commit = async || {
        write(writes.replace(writes.get() + 1)).await;
        server.sql("SELECT setting FROM public.commits ORDER BY number DESC LIMIT 1")
    };

    for (of_server, expected) in [("off", "on"), ("remote_apply", "remote_apply"), ("off", "on")] {
        server.set("synchronous_commit", of_server);
        eventually(async || (server.sql("SHOW synchronous_commit") == of_server).then_some(())).await;
        eventually(async || (next_commit().await == expected).then_some(())).await;
    }
    assert_eq!(server.sql("SELECT count(*) FROM public.commits WHERE setting = 'off'"), "0");
}

#[tokio::test]
async fn a8_commits_of_objects_follow_a_reload_but_never_to_off() {
    let server = Postgres::start();
    let store = objects_at(&server.url(), HOUR).await;
    let write = async |number: u64| assert_eq!(create(&*store, &number.to_string()).await, Ok(vec![Written::Applied]));
    follows_reloads(&server, "leasehold_objects.objects", write).await;
}

#[tokio::test]
async fn a8_commits_of_oplogs_follow_a_reload_but_never_to_off() {
    let server = Postgres::start();
    let store = oplogs(&server.url()).await.unwrap();
    let write = async |number: u64| fill(&store, &agent(format!("a{number}")), writer(1), 1).await;
    follows_reloads(&server, "leasehold_oplogs.entries", write).await;
}

#[tokio::test]
async fn a8_commits_of_a_manager_follow_a_reload_but_never_to_off() {
    let server = Postgres::start();
    let store = manager(&server.url()).await.unwrap();
    let write = async |_| {
        let state = store.load(&cluster(), count(SHARDS)).await.unwrap();
        store.commit(&raise(&state).0).await.unwrap();
    };
    follows_reloads(&server, "leasehold.head", write).await;
}

#[tokio::test]
async fn a8_row_level_security_fails_every_store_by_name_until_its_cure_is_followed() {
    let (server, url) = with_set_role();
    for (schema, table) in
        [("leasehold", "head"), ("leasehold_oplogs", "clusters"), ("leasehold_objects", "namespaces")]
    {
        try_store(schema, &url).await.unwrap();
        end_sessions(&server);

        server.sql(&format!("ALTER TABLE {schema}.{table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"));
        let said = try_store(schema, &url).await.unwrap_err();
        assert!(said.contains("row-level security: give") && !said.contains("GRANT"), "{said}");
        end_sessions(&server);

        server.sql(&format!("ALTER TABLE {schema}.{table} NO FORCE ROW LEVEL SECURITY"));
        try_store(schema, &url).await.unwrap();
    }
}

#[tokio::test]
async fn a8_an_object_that_a_policy_hides_is_not_read_as_absent() {
    let (server, url) = with_set_role();
    let store = objects_at(&url, HOUR).await;
    create(&*store, "a").await.unwrap();

    server.sql("ALTER TABLE leasehold_objects.objects ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY");
    let said = version(&*store, "a", 100).await.unwrap_err().to_string();
    assert!(said.contains("row-level security: give"), "{said}");

    server.sql("ALTER ROLE owner BYPASSRLS");
    assert_eq!(version(&*store, "a", 100).await, Ok(1));
}
