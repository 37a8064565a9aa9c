//! A store's certificates and passwords are read again on reconnecting.

use super::credentials::{executor_command, write};
use crate::processes::{Place, wait_for};
use crate::replicas::{REDIRECT, Replicas};
use leasehold_harness::{Certificates, Etcd, EtcdConfig, Postgres, Redis, TlsFiles, free_port};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Gives `place` the client's copies of `files`, each with a byte order mark.
fn hand_out(place: &Place, files: &TlsFiles) {
    for (name, from) in [("ca.pem", &files.ca), ("cert.pem", &files.cert), ("key.pem", &files.key)] {
        write(place, name, &[&format!("\u{feff}{}", fs::read_to_string(from).unwrap())]);
    }
}

/// Replaces the authority, the certificate and the key.
fn renew(files: &TlsFiles) {
    let renewed = Certificates::make("renewed");
    let TlsFiles { ca, cert, key } = renewed.files();
    for (from, to) in [(ca, &files.ca), (cert, &files.cert), (key, &files.key)] {
        fs::copy(from, to).unwrap();
    }
}

fn wait_for_a_write(place: &Place, manager: &str) {
    let increment = || executor_command(place, "invoke counter/a increment --manager", &[manager]);
    wait_for("a write", || increment().status.success().then_some(()));
}

#[test]
fn a_manager_reconnects_to_etcd_with_renewed_certificates() {
    let certificates = Certificates::make("etcd");
    let files = certificates.files();
    let etcd = Etcd::start_with(&EtcdConfig { tls: Some(files.clone()), ..EtcdConfig::default() });
    let mut cluster = Replicas { store: etcd, place: Place::new() };
    let flags = [("ca", &files.ca), ("cert", &files.cert), ("key", &files.key)]
        .map(|(name, path)| format!("--set=store.{name}_file={}", path.display()));
    let manager = cluster.manager(&[REDIRECT, &flags.each_ref().map(String::as_str)].concat());
    manager.wait_to_lead();

    renew(&files);
    cluster.store.kill();
    cluster.store.restart();
    let _executor = cluster.executor(&manager.grpc, "executor-1");
    cluster.place.served(&manager.grpc, 1);
    assert!(manager.metric(r#"leasehold_certificate_expiry_timestamp_seconds{setting="store.cert_file"}"#) > 1e9);
}

#[test]
fn a_manager_logs_in_to_etcd_again_with_a_changed_password() {
    let cluster = Replicas {
        store: Etcd::start_with(&EtcdConfig::default().with_args(["--bcrypt-cost=4"])),
        place: Place::new(),
    };
    let ctl = |line: &str| cluster.store.ctl(&line.split(' ').collect::<Vec<_>>());
    for user in ["root", "manager"] {
        ctl(&format!("user add {user}:old"));
        ctl(&format!("user grant-role {user} root"));
    }
    ctl("auth enable");
    write(&cluster.place, "password", &["old"]);
    let manager =
        cluster.manager(&[REDIRECT, &["--set=store.user=manager", "--set=store.password_file=password"]].concat());
    manager.wait_to_lead();

    write(&cluster.place, "password", &["new"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let as_root = etcd_client::ConnectOptions::new().with_user("root", "old");
        let mut root = etcd_client::Client::connect(cluster.store.endpoints(), Some(as_root)).await.unwrap();
        root.user_change_password("manager", "new").await.unwrap();
    });
    let _executor = cluster.executor(&manager.grpc, "executor-1");
    cluster.place.served(&manager.grpc, 1);
}

#[test]
fn manager_and_executor_reconnect_to_postgresql_with_a_changed_passfile_and_certificates() {
    let (place, certificates) = (Place::new(), Certificates::make("server"));
    let files = certificates.files();
    let hba = "hostssl all leasehold all trust\nhostssl all guarded all md5 clientcert=verify-ca\n";
    let server = Postgres::start_with_tls(&files, hba);
    server.sql("CREATE ROLE guarded LOGIN SUPERUSER PASSWORD 'old'");
    write(&place, "passfile", &["*:*:*:guarded:old"]);
    for (name, from) in [("ca.pem", &files.ca), ("cert.pem", &files.cert), ("key.pem", &files.key)] {
        fs::copy(from, place.path().join(name)).unwrap();
    }
    let url = server.url().replace("leasehold@", "guarded@")
        + "?passfile=passfile&sslmode=verify-full&sslrootcert=ca.pem&sslcert=cert.pem&sslkey=key.pem";
    let mut manager = place.manager_with(&[&format!("--set=store.url={url}")]);
    let address = manager.address();
    let _executor = place.executor(&address, "executor-1", &[&format!("--set=oplog.url={url}")]);
    wait_for_a_write(&place, &address);

    renew(&files);
    hand_out(&place, &files);
    write(&place, "passfile", &["*:*:*:guarded:new"]);
    let data = std::path::PathBuf::from(server.sql("SHOW data_directory"));
    for file in [&files.ca, &files.cert, &files.key] {
        fs::write(data.join(file.file_name().unwrap()), fs::read(file).unwrap()).unwrap();
    }
    server.sql("ALTER ROLE guarded PASSWORD 'new'; SELECT pg_reload_conf()");
    // The manager ends with the session that holds its lock.
    server.sql(
        "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'guarded' \
         AND pid NOT IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')",
    );
    wait_for_a_write(&place, &address);
    let _second = place.executor(&address, "executor-2", &[&format!("--set=oplog.url={url}")]);
    place.served(&address, 2);
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'leasehold-manager%'";
    wait_for("both of the manager's sessions", || (server.sql(sessions) == "2").then_some(()));
}

#[test]
fn a_passfile_may_be_readable_by_its_group_as_a_mounted_secret_is() {
    let place = Place::new();
    write(&place, "passfile", &["*:*:*:me:secret"]);
    for (mode, code) in [(0o440, 0), (0o640, 0), (0o660, 78), (0o444, 78)] {
        fs::set_permissions(place.path().join("passfile"), PermissionsExt::from_mode(mode)).unwrap();
        let checked =
            place.manager(&["config", "check", "--set=store.url=postgres://me@127.0.0.1:1/x?passfile=passfile"]);
        assert_eq!(checked.status.code(), Some(code), "{mode:o}");
    }
}

#[test]
fn an_executor_reconnects_to_redis_with_a_new_authority() {
    let (place, certificates, port) = (Place::new(), Certificates::make("redis"), free_port());
    let files = certificates.files();
    let mut server = Redis::start_with(&[
        ("tls-port", &port.to_string()),
        ("tls-cert-file", files.cert.to_str().unwrap()),
        ("tls-key-file", files.key.to_str().unwrap()),
        ("tls-auth-clients", "no"),
    ]);
    fs::copy(&files.ca, place.path().join("ca.pem")).unwrap();
    let mut manager = place.manager_with(&[]);
    let (address, url) = (manager.address(), format!("--set=oplog.url=rediss://127.0.0.1:{port}"));
    let _executor = place.executor(&address, "executor-1", &[&url, "--set=oplog.ca_file=ca.pem"]);
    wait_for_a_write(&place, &address);

    renew(&files);
    hand_out(&place, &files);
    server.restart();
    wait_for_a_write(&place, &address);
}
