//! A process checks its own certificate, and says why one is refused.

use super::client::Client;
use super::credentials::{self, CA, CERT, KEY, MEMBER, MUTUAL};
use super::credentials::{executor_command, log_lines, manager_command, member_with, read, succeeded, write};
use crate::library::Named;
use crate::processes::{Place, Process, free_address, refused, wait_for};
use leasehold::certificates::{Authority, valid_for};
use leasehold_shards::{Error, join};
use std::ops::Range;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::Runtime;

const EXPIRY: &str = "leasehold_certificate_expiry_timestamp_seconds";

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

fn issue(place: &Place, name: &str, hosts: &[&str], validity: Range<SystemTime>) {
    Authority::open(&place.path().join("certs")).unwrap().issue(name, hosts, validity).unwrap();
}

/// Has the usual credentials, and a certificate for each mistake.
fn place() -> Place {
    let place = credentials::place();
    issue(&place, "expired", &["127.0.0.1"], at(0)..at(1_000_000_000));
    issue(&place, "early", &["127.0.0.1"], at(4_000_000_000)..at(4_100_000_000));
    issue(&place, "elsewhere", &["elsewhere.test"], valid_for(1));
    issue(&place, "client", &[], valid_for(1));
    let other = Authority::create(&place.path().join("other"), valid_for(1)).unwrap();
    other.issue("node", &["127.0.0.1"], valid_for(1)).unwrap();
    let server_only = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=server \
        -CA certs/ca.pem -CAkey certs/ca.key -keyout certs/server.key -out certs/server.pem \
        -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth -addext subjectAltName=IP:127.0.0.1";
    succeeded(&Command::new("openssl").args(server_only.split(' ')).current_dir(place.path()).output().unwrap());
    place
}

/// Puts the certificate with this path and no extension where [`CERT`] and [`KEY`] point.
fn install(place: &Place, name: &str) {
    for extension in ["key", "pem"] {
        write(place, &format!("certs/node.{extension}"), &[&read(place, &format!("{name}.{extension}"))]);
    }
}

#[track_caller]
fn ends_with_77(mut process: Process, says: &str) {
    assert_eq!(process.ended().code(), Some(77), "{}", process.log());
    assert!(process.log().contains(says), "{says} is missing in: {}", process.log());
}

#[test]
fn a_certificate_that_peers_would_refuse_fails_the_check_and_the_start_of_every_role() {
    let (place, nobody) = (place(), free_address());
    for (name, says) in [
        ("certs/expired", "expired at 2001-09-09T01:46:40Z; renew it"),
        ("certs/early", "is not valid before 2096"),
        ("certs/server", "does not allow client authentication"),
        ("certs/client", "does not allow server authentication"),
    ] {
        install(&place, name);
        refused(&manager_command(&place, "config check", &MEMBER), 77, &["tls.cert_file", says]);
        refused(&executor_command(&place, "config check", &MEMBER), 77, &[says]);
        refused(&executor_command(&place, "config --route check", &MEMBER), 77, &[says]);
        ends_with_77(place.manager_with(&MEMBER), says);
        ends_with_77(place.executor(&nobody, "executor-1", &MEMBER), says);
        ends_with_77(credentials::gateway(&place, &nobody, &MEMBER), says);
    }
}

#[test]
fn a_member_does_not_start_unless_its_certificate_names_what_others_dial() {
    let (place, nobody, says) = (place(), free_address(), "does not name 127.0.0.1");
    install(&place, "certs/elsewhere");
    refused(&executor_command(&place, "config check", &MEMBER), 77, &[says, "elsewhere.test"]);
    ends_with_77(place.executor(&nobody, "executor-1", &MEMBER), says);
    let tunnels = format!("--set=tunnels.address={}", free_address());
    ends_with_77(credentials::gateway(&place, &nobody, &member_with(&[&tunnels])), says);
    let etcd = format!("--set=store.url=etcd:http://{nobody}");
    ends_with_77(place.manager_with(&member_with(&[&etcd, "--set=leadership.standby_grpc=redirect"])), says);
    ends_with_77(place.manager_with(&member_with(&["--set=tls.server_name=node.test"])), "does not name node.test");
    for fine in ["tls.server_name=elsewhere.test", "executor.address=elsewhere.test:1", "executor.via=gateway.test:1"] {
        succeeded(&executor_command(&place, "config check", &member_with(&["--set", fine])));
    }
}

#[test]
fn without_mutual_tls_a_gateway_may_have_a_public_certificate_and_gets_a_warning() {
    let place = place();
    for name in ["certs/server", "other/node"] {
        install(&place, name);
        let said = succeeded(&executor_command(&place, "config --route check", &[CA, CERT, KEY]));
        assert!(said.contains("warning: tls.cert_file"), "{said}");
    }
}

#[test]
fn processes_that_trust_only_each_others_authority_warn_and_serve() {
    let place = place();
    let ours = ["--set=tls.ca_file=other/ca.pem", CERT, KEY, MUTUAL];
    let theirs = [CA, "--set=tls.cert_file=other/node.pem", "--set=tls.key_file=other/node.key", MUTUAL];
    let mut manager = place.manager_with(&ours);
    let executor = place.executor(&manager.address(), "executor-1", &theirs);
    let gateway = credentials::gateway(&place, &manager.address(), &theirs);
    let status = format!("status --manager {}", manager.address());
    wait_for("every shard to be served", || manager_command(&place, &status, &theirs).status.success().then_some(()));
    for mut process in [gateway, executor, manager] {
        process.wait_for_log("through their own CA files");
        assert!(process.is_running());
    }
}

#[test]
fn a_server_that_trusts_only_its_clients_authority_needs_only_a_valid_server_certificate() {
    let (place, flags) = (place(), ["--set=tls.ca_file=other/ca.pem", CERT, KEY, MUTUAL]);
    let check = |name| {
        install(&place, name);
        [manager_command(&place, "config check", &flags), executor_command(&place, "config --route check", &flags)]
    };
    for output in check("certs/server") {
        assert!(succeeded(&output).contains("warning: tls.cert_file"));
    }
    for (name, says) in [("certs/expired", "expired at"), ("certs/client", "server authentication")] {
        check(name).iter().for_each(|output| refused(output, 77, &[says]));
    }
    // Callers can trust a self-signed one, but members cannot.
    let [manager, gateway] = check("certs/ca");
    assert!(succeeded(&gateway).contains("warning: tls.cert_file"));
    refused(&manager, 77, &["is an authority's certificate"]);
    refused(&executor_command(&place, "config check", &MEMBER), 77, &["is an authority's certificate"]);
}

#[test]
fn a_certificate_of_another_authority_never_replaces_a_verified_server_certificate() {
    let place = place();
    install(&place, "certs/server");
    let mut manager = place.manager_with(&[CA, CERT, KEY]);
    let address = manager.address();
    install(&place, "other/node");
    log_lines(&manager, "error", "who signs it");
    succeeded(&manager_command(&place, "executors", &["--manager", &address, CA]));
}

#[test]
fn a_bad_certificate_never_replaces_a_good_one_and_the_metric_shows_the_one_in_use() {
    let (place, runtime) = (place(), Runtime::new().unwrap());
    issue(&place, "node", &["127.0.0.1"], at(0)..at(4_000_000_000));
    let mut manager = place.manager_with(&[CA, CERT, KEY]);
    let mut executor = place.executor(&manager.address(), "executor-1", &[CA, CERT, KEY]);
    let mut gateway = credentials::gateway(&place, &manager.address(), &[CA, CERT, KEY]);
    let ports =
        [executor.logged("serving", "http"), manager.logged("serving", "http"), gateway.logged("routing", "http")];
    // Each scrape makes a new connection, which verifies the certificate.
    let shows = |http: &str, sample: &str| {
        let answer = runtime.block_on(Client::tls(place.path(), None).send(http, "/metrics", &[])).unwrap();
        let body = runtime.block_on(axum::body::to_bytes(answer.into_body(), 1 << 20)).unwrap();
        String::from_utf8_lossy(&body).contains(&format!("{EXPIRY}{sample}"))
    };
    install(&place, "certs/expired");
    log_lines(&executor, "error", "expired at");
    assert!(ports.iter().all(|http| shows(http, r#"{setting="tls.ca_file"}"#)));
    for (name, says) in [
        ("other/node", "who signs it"),
        ("certs/server", "client authentication"),
        ("certs/elsewhere", "does not name"),
    ] {
        install(&place, name);
        log_lines(&executor, "error", says);
        assert!(shows(&ports[0], r#"{setting="tls.cert_file"} 4000000000"#), "{name}");
    }
    // Its issuer's clock is ahead. It is taken once it is valid, though the file does not change again.
    issue(&place, "node", &["127.0.0.1"], SystemTime::now() + Duration::from_secs(3)..at(4_100_000_000));
    wait_for("the renewal", || shows(&ports[0], r#"{setting="tls.cert_file"} 4100000000"#).then_some(()));
}

#[test]
fn whoever_shows_a_certificate_that_the_peer_refuses_ends_with_77_and_the_cause() {
    let place = place();
    let mut manager = place.manager_with(&[CA, CERT, KEY, MUTUAL]);
    let (address, tunnels) = (manager.address(), free_address());
    let accepting = format!("--set=tunnels.address={tunnels}");
    let mut gateway = credentials::gateway(&place, &address, &[CA, CERT, KEY, MUTUAL, &accepting]);
    // Its own check passes: it trusts both authorities, and the cluster only one.
    write(&place, "both.pem", &[&read(&place, "certs/ca.pem"), &read(&place, "other/ca.pem")]);
    let flags =
        ["--set=tls.ca_file=both.pem", "--set=tls.cert_file=other/node.pem", "--set=tls.key_file=other/node.key"];
    let says = "add its authority to the peer's CA file";
    for line in ["status", "drain executor-1"] {
        refused(
            &manager_command(&place, &format!("{line} --manager {address},{}", free_address()), &flags),
            77,
            &[says],
        );
    }
    for target in [format!("--manager {address}"), format!("--gateway {}", gateway.logged("routing", "grpc"))] {
        refused(&executor_command(&place, &format!("invoke counter/a get {target}"), &flags), 77, &[says]);
    }
    ends_with_77(place.executor(&address, "executor-1", &flags), says);
    let via = format!("--set=executor.via={tunnels}");
    ends_with_77(place.executor(&address, "executor-2", &[&flags[..], &[&via]].concat()), says);
    ends_with_77(credentials::gateway(&place, &address, &flags), says);
}

#[test]
fn a_command_that_refuses_the_servers_certificate_ends_with_77_and_the_cause() {
    let place = place();
    install(&place, "certs/ca");
    let mut manager = place.manager_with(&[CERT, KEY]);
    let status = manager_command(&place, "status", &["--manager", &manager.address(), CA]);
    refused(&status, 77, &["is an authority's certificate", "shard-manager tls cert"]);
}

#[test]
fn running_members_outlast_a_manager_whose_certificate_they_refuse() {
    let (place, address) = (place(), free_address());
    let mut manager = place.manager_at(&address, &[CERT, KEY, CA]);
    let mut executor = place.executor(&manager.address(), "executor-1", &[CERT, KEY, CA]);
    let mut gateway = credentials::gateway(&place, &address, &[CA]);
    let invoke = format!("invoke counter/a get --timeout 60s --gateway {}", gateway.logged("routing", "grpc"));
    succeeded(&executor_command(&place, &invoke, &[]));
    manager.kill();
    manager = place.manager_at(&address, &["--set=tls.cert_file=other/node.pem", "--set=tls.key_file=other/node.key"]);
    executor.wait_for_log("certificate");
    manager.kill();
    let _manager = place.manager_at(&address, &[CERT, KEY, CA]);
    succeeded(&executor_command(&place, &invoke, &[]));
    assert!(executor.is_running() && gateway.is_running());
}

#[test]
fn a_library_host_is_told_why_its_certificate_is_refused_and_shows_its_expiry() {
    let (place, runtime) = (place(), Runtime::new().unwrap());
    let mut manager = place.manager_with(&[CA, CERT, KEY, MUTUAL]);
    let builder = join(manager.address()).name("h1").tls_ca_file(place.path().join("certs/ca.pem"));
    let start = |name: &str| {
        let [cert, key] = ["pem", "key"].map(|extension| place.path().join(name).with_extension(extension));
        runtime.block_on(builder.clone().tls_certificate(cert, key).start(Named { name: "h1", refuses: None }))
    };
    let error = start("certs/expired").err().unwrap();
    assert!(matches!(&error, Error::InvalidOption(why) if why.contains("expired at")), "{error:?}");
    for (name, says) in [("other/node", "the peer's CA file"), ("certs/server", "client authentication")] {
        let error = start(name).err().unwrap();
        assert!(matches!(&error, Error::Rejected(why) if why.contains(says)), "{error:?}");
    }
    assert!(start("certs/client").unwrap().metrics().contains(EXPIRY));
}

#[test]
fn an_expired_certificate_for_a_store_fails_the_check() {
    let place = place();
    let etcd = "config check --set=store.url=etcd:https://127.0.0.1:1 --set=store.ca_file=certs/ca.pem \
        --set=store.cert_file=certs/expired.pem --set=store.key_file=certs/expired.key";
    refused(&manager_command(&place, etcd, &[]), 78, &["store.cert_file", "expired at"]);
    let postgres = "--set=oplog.url=postgres://me@127.0.0.1:1/x?sslcert=certs/expired.pem&sslkey=certs/expired.key";
    refused(&executor_command(&place, "config check", &[postgres]), 78, &["sslcert", "expired at"]);
}
