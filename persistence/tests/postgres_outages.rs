//! The election on a PostgreSQL that is full, or answers with errors.

use crate::election_conformance::{Backend, Candidate, LONG, SHORT, postgres_options};
use crate::election_postgres::{eventually, url_of};
use crate::writes::{SHARDS, cluster, count};
use leasehold_harness::{Postgres, Proxy, Relay, free_port};
use leasehold_model::election::Kept;
use leasehold_model::report::MemberState;
use leasehold_persistence::Elections;
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::{PostgresElections, PostgresOptions, Roster};
use tokio::runtime::Handle;

/// A server, and its URL for an ordinary role.
fn start() -> (Postgres, String) {
    let server = Postgres::start();
    server.sql("CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE leasehold TO plain");
    let url = server.url().replace("leasehold@", "plain@");
    (server, url)
}

/// The same refusal as with `max_connections`, but a session that ends frees no place.
const NO_NEW_SESSION: &str = "ALTER ROLE plain CONNECTION LIMIT 0";

async fn assert_outage(elections: &dyn Elections, part: &str) {
    let checked = elections.check(&cluster(), count(SHARDS)).await;
    assert!(matches!(&checked, Err(Error::Unavailable(why)) if why.contains(part)), "{checked:?}");
}

#[tokio::test]
async fn a_standby_takes_over_and_loads_when_the_server_has_no_free_connection() {
    let (server, url) = start();
    let leader = Candidate::stand(&url, 1, LONG).await;
    leader.win().await;
    let standby = Candidate::stand(&format!("{url}?application_name=standby"), 2, LONG).await;
    // The reserve has been used since it was set up.
    let sessions = "SELECT count(*) = 2 AND bool_or(query LIKE '%read_only%::boolean' \
                    AND query_start > backend_start + interval '2 seconds') \
                    FROM pg_stat_activity WHERE application_name = 'standby'";
    eventually(async || (server.sql(sessions) == "t").then_some(())).await;
    server.sql(NO_NEW_SESSION);
    drop(leader);
    standby.elections.store(&standby.win().await).load(&cluster(), count(SHARDS)).await.unwrap();
}

#[tokio::test]
async fn a_failed_probe_is_no_outage_while_the_elections_session_works() {
    let (server, url) = start();
    let elections = PostgresElections::new(&postgres_options(&url, LONG), &cluster(), Handle::current()).unwrap();
    elections.check(&cluster(), count(SHARDS)).await.unwrap();
    server.sql(NO_NEW_SESSION);
    let roster = elections.roster();
    let is_healthy =
        async || roster.outage().await.is_none() && roster.members().await[0].state == MemberState::Healthy;
    tokio::select! {
        observed = elections.observe(None) => panic!("{observed:?}"),
        () = eventually(async || is_healthy().await.then_some(())) => {}
    }
    let said = eventually(async || url.roster().outage().await.filter(|it| it.contains("no free connection"))).await;
    assert!(!said.contains("No manager can lead"), "{said}");
}

/// Case 85.
#[tokio::test]
async fn an_unexpected_error_of_the_server_is_an_outage_for_the_election_and_for_a_load() {
    let (server, url) = start();
    let candidate = Candidate::stand(&url, 1, LONG).await;
    for (fault, repair, code) in [
        ("ALTER TABLE leasehold.head RENAME TO away", "ALTER TABLE leasehold.away RENAME TO head", "42P01"),
        ("REVOKE ALL ON SCHEMA leasehold FROM plain", "GRANT ALL ON SCHEMA leasehold TO plain", "SQLSTATE 42"),
    ] {
        server.sql(fault);
        // On the open session, then on a new one.
        assert_outage(&*candidate.elections, code).await;
        assert_outage(&*candidate.elections, code).await;
        server.sql(repair);
    }
    let store = candidate.elections.store(&candidate.win().await);
    server.sql("ALTER TABLE leasehold.shards RENAME TO away");
    assert!(matches!(store.load(&cluster(), count(SHARDS)).await, Err(Error::Unavailable(_))));
}

#[tokio::test]
async fn a_refused_login_ends_no_start_of_a_witness_nor_one_while_another_host_is_down() {
    let (server, url) = start();
    server.sql("ALTER ROLE plain NOLOGIN");
    let options = PostgresOptions { is_witness: true, ..postgres_options(&url, LONG) };
    let witness = PostgresElections::new(&options, &cluster(), Handle::current()).unwrap();
    assert_outage(&witness, "28000").await;
    let both = url_of(&[server.port(), free_port()]).replace("leasehold@", "plain@");
    assert_outage(&*both.elections(LONG), "28000").await;
    server.sql("ALTER ROLE plain LOGIN");
    witness.check(&cluster(), count(SHARDS)).await.unwrap();
}

#[tokio::test]
async fn a_session_that_hangs_while_it_is_set_up_is_given_up_after_the_ttl() {
    let server = Postgres::start();
    let network = Proxy::before(server.port());
    network.set(Relay::HoldRequestsWith("pg_backend_pid"));
    assert_outage(&*server.url_at(network.port()).elections(SHORT), &format!("no answer within {SHORT:?}")).await;
}

#[tokio::test]
async fn a_heartbeat_ends_the_leadership_of_a_session_that_has_lost_its_lock() {
    let (server, url) = start();
    let leader = Candidate::stand(&url, 1, LONG).await;
    leader.win().await;
    // Only the session itself can release its lock, so a trigger does that after the next heartbeat.
    server.sql(
        "CREATE FUNCTION unlock() RETURNS trigger LANGUAGE plpgsql AS \
         'BEGIN PERFORM pg_advisory_unlock_all(); RETURN NULL; END'; \
         CREATE TRIGGER unlock AFTER UPDATE ON leasehold.heartbeats FOR EACH ROW EXECUTE FUNCTION unlock()",
    );

    assert!(matches!(leader.elections.keep_alive(leader.id).await.unwrap(), Kept::Held(_)));
    assert_eq!(leader.elections.keep_alive(leader.id).await.unwrap(), Kept::Gone);
}
