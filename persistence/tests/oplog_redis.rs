//! What only oplogs in a Redis server can suffer: settings that lose or evict, a full memory, lost and late answers.

#![cfg(feature = "redis")]

use crate::oplogs::{
    PATIENCE, SHARD, agent, appending, cluster, fenced, fill, keys, large, one, rivals_of_one_epoch, says,
    sixteen_appenders, writer,
};
use futures::future::join_all;
use futures::poll;
use leasehold_harness::{Certificates, Proxy, Redis, Relay, free_port, wait_until};
use leasehold_model::{AgentId, ClusterName};
use leasehold_persistence::oplog::audit::{Layers, Options, Rule, check};
use leasehold_persistence::oplog::layers::{Archive, Chunk, ChunkStore, Content, Layered, Upto};
use leasehold_persistence::oplog::redis::{RedisAudit, Settings};
use leasehold_persistence::oplog::{EntryIndex, Error, OplogStore, RedisOplogStore, Warning};
use rustix::process::Signal;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

async fn open(server: &Redis) -> Result<RedisOplogStore, Error> {
    RedisOplogStore::open(&server.url(), &cluster(), Default::default()).await
}

async fn open_unsynced(server: &Redis) -> RedisOplogStore {
    let url = format!("{}?allow_unsynced=true", server.url());
    RedisOplogStore::open(&url, &cluster(), Default::default()).await.unwrap()
}

/// Through a proxy, giving up soon, but not while the server syncs an append.
async fn hasty(server: &Redis, proxy: &Proxy) -> Arc<RedisOplogStore> {
    let settings = Settings { silence: Duration::from_secs(3), ..Settings::default() };
    let store = RedisOplogStore::open(&server.url_at(proxy.port()), &cluster(), settings).await;
    Arc::new(store.unwrap())
}

/// Scripts that the server has been asked for.
fn scripts_run(server: &Redis) -> u64 {
    let told = server.command(&["INFO", "commandstats"]);
    let calls = told.lines().find_map(|line| line.strip_prefix("cmdstat_evalsha:calls=")?.split(',').next());
    calls.unwrap().parse().unwrap()
}

async fn refused(server: &Redis) -> Error {
    open(server).await.map(drop).expect_err("the server is refused")
}

/// What opening the store, and its audit, over TLS comes to.
async fn over_tls(port: u16, ca_file: &Path) -> [Result<(), Error>; 2] {
    let url = format!("rediss://:secret@127.0.0.1:{port}");
    let settings = Settings { ca_file: Some(ca_file.into()), ..Settings::default() };
    let store = RedisOplogStore::open(&url, &cluster(), settings.clone()).await;
    let written = match store {
        Ok(store) => store.claim(&agent("a"), SHARD, writer(5)).await.map(drop),
        Err(error) => Err(error),
    };
    [written, RedisAudit::open(&url, &cluster(), settings).await.map(drop)]
}

#[tokio::test]
async fn a_server_over_tls_is_used_if_its_certificate_is_trusted_and_otherwise_the_setting_is_named() {
    let (signed, strange, port) = (Certificates::make("redis"), Certificates::make("other"), free_port());
    let own = signed.files();
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    let _server = Redis::start_with(&[
        ("requirepass", "secret"),
        ("tls-port", &port.to_string()),
        ("tls-cert-file", &path(&own.cert)),
        ("tls-key-file", &path(&own.key)),
        ("tls-ca-cert-file", &path(&own.ca)),
        ("tls-auth-clients", "no"),
    ]);
    assert_eq!(over_tls(port, &own.ca).await, [Ok(()), Ok(())]);
    for (ca_file, part) in [
        (&strange.files().ca, "oplog.ca_file has to name who signs it"),
        (&own.key, "is not a list of PEM certificates"),
    ] {
        for told in over_tls(port, ca_file).await {
            let Err(Error::Invalid(told)) = told else { panic!("{part}: {told:?}") };
            assert!(told.contains(part) && !told.contains("secret"), "{told}");
        }
    }
}

#[tokio::test]
async fn a_url_with_the_wrong_scheme_is_told_the_other_one() {
    let (signed, port) = (Certificates::make("redis"), free_port());
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    let server = Redis::start_with(&[
        ("tls-port", &port.to_string()),
        ("tls-cert-file", &path(&signed.files().cert)),
        ("tls-key-file", &path(&signed.files().key)),
        ("tls-ca-cert-file", &path(&signed.files().ca)),
    ]);
    let patient = Settings::default();
    // The server waits for more, and the client for an answer.
    let hasty = Settings { connect_timeout: Duration::from_millis(500), ..Settings::default() };
    for (url, settings, part) in [
        (format!("redis://127.0.0.1:{port}"), patient, "; if the server speaks TLS there, write rediss://"),
        (format!("rediss://127.0.0.1:{}", server.port()), hasty, "; if the server speaks no TLS there, write redis://"),
    ] {
        let store = RedisOplogStore::open(&url, &cluster(), settings.clone()).await.map(drop);
        let audit = RedisAudit::open(&url, &cluster(), settings).await.map(drop);
        for told in [store, audit] {
            let Err(Error::Unavailable(told)) = told else { panic!("{url}: {told:?}") };
            assert!(told.ends_with(part), "{told}");
        }
    }
}

#[tokio::test]
async fn a_handshake_that_is_not_answered_ends_in_time() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = Settings { connect_timeout: Duration::from_millis(100), ..Settings::default() };
    let url = format!("rediss://{}", silent.local_addr().unwrap());
    let opened = timeout(PATIENCE, RedisOplogStore::open(&url, &cluster(), settings)).await.unwrap();
    assert!(matches!(opened, Err(Error::Unavailable(_))), "{opened:?}");
}

#[tokio::test]
async fn two_owners_at_one_epoch_never_both_write() {
    let server = Redis::start();
    rivals_of_one_epoch(&open(&server).await.unwrap(), &open(&server).await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sixteen_appenders_of_one_owner_on_two_handles_leave_no_gap() {
    let server = Redis::start();
    let stores: [Arc<dyn OplogStore>; 2] =
        [Arc::new(open(&server).await.unwrap()), Arc::new(open(&server).await.unwrap())];
    sixteen_appenders(&stores).await;
}

/// Case 31: the append is on its way while the next owner takes over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_held_in_the_network_is_fenced_once_the_next_owner_took_over() {
    let (server, agent) = (Redis::start(), agent("a"));
    let proxy = Proxy::before(server.port());
    let old =
        Arc::new(RedisOplogStore::open(&server.url_at(proxy.port()), &cluster(), Default::default()).await.unwrap());
    let next = open(&server).await.unwrap();
    fill(&*old, &agent, writer(5), 2).await;
    proxy.set(Relay::HoldRequests);
    let slow = appending(&old, one(&agent, writer(5), 3, "slow"));
    wait_until("it is held", PATIENCE, || proxy.held() > 0);
    assert_eq!(next.claim(&agent, SHARD, writer(6)).await.unwrap().next, EntryIndex(3));
    assert_eq!(next.append(one(&agent, writer(6), 3, "next")).await, Ok(EntryIndex(4)));
    proxy.set(Relay::Pass);
    assert_eq!(timeout(PATIENCE, slow).await.unwrap().unwrap(), fenced(Some(writer(6)), writer(5)));
    assert_eq!(keys(&next, &agent, writer(6)).await, ["1", "2", "next"]);
}

/// Case 31, the other way round: it was carried out, and only its answer is late. The next owner has it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_whose_answer_is_held_is_the_next_owners_too() {
    let (server, agent) = (Redis::start(), agent("a"));
    let proxy = Proxy::before(server.port());
    let old =
        Arc::new(RedisOplogStore::open(&server.url_at(proxy.port()), &cluster(), Default::default()).await.unwrap());
    let next = open(&server).await.unwrap();
    fill(&*old, &agent, writer(5), 2).await;
    proxy.set(Relay::HoldAnswers);
    let slow = appending(&old, one(&agent, writer(5), 3, "slow"));
    wait_until("its answer is held", PATIENCE, || proxy.held() > 0);
    assert_eq!(next.claim(&agent, SHARD, writer(6)).await.unwrap().next, EntryIndex(4));
    proxy.set(Relay::Pass);
    assert_eq!(timeout(PATIENCE, slow).await.unwrap().unwrap(), Ok(EntryIndex(4)), "it was written before the claim");
    assert_eq!(keys(&next, &agent, writer(6)).await, ["1", "2", "slow"]);
}

/// F3. Some agents' appends are refused, and one agent's key is no oplog at all.
#[tokio::test]
async fn of_many_appends_in_one_script_each_is_judged_by_itself() {
    let server = Redis::start();
    let store = open(&server).await.unwrap();
    let agents: Vec<_> = (0..32).map(agent).collect();
    for agent in &agents {
        fill(&store, agent, writer(5), 1).await;
    }
    store.claim(&agents[3], SHARD, writer(6)).await.unwrap();
    store.delete(&agents[5], writer(5), EntryIndex(2)).await.unwrap();
    let damaged = "leasehold:c:{counter/13}:oplog";
    server.command(&["DEL", damaged]);
    server.command(&["SET", damaged, "text"]);
    let before = scripts_run(&server);
    let appends = agents.iter().enumerate().map(|(number, agent)| {
        let (expected, key) = (if number == 11 { 9 } else { 2 }, if number == 7 { "1" } else { "2" });
        store.append(one(agent, writer(5), expected, key))
    });
    let told = join_all(appends).await;
    assert!(scripts_run(&server) - before <= 4, "one for each connection");
    for (number, outcome) in told.into_iter().enumerate() {
        match (number, outcome) {
            (3, outcome) => assert_eq!(outcome, fenced(Some(writer(6)), writer(5))),
            (5, outcome) => assert_eq!(outcome, fenced(None, writer(5))),
            (7, Err(Error::Invalid(what))) => assert!(what.contains("\"1\""), "{what}"),
            (11, outcome) => {
                assert_eq!(outcome, Err(Error::IndexConflict { expected: EntryIndex(9), found: EntryIndex(2) }));
            }
            (13, Err(error @ Error::Corrupt { .. })) => says(&error, &["counter/13", "WRONGTYPE"]),
            (number, outcome) => assert_eq!(outcome, Ok(EntryIndex(3)), "{number}"),
        }
    }
    assert_eq!(keys(&store, &agents[31], writer(5)).await, ["1", "2"]);
    assert_eq!(keys(&store, &agents[7], writer(5)).await, ["1"], "nothing of a refused append is written");
}

/// F7: an append whose caller went away before it was sent is carried out before the next call about its agent.
#[tokio::test]
async fn what_is_read_after_an_append_was_given_up_stays_so() {
    let (server, agent) = (Redis::start(), agent("a"));
    let store = open(&server).await.unwrap();
    fill(&store, &agent, writer(5), 2).await;
    assert_eq!(keys(&store, &agent, writer(5)).await, ["1", "2"], "now the server knows how to read at once");
    let mut append = store.append(one(&agent, writer(5), 3, "given up"));
    assert!(poll!(&mut append).is_pending());
    drop(append);
    assert_eq!(keys(&store, &agent, writer(5)).await, ["1", "2", "given up"]);
    assert_eq!(store.append(one(&agent, writer(5), 4, "4")).await, Ok(EntryIndex(5)));
}

/// F7: a caller's patience may be shorter than the store's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_connection_is_given_up_when_an_appends_caller_goes_away() {
    let (server, agent) = (Redis::start(), agent("a"));
    let proxy = Proxy::before(server.port());
    let settings = Settings { silence: Duration::from_secs(12), ..Settings::default() };
    let store = RedisOplogStore::open(&server.url_at(proxy.port()), &cluster(), settings).await.unwrap();
    fill(&store, &agent, writer(5), 2).await;
    proxy.set(Relay::HoldRequests);
    let told = timeout(Duration::from_millis(3500), store.append(one(&agent, writer(5), 3, "3"))).await;
    assert!(told.is_err(), "{told:?}");
    let found =
        timeout(Duration::from_secs(7), keys(&store, &agent, writer(5))).await.expect("before the silence ends");
    assert_eq!(found, ["1", "2"]);
}

/// F7, case 3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_whose_answer_is_lost_is_unknown_and_found_by_reading_back() {
    let (server, agent) = (Redis::start(), agent("a"));
    let proxy = Proxy::before(server.port());
    let store = hasty(&server, &proxy).await;
    fill(&*store, &agent, writer(5), 2).await;
    proxy.set(Relay::LoseAnswers);
    let told = store.append(one(&agent, writer(5), 3, "lost")).await;
    assert!(matches!(told, Err(Error::Unknown(_))), "{told:?}");
    proxy.set(Relay::Pass);
    assert_eq!(keys(&*store, &agent, writer(5)).await, ["1", "2", "lost"]);
    assert_eq!(store.append(one(&agent, writer(5), 4, "4")).await, Ok(EntryIndex(5)));
}

/// F7, case 28: what was read back as absent stays absent, however late the network delivers it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_that_was_given_up_and_read_back_as_absent_never_lands_later() {
    let (server, agent) = (Redis::start(), agent("a"));
    let proxy = Proxy::before(server.port());
    let store = hasty(&server, &proxy).await;
    fill(&*store, &agent, writer(5), 2).await;
    proxy.set(Relay::HoldRequests);
    let told = store.append(one(&agent, writer(5), 3, "late")).await;
    assert!(matches!(told, Err(Error::Unknown(_))), "{told:?}");
    assert_eq!(keys(&*store, &agent, writer(5)).await, ["1", "2"], "read back on a new connection");
    proxy.set(Relay::Pass);
    wait_until("what was held has arrived", PATIENCE, || proxy.let_go() == proxy.held());
    assert_eq!(keys(&*store, &agent, writer(5)).await, ["1", "2"]);
    assert_eq!(store.append(one(&agent, writer(5), 3, "3")).await, Ok(EntryIndex(4)));
}

/// Case 12: the server stands still for longer than anybody waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_server_leaves_an_append_unknown_and_the_oplog_whole() {
    let (server, agent) = (Redis::start(), agent("a"));
    let proxy = Proxy::before(server.port());
    let store = hasty(&server, &proxy).await;
    fill(&*store, &agent, writer(5), 2).await;
    server.signal(Signal::STOP);
    let told = store.append(one(&agent, writer(5), 3, "3")).await;
    server.signal(Signal::CONT);
    assert!(matches!(told, Err(Error::Unknown(_))), "{told:?}");
    let found = keys(&*store, &agent, writer(5)).await;
    let again = store.append(one(&agent, writer(5), 3, "3")).await;
    match found.len() {
        2 => assert_eq!(again, Ok(EntryIndex(4)), "absent stays absent"),
        _ => assert_eq!(again, Err(Error::IndexConflict { expected: EntryIndex(3), found: EntryIndex(4) })),
    }
    assert_eq!(keys(&*store, &agent, writer(5)).await, ["1", "2", "3"]);
}

/// Case 26: Redis' disk is its memory.
#[tokio::test]
async fn a_full_server_refuses_appends_before_they_write_and_takes_what_makes_room() {
    let server = Redis::start_with(&[("maxmemory", "6mb"), ("maxmemory-policy", "noeviction")]);
    let store = open(&server).await.unwrap();
    let (full, other) = (agent("full"), agent("other"));
    fill(&store, &other, writer(5), 1).await;
    store.claim(&full, SHARD, writer(5)).await.unwrap();
    let mut next = 1;
    // A call takes memory itself while it is under way: what is left for smaller ones is taken by smaller ones.
    for size in [100_000, 10_000, 1000, 10] {
        let error = loop {
            match store.append(large(&full, writer(5), next, size)).await {
                Ok(told) => next = told.0,
                Err(error) => break error,
            }
            assert!(next < 10_000, "it never fills up");
        };
        assert!(matches!(error, Error::Unavailable(_)), "{error}");
        says(&error, &["OOM", "counter/full"]);
    }
    let entries = store.read(&full, writer(5), EntryIndex(1), 10_000).await.unwrap();
    assert_eq!(entries.len() as u64, next - 1, "nothing of it was written");
    server.command(&["CONFIG", "SET", "maxmemory", "3mb"]);
    assert_eq!(store.suspend(&other, writer(5)).await, Ok(()));
    let woken = store.claim(&other, SHARD, writer(6)).await;
    assert_eq!(woken.map(|claimed| claimed.next), Ok(EntryIndex(2)), "whoever is suspended can be read, and deleted");
    let chunk = Chunk { first: EntryIndex(1), last: EntryIndex(3), content: Content::Blob("object".into()) };
    assert_eq!(store.move_out(&full, writer(5), chunk).await, Ok(()), "the first one into blob storage");
    assert_eq!(store.delete(&full, writer(5), EntryIndex(next)).await, Ok(()), "which makes room");
    wait_until("the memory is free", PATIENCE, || {
        server.command(&["INFO", "memory"]).lines().any(|line| {
            line.strip_prefix("used_memory:").is_some_and(|bytes| bytes.trim().parse::<u64>().unwrap() < 4_000_000)
        })
    });
    server.command(&["CONFIG", "SET", "maxmemory", "6mb"]);
    assert_eq!(store.append(one(&other, writer(6), 2, "2")).await, Ok(EntryIndex(3)));
    assert_eq!(store.claim(&full, SHARD, writer(5)).await.unwrap().next, EntryIndex(next));
}

#[tokio::test]
async fn a_server_in_cluster_mode_is_refused_at_the_opening() {
    let server = Redis::start_with(&[("cluster-enabled", "yes")]);
    let error = refused(&server).await;
    assert!(matches!(error, Error::Invalid(_)), "{error}");
    says(&error, &["Cluster mode", "127.0.0.1", "name one Redis server"]);
}

#[tokio::test]
async fn a_server_that_would_evict_records_is_refused_at_the_opening() {
    let server = Redis::start_with(&[("maxmemory-policy", "allkeys-lru")]);
    let error = refused(&server).await;
    assert!(matches!(error, Error::Invalid(_)), "{error}");
    says(&error, &["maxmemory-policy is allkeys-lru", "noeviction"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-ttl"]);
    assert_eq!(open(&server).await.unwrap().warnings(), [Warning::RedisEviction("volatile-ttl".into())]);
}

#[tokio::test]
async fn a_replica_and_a_server_that_is_away_are_unavailable() {
    let primary = Redis::start();
    let port = primary.port().to_string();
    let replica = Redis::start_with(&[("replicaof", &format!("127.0.0.1 {port}"))]);
    let error = refused(&replica).await;
    assert!(matches!(error, Error::Unavailable(_)), "{error}");
    says(&error, &["it is a replica", "name the primary"]);
    let away =
        RedisOplogStore::open(&format!("redis://:secret@127.0.0.1:{}", free_port()), &cluster(), Default::default())
            .await;
    let error = away.map(drop).expect_err("nobody is there");
    assert!(matches!(error, Error::Unavailable(_)), "{error}");
    assert!(!error.to_string().contains("secret"), "{error}");
}

#[tokio::test]
async fn wrong_credentials_and_urls_are_refused_without_showing_them() {
    let server = Redis::start_with(&[("requirepass", "right")]);
    let at = format!("127.0.0.1:{}", server.port());
    for url in [format!("redis://{at}"), format!("redis://:secret@{at}"), "http://x".into()] {
        let store = RedisOplogStore::open(&url, &cluster(), Default::default()).await.map(drop);
        for told in [store, RedisAudit::open(&url, &cluster(), Default::default()).await.map(drop)] {
            let error = told.expect_err("refused");
            assert!(matches!(error, Error::Invalid(_)), "{url}: {error}");
            assert!(!error.to_string().contains("secret") && !error.to_string().contains("right@"), "{error}");
        }
    }
    RedisOplogStore::open(&format!("redis://:right@{at}/3"), &cluster(), Default::default()).await.unwrap();
}

#[tokio::test]
async fn a8_a_server_that_does_not_sync_each_write_is_refused_unless_the_url_allows_it() {
    let server = Redis::start();
    assert_eq!(open(&server).await.unwrap().warnings(), []);

    for (setting, weak, safe, warning) in [
        ("appendfsync", "everysec", "always", Warning::RedisFsync("everysec".into())),
        ("no-appendfsync-on-rewrite", "yes", "no", Warning::RedisNoFsyncOnRewrite),
        ("appendonly", "no", "yes", Warning::RedisNoAppendOnly { save: String::new() }),
    ] {
        server.command(&["CONFIG", "SET", setting, weak]);
        let error = refused(&server).await;
        assert!(matches!(error, Error::Invalid(_)), "{error}");
        says(&error, &[&format!("set {setting} {safe}"), "allow_unsynced=true"]);

        assert_eq!(open_unsynced(&server).await.warnings(), [warning]);
        RedisAudit::open(&server.url(), &cluster(), Default::default()).await.expect("a tool may read it");
        server.command(&["CONFIG", "SET", setting, safe]);
    }
}

#[tokio::test]
async fn a8_a_server_that_hides_its_settings_is_refused_only_if_it_says_that_it_has_no_append_only_file() {
    let server = Redis::start();
    server.command(&["ACL", "SETUSER", "agents", "on", ">pw", "~*", "+@all", "-config"]);
    let url = format!("redis://agents:pw@127.0.0.1:{}", server.port());
    let store = RedisOplogStore::open(&url, &cluster(), Default::default()).await.unwrap();
    assert!(matches!(store.warnings(), [Warning::SettingsUnreadable(_)]), "{:?}", store.warnings());

    server.command(&["CONFIG", "SET", "appendonly", "no"]);
    let error = RedisOplogStore::open(&url, &cluster(), Default::default()).await.unwrap_err();
    says(&error, &["aof_enabled:0", "allow_unsynced=true"]);
}

#[tokio::test]
async fn a_store_that_another_build_has_written_is_refused() {
    let server = Redis::start();
    for (version, told) in [("4711", ["up to 4", "newer build"]), ("3", ["this build reads 4", "use the older build"])]
    {
        server.command(&["SET", "leasehold:c:schema", version]);
        let error = refused(&server).await;
        assert!(matches!(error, Error::Invalid(_)), "{error}");
        says(&error, &[version, told[0], told[1]]);
    }
    server.command(&["SET", "leasehold:c:schema", "x"]);
    says(&refused(&server).await, &["leasehold:c:schema is \"x\""]);
}

#[tokio::test]
async fn what_was_acknowledged_is_there_after_the_server_was_killed() {
    let (mut server, agent) = (Redis::start(), agent("a"));
    let store = open(&server).await.unwrap();
    fill(&store, &agent, writer(5), 3).await;
    server.kill();
    let away = store.append(one(&agent, writer(5), 4, "4")).await;
    assert!(matches!(away, Err(Error::Unavailable(_) | Error::Unknown(_))), "{away:?}");
    assert!(matches!(store.append(one(&agent, writer(5), 4, "4")).await, Err(Error::Unavailable(_))), "nobody took it");
    server.start_again();
    assert_eq!(keys(&store, &agent, writer(5)).await, ["1", "2", "3"]);
    assert_eq!(store.append(one(&agent, writer(5), 4, "4")).await, Ok(EntryIndex(5)));
}

/// F2: a server that lost everything has no record, so nobody's oplog goes on as if nothing had happened.
#[tokio::test]
async fn a_server_that_forgot_everything_fences_whoever_had_an_oplog_open() {
    let mut server = Redis::start_with(&[("appendonly", "no")]);
    let store = open_unsynced(&server).await;
    let agent = agent("a");
    assert_eq!(store.warnings(), [Warning::RedisNoAppendOnly { save: String::new() }]);
    fill(&store, &agent, writer(5), 3).await;
    server.restart();
    let mut told = store.append(one(&agent, writer(5), 4, "4")).await;
    if matches!(told, Err(Error::Unknown(_))) {
        told = store.append(one(&agent, writer(5), 4, "4")).await;
    }
    assert_eq!(told, fenced(None, writer(5)));
}

/// Its indexes begin anew, and so what is remembered of the archive layer is not what stands there now.
#[tokio::test]
async fn chunks_remembered_from_before_a_loss_are_not_read_for_those_that_are_there() {
    let (mut server, agent) = (Redis::start_with(&[("appendonly", "no")]), agent("a"));
    let store = Layered::in_list(Arc::new(open_unsynced(&server).await));
    let all = Upto { index: EntryIndex(99), least: 1 };
    fill(&store, &agent, writer(5), 3).await;
    assert_eq!(store.archive(&agent, SHARD, writer(5), all).await.unwrap().entries, 3);
    assert_eq!(keys(&store, &agent, writer(5)).await, ["1", "2", "3"]);
    server.restart();
    // The first call may meet the connection that was lost.
    let _ = store.recorded(&agent).await;
    assert_eq!(store.claim(&agent, SHARD, writer(6)).await.unwrap().next, EntryIndex(1));
    for (index, key) in (1..).zip(["new 1", "new 2", "new 3"]) {
        assert_eq!(store.append(one(&agent, writer(6), index, key)).await, Ok(EntryIndex(index + 1)));
    }
    assert_eq!(store.archive(&agent, SHARD, writer(6), all).await.unwrap().entries, 3);
    assert_eq!(keys(&store, &agent, writer(6)).await, ["new 1", "new 2", "new 3"]);
}

/// Makes connections to the port that is in it at the time; those that are there stay. Answers its own port.
async fn name_that_leads_to(target: &Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, target) = (listener.local_addr().unwrap().port(), Arc::clone(target));
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let to = target.load(Ordering::SeqCst);
            tokio::spawn(async move {
                let mut far = TcpStream::connect(("127.0.0.1", to)).await.unwrap();
                tokio::io::copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    port
}

/// A planned failover: the name leads to the new primary; the old one is its replica, and ends no connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_became_a_replica_is_left_for_the_new_one() {
    let (old, new, agent) = (Redis::start(), Redis::start(), agent("a"));
    let target = Arc::new(AtomicU16::new(old.port()));
    let url = old.url_at(name_that_leads_to(&target).await);
    let store = RedisOplogStore::open(&url, &cluster(), Default::default()).await.unwrap();
    fill(&store, &agent, writer(5), 2).await;
    new.command(&["REPLICAOF", "127.0.0.1", &old.port().to_string()]);
    let follows = || new.command(&["INFO", "replication"]).contains("master_link_status:up");
    wait_until("it has followed", PATIENCE, follows);
    target.store(new.port(), Ordering::SeqCst);
    new.command(&["REPLICAOF", "NO", "ONE"]);
    old.command(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    let told = store.append(one(&agent, writer(5), 3, "3")).await.expect_err("it takes no writes any more");
    assert!(matches!(told, Error::Unavailable(_)), "nothing was written: {told}");
    says(&told, &["read only replica"]);
    assert_eq!(store.append(one(&agent, writer(5), 3, "3")).await, Ok(EntryIndex(4)));
    assert_eq!(keys(&store, &agent, writer(5)).await, ["1", "2", "3"]);
}

#[tokio::test]
async fn scripts_that_the_server_has_forgotten_are_told_it_again() {
    let (server, agent) = (Redis::start(), agent("a"));
    let store = open(&server).await.unwrap();
    fill(&store, &agent, writer(5), 1).await;
    server.command(&["SCRIPT", "FLUSH"]);
    assert_eq!(store.append(one(&agent, writer(5), 2, "2")).await, Ok(EntryIndex(3)));
}

#[tokio::test]
async fn clusters_on_one_server_do_not_see_each_other() {
    let (server, agent) = (Redis::start(), agent("a"));
    let store = open(&server).await.unwrap();
    let other =
        RedisOplogStore::open(&server.url(), &ClusterName::new("c2").unwrap(), Default::default()).await.unwrap();
    fill(&store, &agent, writer(5), 2).await;
    assert_eq!(other.recorded(&agent).await, Ok(None));
    assert_eq!(other.running(SHARD, None, 10).await, Ok(vec![]));
    fill(&other, &agent, writer(4), 1).await;
    assert_eq!(other.delete(&agent, writer(4), EntryIndex(2)).await, Ok(()));
    assert_eq!(keys(&store, &agent, writer(5)).await, ["1", "2"]);
}

/// An agent's keys share a hash tag, whatever its name.
#[tokio::test]
async fn agents_with_braces_in_their_names_are_told_apart() {
    let server = Redis::start();
    let store = open(&server).await.unwrap();
    let names = ["k/{", "k/}", "k/{}", "k/a}:oplog", "k/a}:keys", "k/a", "k/*"].map(|name| AgentId::new(name).unwrap());
    for name in &names {
        fill(&store, name, writer(5), 1).await;
    }
    for name in &names {
        assert_eq!(keys(&store, name, writer(5)).await, ["1"]);
    }
}

/// Entries and idempotency keys share a hash with their record.
#[tokio::test]
async fn a_field_that_does_not_belong_to_an_oplog_is_found_by_the_audit() {
    let server = Redis::start();
    let store = open(&server).await.unwrap();
    let harms: [(&str, &[&str], &str); 6] = [
        ("entry", &["7", "an entry"], "field \"7\""),
        ("twin", &["02", "an entry"], "field \"02\""),
        ("word", &["word", "1"], "field \"word\""),
        ("astray", &["#astray", "9"], "field \"#astray\""),
        ("surplus", &["#surplus", "1"], "4 idempotency keys of 3 entries"),
        ("sound", &["next", "4"], ""),
    ];
    for (name, change, _) in harms {
        fill(&store, &agent(name), writer(5), 3).await;
        let key = format!("leasehold:c:{{counter/{name}}}:oplog");
        server.command(&[&["HSET", key.as_str()], change].concat());
    }
    let audit = RedisAudit::open(&server.url(), &cluster(), Default::default()).await.unwrap();
    let layers = Layers { store: &audit, blobs: None };
    let report = check(layers, &Options::default(), &mut |_| ()).await.unwrap();
    for (name, _, told) in harms {
        let agent = agent(name);
        let mut of_it = report.findings.iter().filter(|found| found.agent.as_deref() == Some(agent.as_str()));
        match told {
            "" => assert_eq!(of_it.next(), None),
            told => {
                assert!(of_it.any(|found| found.rule == Rule::Readable && found.what.contains(told)), "{report:#?}")
            }
        }
    }
}

#[tokio::test]
async fn what_cannot_be_right_is_told_with_its_place() {
    let server = Redis::start();
    let store = open(&server).await.unwrap();
    let key = |name: &str, what: &str| format!("leasehold:c:{{counter/{name}}}:{what}");
    for name in ["hole", "entry", "epoch", "type", "index"] {
        fill(&store, &agent(name), writer(5), 2).await;
    }
    server.command(&["HDEL", &key("hole", "oplog"), "1"]);
    server.command(&["HSET", &key("entry", "oplog"), "1", "nonsense"]);
    server.command(&["HSET", &key("epoch", "oplog"), "epoch", "nonsense"]);
    server.command(&["DEL", &key("type", "oplog")]);
    server.command(&["SET", &key("type", "oplog"), "text"]);
    server.command(&["HSET", &key("index", "oplog"), "next", "nonsense"]);
    for (name, part) in [
        ("hole", "entry 1 is missing"),
        ("entry", "8 bytes are no entry"),
        ("epoch", "\"nonsense\" is no number"),
        ("type", "WRONGTYPE"),
        ("index", "counter/index"),
    ] {
        let error = store.read(&agent(name), writer(5), EntryIndex(1), 10).await.expect_err("damage");
        assert!(matches!(error, Error::Corrupt { .. }), "{name}: {error}");
        says(&error, &[name, part]);
    }
    let error = store.append(one(&agent("index"), writer(5), 3, "3")).await.expect_err("damage");
    assert!(matches!(error, Error::Corrupt { .. }), "{error}");
}
