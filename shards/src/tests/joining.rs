//! Options, refused registrations and the identity file.

use super::service::{Script, Service, Step};
use super::world::{LEASE, MOMENT, cluster};
use crate::{Builder, Error, Lost, join};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use tokio::time::sleep;

#[tokio::test]
async fn a_wrong_option_is_named_and_so_is_a_manager_that_does_not_answer() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let manager = silent.local_addr().unwrap();
    let short = Duration::from_millis(50);
    let good = || join(manager).address("[::1]:8080").join_timeout(short).call_timeout(short);
    for (option, builder) in [
        ("managers", join("")),
        ("managers", join(format!("http://{manager}"))),
        ("address", join(manager)),
        ("address", good().address("0.0.0.0:8080")),
        ("name", good().name("a b")),
        ("weight", good().weight(0)),
        ("grace", good().grace(Duration::MAX)),
        ("clock_allowance_ppm", good().clock_allowance_ppm(u32::MAX)),
    ] {
        let error = builder.start(Service::default()).await.unwrap_err();
        assert!(matches!(&error, Error::InvalidOption(text) if text.starts_with(option)), "{option}: {error}");
    }
    let error = tokio::spawn(good().start(Service::default())).await.unwrap().unwrap_err();
    assert!(matches!(&error, Error::Unreachable(text) if text.contains(&manager.to_string())), "{error}");
}

#[test]
fn a_final_refusal_ends_start_or_run_until() {
    cluster(1, async |world| {
        let error = world.start_with("h1", Script::default(), |it| it.shard_count(2)).await.err().unwrap();
        assert!(matches!(&error, Error::Rejected(text) if text.contains("shard count")), "{error}");
        let old = world.start("h1", Script::default()).await;
        old.holds(1, LEASE).await;
        let new = world.start("h1", Script::default()).await;
        let error = old.shards.run_until(sleep(LEASE)).await.unwrap_err();
        assert!(matches!(&error, Error::Rejected(text) if text.contains("same name")), "{error}");
        new.holds(1, MOMENT).await;
        assert!(matches!(world.journal.steps()[2], Step::Revoked | Step::Lost(Lost::LeaseEnded)));
    });
}

#[test]
fn a_restart_with_the_identity_file_does_not_wait_for_the_lease() {
    cluster(4, async |world| {
        let folder = tempfile::tempdir().unwrap();
        let options = |builder: Builder| builder.identity_file(folder.path().join("id"));
        for epoch in 1..=3 {
            let h1 = world.start_with("h1", Script::default(), options).await.unwrap();
            h1.holds(4, MOMENT).await;
            assert_eq!(h1.shards.held()[0].epoch(), epoch);
            h1.kill().await;
        }
    });
}

/// S1: only the lock on the same file proves that a process has ended.
#[test]
fn a_locked_copied_or_foreign_identity_file_deregisters_nobody() {
    cluster(1, async |world| {
        let folder = tempfile::tempdir().unwrap();
        let path = |file: &str| folder.path().join(file);
        let start =
            async |name, file| world.start_with(name, Script::default(), |it| it.identity_file(path(file))).await;
        let h1 = start("h1", "id").await.unwrap();
        h1.holds(1, LEASE).await;
        for copy in ["copy", "foreign", "public"] {
            fs::copy(path("id"), path(copy)).unwrap();
        }
        fs::write(path("foreign"), "precious").unwrap();
        fs::set_permissions(path("public"), fs::Permissions::from_mode(0o644)).unwrap();
        for (file, why) in [("id", "has locked it"), ("foreign", "not an identity file"), ("public", "mode 600")] {
            let error = start("h2", file).await.err().unwrap();
            assert!(error.to_string().contains(why), "{error}");
        }
        let _h2 = start("h2", "copy").await.unwrap();
        sleep(LEASE).await;
        assert_eq!(world.journal.steps(), [Step::Begin, Step::Loaded]);
    });
}
