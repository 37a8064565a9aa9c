//! What a newcomer compiles and copies.

use std::collections::BTreeSet;
use std::process::Command;

#[test]
fn at_most_150_packages_and_no_database_client_or_web_framework_are_below_the_library() {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--package", "leasehold-shards", "--edges", "normal,build", "--prefix", "none"])
        // A user's build does not get the features that the rest of this workspace asks for.
        .env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION")
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    let packages: BTreeSet<Vec<_>> = tree.lines().skip(1).map(|line| line.split(' ').take(2).collect()).collect();
    let has = |name| packages.iter().any(|package| package[0] == name);
    assert!(has("leasehold-model") && packages.len() <= 150, "{} packages: {packages:?}", packages.len());
    for name in ["leasehold-persistence", "leasehold-config", "sqlx", "redis", "etcd-client", "object_store", "axum"] {
        assert!(!has(name), "the library depends on {name}");
    }
}

#[test]
fn the_example_has_fewer_than_120_lines() {
    assert!(include_str!("../../../examples/carts.rs").lines().count() < 120);
}
