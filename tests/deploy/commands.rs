//! The binaries know every command and flag that the manual shows. `make trial NAME=manual` runs the examples for real.

use crate::{EXECUTOR, MANAGER, deploy, output, said};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

/// The arguments of each use of `program` in a code block or span, up to the first shell syntax.
fn uses(page: &str, program: &str) -> Vec<Vec<String>> {
    let code = page.split('`').skip(1).step_by(2).flat_map(str::lines);
    let rests = code.filter_map(|line| Some(line.split_once(&format!("{program} "))?.1));
    // Quoted text is one argument, whatever it contains.
    let unquoted = rests.map(String::from).map(|rest| {
        ['\'', '"'].iter().fold(rest, |rest, &quote| rest.split(quote).step_by(2).collect::<Vec<_>>().join("1"))
    });
    let words = |rest: String| {
        let rest = rest.replace(" 2>", " >");
        let words = rest.split(['#', ';', '|', '&', '>', '\\']).next().unwrap().split_whitespace();
        // After `--`, `--help` would go to the application, and the command would run.
        words.take_while(|word| *word != "--").map(String::from).collect()
    };
    unquoted.map(words).collect()
}

#[test]
fn the_binaries_know_every_command_and_flag_in_the_manual() {
    let (mut pages, mut paths) = (Vec::new(), vec![deploy("../README.md"), deploy("../docs")]);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|end| end == "md") {
            pages.push(fs::read_to_string(path).unwrap());
        }
    }
    let mut unknown = Vec::new();
    for (program, binary) in [("shard-manager", MANAGER), ("shard-executor", EXECUTOR)] {
        let commands: BTreeSet<_> = pages.iter().flat_map(|page| uses(page, program)).collect();
        assert!(commands.len() > 10, "the scan finds the commands of {program}: {commands:?}");
        for arguments in commands {
            let parsed = output(Command::new(binary).env_clear().args(&arguments).arg("--help"));
            // A placeholder such as MARK need not be a valid value.
            if !parsed.status.success() && !said(&parsed).contains("invalid value") {
                unknown.push(format!("{program} {}: {}", arguments.join(" "), said(&parsed)));
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}
