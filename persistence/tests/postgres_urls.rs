//! URLs as libpq and providers write them, for the manager's store and for oplogs.

use crate::cluster_postgres_access::{HBA, open, refused};
use crate::writes::{SHARDS, count};
use leasehold_harness::{Certificates, Postgres};
use leasehold_model::ClusterName;
use leasehold_persistence::cluster::PostgresClusterStore;
use leasehold_persistence::{StateStore, StoreUrl, oplog};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::time::{Duration, Instant};

const ECDSA: &str = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1";
const GUARDED: &str = "CREATE ROLE guarded LOGIN SUPERUSER PASSWORD 'hunter2'";

/// Opens both stores, for a new cluster.
async fn works(url: &str) -> PostgresClusterStore {
    let cluster = ClusterName::new(format!("c{}", uuid::Uuid::new_v4().as_fields().0)).unwrap();
    let store = PostgresClusterStore::open(url, &cluster, Default::default()).await.expect(url);
    store.load(&cluster, count(SHARDS)).await.expect(url);
    oplog::open(&StoreUrl::Postgres(url.to_owned()), &cluster, Duration::from_secs(60)).await.expect(url);
    store
}

fn login(server: &Postgres, login: &str, query: &str) -> String {
    format!("{}?{query}", server.url().replace("leasehold@", &format!("{login}@")))
}

#[tokio::test]
async fn a_providers_url_works_as_it_is_pasted_and_names_the_sessions() {
    let query = "sslmode=require&channel_binding=require&connect_timeout=30&application_name=my%20shop&gssencmode=disable\
                 &keepalives=1&keepalives_idle=30&keepalives_interval=10&keepalives_count=5";
    // The server checks the binding, whose hash function depends on the signature.
    for key in [ECDSA, &format!("{ECDSA} -sha384"), "-newkey rsa:2048", "-newkey rsa:2048 -sha512"] {
        let server = Postgres::start_with_tls(&Certificates::self_signed(key).files(), HBA);
        server.sql(GUARDED);
        let _store = works(&login(&server, "guarded:hunter2", query)).await;
        let sessions = "SELECT DISTINCT application_name, ssl FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) \
                        WHERE usename = 'guarded'";
        assert_eq!(server.sql(sessions), "my shop|t");
        refused(&login(&server, "guarded:hunter3", query), &["28P01"]).await;
    }
}

#[tokio::test]
async fn channel_binding_require_refuses_every_login_that_is_not_bound() {
    let hba = "host all leasehold all trust\nhost all guarded all password\n";
    let (encrypted, plain) = (Postgres::start_with_tls(&Certificates::make("db").files(), hba), Postgres::start());
    encrypted.sql(GUARDED);
    for (server, user, why) in [
        (&encrypted, "leasehold", "does not offer it"),
        (&encrypted, "guarded:hunter2", "does not offer it"),
        (&plain, "leasehold", "has no TLS"),
    ] {
        refused(&login(server, user, "channel_binding=require"), &["channel_binding=require", why]).await;
        works(&login(server, user, "channel_binding=prefer")).await;
    }
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_only_if_sslrootcert_has_it() {
    let (own, other) = (Certificates::self_signed(ECDSA), Certificates::self_signed(ECDSA));
    let server = Postgres::start_with_tls(&own.files(), HBA);
    let url = |host: &str, mode: &str, root: &Certificates| {
        format!("{}?sslmode={mode}&sslrootcert={}", server.url().replace("127.0.0.1", host), root.files().ca.display())
    };
    works(&url("localhost", "verify-ca", &own)).await;
    works(&url("127.0.0.1", "verify-full", &own)).await;
    refused(&url("localhost", "verify-full", &own), &["does not name localhost"]).await;
    refused(&url("localhost", "verify-ca", &other), &["is not trusted"]).await;
}

#[tokio::test]
async fn t10_require_auth_refuses_a_server_that_asks_for_another_method() {
    let hba = "host all leasehold all trust\nhost all guarded all scram-sha-256\nhost all plain all password\n";
    let server = Postgres::start_with_tls(&Certificates::make("db").files(), hba);
    server.sql(GUARDED);
    server.sql(&GUARDED.replace("guarded", "plain"));

    for (user, method) in [("leasehold", "none"), ("guarded:hunter2", "scram-sha-256"), ("plain:hunter2", "password")] {
        works(&login(&server, user, &format!("require_auth=md5,{method}"))).await;
        refused(&login(&server, user, &format!("require_auth=!{method}")), &["require_auth", method]).await;
    }
}

#[tokio::test]
async fn t11_all_stores_of_a_process_share_the_pause_after_a_refused_login() {
    let server = Postgres::start_with_tls(&Certificates::make("db").files(), HBA);
    server.sql(GUARDED);
    let wrong = login(&server, "guarded:hunter3", "");
    let cluster = ClusterName::new("c").unwrap();

    let began = Instant::now();
    for _ in 0..20 {
        refused(&wrong, &["password refused", "28P01"]).await;
        assert!(oplog::open(&StoreUrl::Postgres(wrong.clone()), &cluster, Duration::from_secs(60)).await.is_err());
    }
    let allowed = 1 + (began.elapsed().as_secs() + 1).ilog2() as usize;
    works(&login(&server, "guarded:hunter2", "")).await;

    let logins = server.log().matches("password authentication failed").count();
    assert!((1..=allowed).contains(&logins), "{logins} logins, but at most {allowed} are allowed");
}

#[tokio::test]
async fn connect_timeout_bounds_the_wait_for_a_silent_host() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let error = open(&format!("postgres://me@{}/x?connect_timeout=1", silent.local_addr().unwrap())).await.unwrap_err();
    assert!(error.to_string().contains("no answer within 1s"), "{error}");
}

#[tokio::test]
async fn a_password_may_have_any_character() {
    let server = Postgres::start_with_tls(&Certificates::make("db").files(), HBA);
    server.sql(GUARDED);
    let set = |password: &str| server.sql(&format!("ALTER ROLE guarded PASSWORD $x${password}$x$"));
    // SCRAM's normalization changes the second, and refuses the last two.
    for password in [&(' '..='~').collect::<String>(), "\u{2168}\u{a0}ü", "tab\tü", "key🔑"] {
        set(password);
        works(&login(&server, &format!("guarded:{}", utf8_percent_encode(password, NON_ALPHANUMERIC)), "")).await;
    }
    let unencoded = "a#b@c:d,e[f] +g%\\";
    set(unencoded);
    works(&login(&server, &format!("guarded:{unencoded}"), "")).await;
    works(&login(&server, "guarded", &format!("password={unencoded}"))).await;
    set("hunter%41");
    refused(&login(&server, "guarded:hunter%41", ""), &["percent-encoded"]).await;
}

#[tokio::test]
async fn a_schema_made_beforehand_needs_no_create_on_the_database() {
    let server = Postgres::start();
    server.sql("CREATE ROLE plain LOGIN");
    refused(&login(&server, "plain", ""), &["permission denied for database"]).await;
    server.sql(
        "CREATE SCHEMA leasehold AUTHORIZATION plain; CREATE SCHEMA leasehold_oplogs; \
         GRANT USAGE, CREATE ON SCHEMA leasehold_oplogs TO plain",
    );
    works(&login(&server, "plain", "")).await;
}
