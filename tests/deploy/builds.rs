//! What each build compiles. The Makefile's binaries and the tests share one build, and a first run needs no protoc.

use crate::{output, said};
use std::collections::BTreeSet;
use std::process::Command;

/// Each package that a build needs, with its features.
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--frozen", "--prefix", "none", "--format", "{p} [{f}]"]).args(selection);
    let listed = output(cargo.current_dir(env!("CARGO_MANIFEST_DIR")));
    assert!(listed.status.success(), "{}", said(&listed));
    String::from_utf8(listed.stdout).unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_ask_for_no_feature_that_would_build_the_binaries_again() {
    let binaries = packages(&["--edges", "normal,build", "--features", "development"]);
    let tests = packages(&["--edges", "normal,build,dev", "--workspace"]);
    assert!(binaries.len() > 100, "{binaries:?}");
    let built_twice: Vec<_> = binaries.difference(&tests).collect();
    assert!(built_twice.is_empty(), "add what the tests ask of these to the feature `development`: {built_twice:#?}");
}

/// The packages of a build that compile protos, or have them compiled. `prost-build` is what runs protoc.
fn proto_compilers(selection: &[&str]) -> Vec<&'static str> {
    let built = packages(&[&["--edges", "normal,build"], selection].concat());
    let is_built = |name: &&str| built.iter().any(|package| package.starts_with(&format!("{name} v")));
    ["etcd-client", "prost-build", "protox"].into_iter().filter(is_built).collect()
}

#[test]
fn make_example_installs_no_system_package_and_compiles_no_protos() {
    let mut make = Command::new("make");
    let planned = output(make.args(["--dry-run", "example", "BIN="]).current_dir(env!("CARGO_MANIFEST_DIR")));
    assert!(planned.status.success(), "{}", said(&planned));
    let commands = String::from_utf8(planned.stdout).unwrap();
    assert!(!commands.contains("scripts/install.sh"), "{commands}");

    let (_, after_build) = commands.split_once("build --locked --profile quick --bins").unwrap();
    let (features, _) = after_build.split_once(';').unwrap();
    assert_eq!(proto_compilers(&Vec::from_iter(features.split_whitespace())), [""; 0]);
}

#[test]
fn a_service_that_uses_the_libraries_compiles_no_protos() {
    let libraries = ["--package", "leasehold-shards", "--package", "leasehold-objects", "--all-features"];
    assert_eq!(proto_compilers(&libraries), [""; 0]);
}

#[test]
fn the_default_build_has_etcd_and_compiles_only_its_protos() {
    assert_eq!(proto_compilers(&[]), ["etcd-client", "prost-build"]);
}
