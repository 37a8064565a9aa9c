//! The patches of `tests/bugs` still fit the source, and a checker looks for each.

use crate::{files, read, root};
use std::io::Write;
use std::process::{Command, Stdio};

/// The patches, in the order of their names.
fn patches() -> Vec<String> {
    let mut patches = files(&[".patch"]);
    patches.retain(|file| file.starts_with("tests/bugs/"));
    patches.sort();
    assert!(!patches.is_empty());
    patches
}

/// What git has against `patch`, if anything. Changes no file.
fn objection(patch: &str) -> Option<String> {
    let mut git = Command::new("git");
    git.args(["apply", "--check", "--unidiff-zero"]).current_dir(root());
    let mut git = git.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("git is installed");
    git.stdin.take().unwrap().write_all(patch.as_bytes()).unwrap();
    let output = git.wait_with_output().unwrap();
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn every_patch_applies_alone_and_with_the_others() {
    let patches = patches();
    let stale: Vec<_> = patches.iter().filter_map(|file| Some((file, objection(&read(file))?))).collect();
    assert!(stale.is_empty(), "see \"Planted bugs\" in docs/internals/testing.md: {stale:#?}");
    assert_eq!(objection(&patches.iter().map(|file| read(file)).collect::<String>()), None);
}

#[test]
fn every_bug_is_guarded_by_its_name_and_listed_by_a_checker_and_the_docs() {
    let (model, simulation) = (read("tests/model/src/bug.rs"), read("tests/simulation/src/bugs.rs"));
    let (calls, docs) = (read("tests/bugs/calls.sh"), read("docs/internals/testing.md"));
    for file in patches().iter().filter(|file| !file.ends_with("/switch.patch")) {
        let name = file.trim_start_matches("tests/bugs/").trim_end_matches(".patch");
        assert!(read(file).contains(&format!("planted(\"{name}\")")), "{file} asks for another name");
        let listed = model.contains(&format!(" {name}, \"")) || simulation.contains(&format!("(\"{name}\", "));
        assert!(listed || calls.split([' ', '(', ')']).any(|word| word == name), "no checker looks for {name}");
        assert!(docs.contains(&format!("`{name}`")), "docs/internals/testing.md lacks {name}");
    }
}
