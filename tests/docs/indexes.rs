//! The indexes of tests are complete and name only what exists.

use crate::{files, is_word, quoted, read, root};
use std::collections::BTreeSet;

/// The cells of each table row, without the headers.
fn rows(text: &str) -> Vec<Vec<&str>> {
    let rows = text.lines().filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
    rows.filter(|row| !row.ends_with("| Test") && !row.starts_with("---"))
        .map(|row| row.split(" | ").collect())
        .collect()
}

/// The names that follow `keyword` in `source`.
fn defined<'a>(source: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    source.split(keyword).skip(1).filter_map(|rest| rest.split(|c| !is_word(c)).next())
}

#[test]
fn every_row_of_an_index_names_tests_that_exist() {
    let sources: Vec<_> = files(&[".rs", ".py"]).iter().map(|file| read(file)).collect();
    let functions: BTreeSet<_> = sources.iter().flat_map(|it| defined(it, "fn ").chain(defined(it, "def "))).collect();
    let contract = files(&[".json"]).into_iter().filter(|file| file.starts_with("tests/contract/"));
    let scenarios = String::from_iter(contract.map(|file| read(&file)));
    let exists = |test: &&str| functions.contains(test) || scenarios.contains(&format!("\n  \"{test}"));

    let mut wrong = Vec::new();
    for index in ["tests/invariants.md", "tests/cases.md", "tests/bad-input.md"] {
        for row in rows(&read(index)).iter().filter(|row| !row.contains(&"not built")) {
            let tests: Vec<_> = quoted(row.last().unwrap()).collect();
            if tests.is_empty() || !tests.iter().all(exists) {
                wrong.push(format!("{index}: {}: {tests:?}", row[0]));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_rule_that_is_built_names_an_owner_that_exists() {
    let exists = |owner: &str| {
        let Some((file, name)) = owner.split_once("::") else { return false };
        let kinds = ["fn ", "struct ", "enum ", "trait ", "const ", "static ", "type "];
        root().join(file).exists() && kinds.iter().any(|kind| defined(&read(file), kind).any(|found| found == name))
    };
    let text = read("tests/invariants.md");
    let owners = rows(&text).into_iter().map(|row| row[2].trim_matches('`'));
    let missing: Vec<_> = owners.filter(|owner| *owner != "not built" && !exists(owner)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn every_rule_and_case_has_one_row() {
    let text = read("tests/invariants.md") + &read("tests/cases.md");
    let rows = rows(&text);
    let rules = [
        ("S", 1..=7),
        ("L", 1..=3),
        ("R", 1..=46),
        ("F", 1..=7),
        ("E", 1..=11),
        ("P", 1..=9),
        ("K", 1..=14),
        ("M", 1..=11),
        ("J", 1..=13),
        ("D", 1..=8),
        ("O", 1..=6),
        ("T", 1..=9),
        ("V", 1..=8),
        ("N", 1..=6),
    ];
    let cases = [("", 1..=48), ("", 65..=69), ("", 72..=115)];
    for (prefix, numbers) in rules.into_iter().chain(cases) {
        for id in numbers.map(|number| format!("{prefix}{number}")) {
            assert_eq!(rows.iter().filter(|row| row[0] == id).count(), 1, "rows of {id}");
        }
    }
}
