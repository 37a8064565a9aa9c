//! Failovers to an asynchronous replica, while the former primary goes on accepting writes.

use crate::election_conformance::{Backend, Candidate, LONG, SHORT, postgres_options};
use crate::election_postgres::{eventually, stranger, url_of};
use crate::writes::{SHARDS, cluster, count};
use leasehold_harness::{Postgres, Proxy, Relay};
use leasehold_model::election::Kept;
use leasehold_model::report::MemberState;
use leasehold_persistence::cluster::{self, Error};
use leasehold_persistence::election::{Findings, PostgresOptions, PostgresRoster, Roster};
use leasehold_persistence::{StateStore, StoreUrl, oplog};
use std::sync::Arc;

const ORDINARY: &str = "CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE leasehold TO plain";

fn as_ordinary(url: &str) -> String {
    url.replace("leasehold@", "plain@")
}

async fn open(url: &str) -> Arc<dyn StateStore> {
    // The lock of a store that was just dropped is free a moment later.
    eventually(async || match cluster::open(&StoreUrl::Postgres(url.to_owned()), &cluster(), None).await {
        Err(Error::NotOwner(_)) => None,
        opened => Some(opened.unwrap()),
    })
    .await
}

async fn assert_replaced(store: &dyn StateStore) {
    let error = eventually(async || store.confirm_leadership().await.err()).await;
    assert!(matches!(&error, Error::NotOwner(why) if why.contains("timeline 2")), "{error}");
}

/// From a moment at which every server answers.
async fn findings(roster: &dyn Roster) -> Findings {
    eventually(async || {
        let (members, findings) = tokio::join!(roster.members(), roster.findings());
        members.iter().all(|it| it.state == MemberState::Healthy).then_some(findings)
    })
    .await
}

#[tokio::test]
async fn an_ordinary_role_reads_the_new_timeline_before_any_checkpoint_by_whatever_function_is_left() {
    let primary = Postgres::start();
    primary.sql(ORDINARY);
    let replica = primary.synchronous_replica();
    assert_eq!(open(&as_ordinary(&primary.url())).await.timeline().await, Ok(Some(1)));
    // The checkpoint after the promotion spreads these pages over minutes.
    primary.sql("CREATE TABLE filler AS SELECT generate_series(1, 400000)");
    replica.promote();
    let url = as_ordinary(&replica.url());
    for (refused, timeline) in
        [("pg_current_wal_lsn", Some(2)), ("pg_walfile_name", Some(2)), ("pg_control_recovery", None)]
    {
        replica.sql(&format!("REVOKE EXECUTE ON FUNCTION {refused} FROM PUBLIC"));
        let store = open(&url).await;
        assert_eq!(store.timeline().await, Ok(timeline), "without {refused}");
        store.load(&cluster(), count(SHARDS)).await.unwrap();
    }
    assert_eq!(replica.sql("SELECT timeline_id FROM pg_control_checkpoint()"), "1");
    replica.sql("GRANT EXECUTE ON FUNCTION pg_control_recovery TO plain; CHECKPOINT");
    assert_eq!(open(&url).await.timeline().await, Ok(Some(2)));
}

#[tokio::test]
async fn a_server_with_two_names_that_refuses_every_wal_function_works_and_is_no_problem() {
    let server = Postgres::start();
    server.sql(ORDINARY);
    server.sql("REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn, pg_walfile_name, pg_control_checkpoint FROM PUBLIC");
    let url = as_ordinary(&url_of(&[server.port(), Proxy::before(server.port()).port()]));
    let leader = Candidate::stand(&url, 1, LONG).await;
    assert_eq!(leader.elections.store(&leader.win().await).timeline().await, Ok(None));
    assert_eq!(findings(&*url.roster()).await.problems, [""; 0]);
    oplog::open(&StoreUrl::Postgres(url), &cluster(), LONG).await.unwrap();
}

#[tokio::test]
async fn w10_a_leader_that_sees_a_later_timeline_stops_and_a_standby_leads_there() {
    let former = Postgres::start();
    // Promoted before the first heartbeat reaches it, so that the standby need not wait for the long ttl.
    let mut replica = former.replica();
    replica.set("primary_conninfo", "");
    replica.restart();
    let url = url_of(&[former.port(), replica.port()]);
    let (leader, standby) = (Candidate::stand(&url, 1, LONG).await, Candidate::stand(&url, 2, LONG).await);
    let store = leader.elections.store(&leader.win().await);
    replica.promote();
    assert_replaced(&*store).await;
    assert_eq!(leader.elections.keep_alive(leader.id).await, Ok(Kept::Gone));
    // Each process sees the promotion by itself.
    eventually(async || {
        standby.elections.check(&cluster(), count(SHARDS)).await.ok()?;
        (replica.sql("SELECT to_regclass('leasehold.head') IS NOT NULL") == "t").then_some(())
    })
    .await;
    let store = standby.elections.store(&standby.win().await);
    assert_eq!(store.timeline().await, Ok(Some(2)));
    store.load(&cluster(), count(SHARDS)).await.unwrap();
}

#[tokio::test]
async fn w10_a_leader_stops_when_its_only_host_name_leads_to_a_later_timeline() {
    let former = Postgres::start();
    let (replica, name) = (former.replica(), Proxy::before(former.port()));
    let leader = Candidate::stand(&url_of(&[name.port()]), 1, LONG).await;
    let store = leader.elections.store(&leader.win().await);
    replica.promote();
    name.redirect(replica.port());
    assert_replaced(&*store).await;
}

#[tokio::test]
async fn w10_a_manager_without_standbys_stops_too() {
    let former = Postgres::start();
    let replica = former.replica();
    let store = open(&url_of(&[former.port(), replica.port()])).await;
    replica.promote();
    assert_replaced(&*store).await;
}

#[tokio::test]
async fn a_leadership_whose_writer_reconnects_to_another_timeline_ends() {
    let former = Postgres::start();
    let name = Proxy::before(former.port());
    let store = open(&url_of(&[name.port()])).await;
    let replica = former.replica();
    replica.promote();
    name.redirect(replica.port());
    former.sql(
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'leasehold-manager' \
         AND pid NOT IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')",
    );
    assert!(matches!(store.load(&cluster(), count(SHARDS)).await, Err(Error::Unavailable(_))));
    assert!(matches!(store.load(&cluster(), count(SHARDS)).await, Err(Error::NotOwner(_))));
    assert_replaced(&*store).await;
}

#[tokio::test]
async fn w10_nobody_goes_back_to_an_earlier_timeline_until_the_later_server_is_shut_down() {
    let former = Postgres::start();
    former.sql(ORDINARY);
    let mut promoted = former.replica();
    promoted.promote();
    let leader = Candidate::stand(&as_ordinary(&promoted.url()), 1, LONG).await;
    let leading = leader.win().await;
    let elections = as_ordinary(&url_of(&[former.port(), promoted.port()])).elections(LONG);
    let look = async || elections.observe(Some(&stranger())).await;
    eventually(async || look().await.ok()?.filter(|it| *it == leading)).await;
    promoted.sql("ALTER ROLE plain CONNECTION LIMIT 0");
    promoted.sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'plain'");
    eventually(async || look().await.unwrap_err().to_string().contains("is a former primary").then_some(())).await;
    promoted.stop();
    assert_eq!(eventually(async || look().await.ok()).await, None);
}

#[tokio::test]
async fn w10_an_asynchronous_replica_is_a_note_without_demotion_time_and_two_writable_servers_are_a_problem() {
    let primary = Postgres::start();
    primary.sql(ORDINARY);
    let url = as_ordinary(&primary.url());
    assert_eq!(findings(&*url.roster()).await, Findings::default());
    let replica = primary.synchronous_replica();
    assert_eq!(findings(&*url.roster()).await, Findings::default());
    primary.set("synchronous_standby_names", "");
    let note = eventually(async || url.roster().findings().await.notes.pop()).await;
    assert!(note.contains("can lose commits") && note.contains("leadership.demotion_time"), "{note}");
    let guarded = PostgresOptions { has_demotion_time: true, ..postgres_options(&url, LONG) };
    assert_eq!(findings(&PostgresRoster::new(&guarded, &cluster()).unwrap()).await, Findings::default());
    replica.promote();
    let problem = findings(&*url_of(&[primary.port(), replica.port()]).roster()).await.problems.remove(0);
    assert!(problem.contains(&format!("{} on timeline 2", replica.port())), "{problem}");
}

#[tokio::test]
async fn w10_a_commit_that_the_login_does_not_wait_for_is_not_synchronous() {
    let primary = Postgres::start();
    primary.sql(ORDINARY);
    let (url, _replica) = (as_ordinary(&primary.url()), primary.synchronous_replica());
    let notes = async |url: &str| findings(&*url.to_owned().roster()).await.notes.concat();
    for (place, value) in [("ROLE plain", "local"), ("DATABASE leasehold", "local"), ("ROLE plain", "off")] {
        primary.sql(&format!("ALTER {place} SET synchronous_commit = {value}"));
        let note = notes(&url).await;
        assert!(note.contains("can lose commits") && note.contains(&format!("synchronous_commit = {value}")), "{note}");
        primary.sql(&format!("ALTER {place} RESET synchronous_commit"));
    }
    let with = |value: &str| format!("{url}?options=-c%20synchronous_commit%3D{value}");
    assert!(notes(&with("local")).await.contains("set synchronous_commit = on"));
    assert_eq!(notes(&with("remote_write")).await, "");
}

#[tokio::test]
async fn w10_a_leaders_commits_wait_for_the_replica_also_after_a_reload_to_local() {
    let primary = Postgres::start();
    let leader = Candidate::stand(&primary.url(), 1, LONG).await;
    leader.win().await;
    primary.set("synchronous_commit", "local");
    primary.set("synchronous_standby_names", "away");
    let waiting = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let beat = async || {
        loop {
            assert!(matches!(leader.elections.keep_alive(leader.id).await, Ok(Kept::Held(_))));
        }
    };
    tokio::select! {
        () = beat() => {}
        () = eventually(async || (primary.sql(waiting) == "t").then_some(())) => {}
    }
}

/// The proxy keeps the server's side open and answers its keepalives, so only the ttl can free the lock.
#[tokio::test]
async fn a_leader_that_vanishes_without_a_reset_is_replaced() {
    let server = Postgres::start();
    let (standby, network) = (Candidate::stand(&server.url(), 2, LONG).await, Proxy::before(server.port()));
    let leader = Candidate::stand(&server.url_at(network.port()), 1, SHORT).await;
    leader.win().await;
    network.set(Relay::StopRequests);
    standby.elections.store(&standby.win().await).load(&cluster(), count(SHARDS)).await.unwrap();
}

#[tokio::test]
async fn w11_a_promoted_replica_is_of_its_primarys_system_and_a_server_that_refuses_to_say_is_of_system_0() {
    let primary = Postgres::start();
    primary.sql(ORDINARY);
    let replica = primary.replica();
    replica.promote();
    let system = async |server: &Postgres| open(&as_ordinary(&server.url())).await.system();
    let identifier = primary.sql("SELECT system_identifier FROM pg_control_system()").trim().parse::<u64>().unwrap();
    assert_eq!([system(&primary).await, system(&replica).await], [identifier; 2]);
    replica.sql("REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC");
    assert_eq!(system(&replica).await, 0);
}
