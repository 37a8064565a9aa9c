//! THIRD-PARTY-NOTICES.txt lists the crates that the binaries are built from. `make trial NAME=licenses` checks its whole text.

use crate::{read, root};
use std::collections::BTreeSet;
use std::process::Command;

const ADVICE: &str = "run `make notices`, and commit THIRD-PARTY-NOTICES.txt";

/// The first two words of a line: a crate's name and version.
fn name_and_version(line: &str) -> (String, String) {
    let mut words = line.split(' ');
    (words.next().unwrap().into(), words.next().unwrap().trim_start_matches('v').into())
}

fn listed() -> BTreeSet<(String, String)> {
    let notices = read("THIRD-PARTY-NOTICES.txt");
    notices.lines().filter_map(|line| line.strip_prefix("crate ")).map(name_and_version).collect()
}

/// What this machine's binaries link, without the workspace's crates. Cargo.lock does not tell them from test tools.
fn shipped() -> BTreeSet<(String, String)> {
    let tree = Command::new(option_env!("CARGO").unwrap_or("cargo"))
        .args(["tree", "--frozen", "--package=leasehold", "--edges=normal,no-proc-macro"])
        .args(["--prefix=none", "--color=never"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let crates = String::from_utf8(tree.stdout).unwrap();
    let ours = format!("({}", root().canonicalize().unwrap().display());
    crates.lines().filter(|line| !line.contains(&ours)).map(name_and_version).collect()
}

#[test]
fn the_notices_list_every_crate_that_is_built_in() {
    let (shipped, listed) = (shipped(), listed());
    assert!(shipped.iter().any(|(name, _)| name == "tokio"), "cargo tree was misread: {shipped:?}");
    let missing: Vec<_> = shipped.difference(&listed).collect();
    assert!(missing.is_empty(), "the notices lack {missing:?}: {ADVICE}");
}

/// This also finds a new version of a crate that only another platform uses.
#[test]
fn every_crate_in_the_notices_is_in_the_lock_file() {
    let (lock, mut stale) = (read("Cargo.lock"), listed());
    stale.retain(|(name, version)| !lock.contains(&format!("name = \"{name}\"\nversion = \"{version}\"\n")));
    assert!(stale.is_empty(), "Cargo.lock lacks {stale:?}: {ADVICE}");
}
