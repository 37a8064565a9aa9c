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
fn the_carts_example_is_one_file_of_fewer_than_120_lines_of_at_most_120_columns() {
    let example = include_str!("../../../examples/carts.rs");
    assert!(example.lines().count() < 120);
    assert_eq!(example.lines().find(|line| line.chars().count() > 120), None);
    for hides_lines in ["mod ", "include", "rustfmt::skip"] {
        assert!(!example.contains(hides_lines), "the example has `{hides_lines}`");
    }
}
