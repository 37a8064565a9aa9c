//! What only the election on PostgreSQL meets: replicas, failovers, poolers and managers without standbys.

use crate::election_conformance::{Backend, Candidate, LONG, PATIENCE, SHORT, address};
use crate::writes::{SHARDS, cluster, count};
use futures::stream::{self, StreamExt};
use leasehold_harness::{Pooler, Postgres, free_port};
use leasehold_model::election::{CandidacyId, Kept, Leading};
use leasehold_model::report::{MemberState, StoreMember};
use leasehold_persistence::cluster::{self, Error};
use leasehold_persistence::{StoreUrl, oplog};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

pub fn url_of(ports: &[u16]) -> String {
    let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("postgres://leasehold@{}/leasehold", hosts.join(","))
}

/// A leadership that never was, so that observing answers at once.
pub fn stranger() -> Leading {
    Leading { candidacy: CandidacyId(0), since: 0, address: address(9) }
}

/// Asks until the answer is `Some`.
pub async fn eventually<T>(ask: impl AsyncFn() -> Option<T>) -> T {
    let asking = async {
        loop {
            match ask().await {
                Some(answer) => return answer,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(PATIENCE, asking).await.unwrap()
}

#[tokio::test]
async fn a_url_with_several_hosts_finds_the_primary_behind_a_dead_a_silent_and_a_read_only_one() {
    let primary = Postgres::start();
    let (replica, silent) = (primary.synchronous_replica(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let url = url_of(&[free_port(), silent.local_addr().unwrap().port(), replica.port(), primary.port()]);
    let leader = Candidate::stand(&url, 1, LONG).await;
    leader.elections.store(&leader.win().await).load(&cluster(), count(SHARDS)).await.unwrap();
    let (down, up) = (MemberState::Unavailable, MemberState::Healthy);
    let roster = url.roster();
    eventually(async || {
        let members = roster.members().await;
        let seen: Vec<_> = members.iter().map(|it| (it.name.as_deref(), it.state)).collect();
        (seen == [(None, down), (None, down), (Some("read-only"), up), (Some("primary"), up)]).then_some(())
    })
    .await;
    oplog::open(&StoreUrl::Postgres(url), &cluster(), LONG).await.unwrap();
}

#[tokio::test]
async fn a_read_only_server_is_never_taken_for_the_primary() {
    let primary = Postgres::start();
    let replica = primary.synchronous_replica();
    // Makes the tables, so that only the server's role is in the way.
    primary.url().elections(LONG).check(&cluster(), count(SHARDS)).await.unwrap();
    for url in [url_of(&[replica.port()]), url_of(&[replica.port(), free_port()])] {
        let observed = timeout(PATIENCE, url.elections(LONG).observe(None)).await.unwrap();
        assert!(matches!(&observed, Err(Error::Unavailable(why)) if why.contains("read-only")), "{observed:?}");
    }
}

#[tokio::test]
async fn a_former_primary_that_still_accepts_writes_is_passed_over() {
    let former = Postgres::start_with(&[("synchronous_commit", "local")]);
    let promoted = former.synchronous_replica();
    former.url().elections(LONG).check(&cluster(), count(SHARDS)).await.unwrap();
    promoted.promote();
    let leader = Candidate::stand(&promoted.url(), 1, LONG).await;
    let (leading, url) = (leader.win().await, url_of(&[former.port(), promoted.port()]));
    // On the former primary the lock is free, so nobody leads there.
    let sees_the_leader =
        async || matches!(url.elections(LONG).observe(Some(&stranger())).await, Ok(Some(it)) if it == leading);
    // A busy machine may make the promoted server answer too late now and then. Chance does not find it 20 times in a row.
    eventually(async || stream::iter(0..20).all(|_| sees_the_leader()).await.then_some(())).await;
}

/// R7: the former primary still confirms the lock, so only the heartbeat ends its leader, and the successor waits for that.
#[tokio::test]
async fn after_a_failover_nobody_leads_within_the_ttl_of_the_former_leaders_last_heartbeat() {
    let primary = Postgres::start_with(&[("synchronous_commit", "local")]);
    let replica = primary.synchronous_replica();
    // A machine that stalls for the ttl ends the leadership early. The candidate then stands again.
    let (former, store, last_heartbeat) = eventually(async || {
        let former = Candidate::stand(&primary.url(), 1, SHORT).await;
        let store = former.elections.store(&former.win().await);
        let sent = Instant::now();
        let kept = former.elections.keep_alive(former.id).await;
        matches!(kept, Ok(Kept::Held(_))).then_some((former, store, sent))
    })
    .await;
    replica.promote();
    let succeed = async {
        Candidate::stand(&replica.url(), 2, LONG).await.win().await;
        last_heartbeat.elapsed()
    };
    let (waited, kept) = tokio::join!(succeed, former.elections.keep_alive(former.id));
    assert!(waited >= SHORT, "{waited:?}");
    assert_eq!(kept.unwrap(), Kept::Gone, "a heartbeat was acknowledged without the replica");
    assert!(matches!(store.confirm_leadership().await, Err(Error::NotOwner(_))));
}

#[tokio::test]
async fn while_the_synchronous_replica_is_down_nobody_wins_and_the_roster_says_why() {
    let primary = Postgres::start();
    let mut replica = primary.synchronous_replica();
    let (candidate, roster) = (Candidate::stand(&primary.url(), 1, SHORT).await, primary.url().roster());
    replica.stop();
    // After a stall of one ttl the server has closed the idle connection, which is another error.
    eventually(async || match candidate.elections.observe(None).await {
        Err(Error::Unavailable(why)) => why.contains("did not commit").then_some(()),
        observed => panic!("{observed:?}"),
    })
    .await;
    eventually(async || roster.outage().await.filter(|why| why.contains("waits for a synchronous replica"))).await;
    let is_blocked = |it: &StoreMember| it.name.as_ref().is_some_and(|name| name.contains("waiting for a sync"));
    let blocked = eventually(async || roster.members().await.into_iter().find(is_blocked)).await;
    assert_eq!(blocked.state, MemberState::Unavailable);
    replica.start_again();
    candidate.win().await;
}

#[tokio::test]
async fn a_heartbeat_with_another_token_in_the_row_ends_the_leadership() {
    let server = Postgres::start();
    let leader = Candidate::stand(&server.url(), 1, LONG).await;
    let store = leader.elections.store(&leader.win().await);
    server.sql("UPDATE leasehold.head SET owner = decode(md5('another'), 'hex')");
    assert_eq!(leader.elections.keep_alive(leader.id).await.unwrap(), Kept::Gone);
    assert!(matches!(store.confirm_leadership().await, Err(Error::NotOwner(_))));
}

#[tokio::test]
async fn a_manager_without_standbys_is_followed_until_it_ends_and_cannot_start_beside_a_leader() {
    let server = Postgres::start();
    let url = StoreUrl::Postgres(server.url());
    let alone = cluster::open(&url, &cluster(), Some(address(1).as_str())).await.unwrap();
    let standby = Candidate::stand(&server.url(), 2, LONG).await;
    assert_eq!(standby.leader().await.unwrap().address, address(1));
    alone.confirm_leadership().await.unwrap();
    drop(alone);
    standby.win().await;
    let refused = cluster::open(&url, &cluster(), None).await.map(drop);
    assert!(matches!(&refused, Err(Error::NotOwner(why)) if why.contains("127.0.0.1:2")), "{refused:?}");
}

#[tokio::test]
async fn a_pooler_serves_the_election_in_session_mode_and_is_refused_in_transaction_mode() {
    let server = Postgres::start();
    let (session, transaction) = (Pooler::start(&server, "session"), Pooler::start(&server, "transaction"));
    let refused = server.url_at(transaction.port()).elections(LONG).check(&cluster(), count(SHARDS)).await;
    assert!(matches!(&refused, Err(Error::Incompatible(why)) if why.contains("session mode")), "{refused:?}");
    let url = server.url_at(session.port());
    let leader = Candidate::stand(&url, 1, LONG).await;
    leader.win().await;
    leader.elections.leave(leader.id).await.unwrap();
    Candidate::stand(&url, 2, LONG).await.win().await;
}

#[tokio::test]
async fn a_refused_login_ends_a_start_and_is_an_outage_later() {
    let server = Postgres::start();
    server.sql("CREATE ROLE manager SUPERUSER LOGIN");
    let url = server.url().replace("leasehold@", "manager@");
    let running = url.elections(LONG);
    running.check(&cluster(), count(SHARDS)).await.unwrap();
    server.sql("ALTER ROLE manager NOLOGIN");
    server.sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'manager'");
    for _ in 0..2 {
        assert!(matches!(running.check(&cluster(), count(SHARDS)).await, Err(Error::Unavailable(_))));
    }
    assert!(matches!(url.elections(LONG).check(&cluster(), count(SHARDS)).await, Err(Error::Incompatible(_))));
}
