//! Services that hold shards through `leasehold-shards`, against the `shard-manager` binary.

use crate::dev::Dev;
use crate::processes::{Place, text, wait_for};
use crate::security::credentials;
use axum::extract::{Path, State};
use leasehold_shards::{Handler, Lease, Lost, NotMine, Refusal, Shards, join};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// A service whose state is its own name.
pub struct Named {
    pub name: &'static str,
    pub refuses: Option<u32>,
}

impl Handler for Named {
    type State = &'static str;

    async fn on_assigned(&self, lease: &Lease) -> Result<&'static str, Refusal> {
        if self.refuses == Some(lease.shard()) { Err(Refusal::elsewhere("no such database")) } else { Ok(self.name) }
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

pub async fn answer(State(shards): State<Shards<Named>>, Path(key): Path<String>) -> Result<&'static str, NotMine> {
    Ok(*shards.enter(&key)?)
}

/// Starts `h1` and `h2` with an HTTP server each, and waits until they share the shards and know each other's.
fn hosts(runtime: &Runtime, manager: &str, refuses: Option<u32>) -> [Shards<Named>; 2] {
    let start = async |name| {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let builder = join(manager).name(name).address(listener.local_addr().unwrap());
        let shards = builder.start(Named { name, refuses }).await.unwrap();
        let routes = axum::Router::new().route("/{key}", axum::routing::get(answer)).with_state(shards.clone());
        tokio::spawn(axum::serve(listener, routes).into_future());
        shards
    };
    let hosts = ["h1", "h2"].map(|name| runtime.block_on(start(name)));
    wait_for("even shares", || {
        let agreed = (0..hosts[0].shard_count()).filter(|shard| Some(*shard) != refuses).all(|shard| {
            match (hosts[0].enter_shard(shard), hosts[1].enter_shard(shard)) {
                (Ok(_), Err(other)) | (Err(other), Ok(_)) => other.owner().is_some(),
                (Ok(_), Ok(_)) | (Err(_), Err(_)) => false,
            }
        });
        (agreed && hosts[0].held().len().abs_diff(hosts[1].held().len()) <= 1).then_some(())
    });
    hosts
}

fn get(url: &str) -> String {
    text(&Command::new("curl").args(["-sS", "--noproxy", "*", "--max-time", "30", url]).output().unwrap().stdout)
}

/// Case 73.
#[test]
fn a_key_keeps_its_shard_whoever_is_there_and_shards_without_an_owner_are_reported() {
    let (place, runtime) = (Place::new(), Runtime::new().unwrap());
    let dev = Dev::start(place.path(), place.path(), &["--bare", "--shards", "8"]);
    let (manager, banner) = (dev.manager(), dev.to_try("manager  gRPC"));
    let http = banner.rsplit(' ').next().unwrap();
    let [h1, h2] = hosts(&runtime, &manager, None);
    let served = |tenant: &str| {
        let entry = wait_for(tenant, || h1.enter(tenant).or_else(|_| h2.enter(tenant)).ok());
        (entry.lease().shard(), entry.lease().epoch(), *entry)
    };
    let mut tenants: Vec<_> = ["b", "c", "d", "e", "f", "g", "h", "i"].map(|tenant| (tenant, served(tenant))).into();
    tenants.remove(2);
    tenants.insert(0, ("a", served("a")));
    for (tenant, before) in &tenants {
        assert_eq!(served(tenant), *before);
        let found: serde_json::Value = serde_json::from_str(&get(&format!("{http}/v1/where/{tenant}"))).unwrap();
        assert!(found["shard"] == before.0 && found["owner"]["name"] == before.2, "{found} {before:?}");
    }

    assert!(place.manager(&["drain", "h1", "--manager", &manager]).status.success());
    wait_for("h2 to hold everything", || (h2.held().len() == 8).then_some(()));
    assert!(tenants.iter().all(|(tenant, before)| served(tenant).0 == before.0));
    runtime.block_on(h2.leave()).unwrap();
    let status = wait_for("status to name the shards", || {
        Some(place.manager(&["status", "--manager", &manager])).filter(|it| text(&it.stdout).contains("(shards 0-7)"))
    });
    assert!(status.status.code() == Some(1) && text(&status.stdout).contains("is draining"), "{status:?}");
    assert!(get(&format!("{http}/metrics")).contains("leasehold_shards{state=\"unassigned\"} 8"));
}

#[test]
fn dev_bare_says_what_to_join_and_asks_for_no_rust() {
    let place = Place::new();
    let dev = Dev::start(place.path(), place.path(), &["--bare"]);
    let advice = dev.to_try("your service,");
    assert!(advice.contains(&dev.manager()) && !advice.contains("cargo"), "{advice}");
}

#[test]
fn the_lookup_that_dev_suggests_works_when_every_path_is_a_key() {
    let (place, runtime) = (Place::new(), Runtime::new().unwrap());
    let dev = Dev::start(place.path(), place.path(), &["--bare", "--shards", "8", "--key", "path:/{key}"]);
    let _hosts = hosts(&runtime, &dev.manager(), None);
    let command = dev.to_try("/v1/where/");
    let url = command.rsplit(' ').next().unwrap();
    wait_for("an owner", || serde_json::from_str::<serde_json::Value>(&get(url)).ok()?["owner"].get("name").cloned());
}

/// Case 74.
#[test]
fn keys_of_a_shard_that_all_refuse_are_answered_by_nobody_else() {
    const REFUSED: u32 = 5;
    let (place, runtime) = (Place::new(), Runtime::new().unwrap());
    // With a long lease the refused shard is not offered again during the test.
    let mut process = place.manager_with(&["--set", "cluster.shard_count=24", "--set", "lease.duration=1h"]);
    let manager = process.address();
    let [h1, h2] = hosts(&runtime, &manager, Some(REFUSED));
    wait_for("both to refuse", || {
        let status = place.manager(&["status", "--manager", &manager]);
        let reported = status.status.code() == Some(1) && text(&status.stdout).contains("is refused by every");
        (reported && h1.enter_shard(REFUSED).unwrap_err().reason() == "SHARD_UNASSIGNED").then_some(())
    });

    let keys: Vec<_> = (0..1000).map(|number| format!("key-{number}")).collect();
    let known = keys.iter().filter_map(|key| h1.owner_of(key)).find(|owner| owner.name == "h1").unwrap().address;
    let program = format!(
        "from follow_owner import call; from concurrent.futures import ThreadPoolExecutor as Pool\n\
         for answer in Pool(64).map(lambda n: call('{known}', f'/key-{{n}}'), range(1000)): print(*answer)"
    );
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");
    let python = Command::new("python3").args(["-B", "-c", &program]).current_dir(examples).output().unwrap();
    let answers = text(&python.stdout);
    assert_eq!(answers.lines().count(), 1000, "{}", text(&python.stderr));

    let mut unassigned = 0;
    for (key, answer) in keys.iter().zip(answers.lines()) {
        let admitted: Vec<_> = [&h1, &h2].iter().filter_map(|host| Some(*host.enter(key).ok()?)).collect();
        if h1.shard_of(key) == REFUSED {
            let (began, patience) = (Instant::now(), Duration::from_millis(5));
            assert_eq!(runtime.block_on(h1.enter_within(key, patience)).unwrap_err().reason(), "SHARD_UNASSIGNED");
            assert!(began.elapsed() >= patience && admitted.is_empty() && h1.owner_of(key).is_none());
            assert!(answer.starts_with("503") && answer.contains("SHARD_UNASSIGNED"), "{key}: {answer}");
            unassigned += 1;
        } else {
            let owner = h1.owner_of(key).unwrap().name;
            assert_eq!(answer, format!("200 {owner}"), "{key}");
            assert_eq!(admitted, [owner]);
        }
    }
    assert!(unassigned > 0);
}

#[test]
fn a_service_joins_a_secured_cluster_only_with_its_certificate_and_token() {
    let (place, runtime) = (credentials::place(), Runtime::new().unwrap());
    let mut manager = place.manager_with(&credentials::MEMBER);
    let file = |name| place.path().join(name);
    let start =
        |builder: leasehold_shards::Builder| runtime.block_on(builder.start(Named { name: "h1", refuses: None }));
    let trusting = join(manager.address()).name("h1").tls_ca_file(file("certs/ca.pem")).tls_server_name("node.test");
    let certified = trusting.clone().tls_certificate(file("certs/node.pem"), file("certs/node.key"));
    for lacking in [trusting.join_token_file(file("join")), certified.clone()] {
        assert!(matches!(start(lacking), Err(leasehold_shards::Error::Rejected(_))));
    }
    let shards = start(certified.join_token_file(file("join"))).unwrap();
    wait_for("its shards and the routing table", || shards.enter("a").ok().and(shards.owner_of("a")));
}
