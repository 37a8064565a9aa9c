//! `model bound [NAME] | deep | bugs [NAME] | trace SCENARIO [BUG]`: see `make trial` and docs/internals/testing.md.

mod bugs;
mod share;

use comfy_table::Table;
use leasehold_model_check::bug::Bug;
use leasehold_model_check::run::{Bound, Report};
use leasehold_model_check::{quota, scenario, witness, worlds};
use std::process::ExitCode;
use std::time::Duration;

/// What `bound` must see, in all.
const BOUND_STATES: usize = 1_000_000;
/// What `deep` must see, in all.
const DEEP_STATES: usize = 10_000_000;
/// Steps in each scenario of `bound` and `deep`.
const BOUND_STEPS: usize = 300_000;
const DEEP_STEPS: usize = 2_200_000;
/// Worlds of followers get one step in so many: many of their steps run a whole healing, which is slow.
const FOLLOWER_SHARE: usize = 6;
/// So do the worlds of quotas, where a step is a whole call with its writes.
const QUOTA_SHARE: usize = 3;
/// And those of witnesses, where a step lasts for seconds.
const WITNESS_SHARE: usize = 10;
/// Scenarios explored at a time. More would need more memory: each of `deep` takes up to 2 GB.
const AT_A_TIME: usize = 2;

fn bound(steps: usize) -> Bound {
    Bound { steps: Some(steps), progress: Some(Duration::from_secs(10)) }
}

fn main() -> ExitCode {
    // A panic of shipped code is a violation, and told as one.
    std::panic::set_hook(Box::new(|_| {}));
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let well = match words.as_slice() {
        ["bound"] => every("", BOUND_STEPS, BOUND_STATES),
        ["bound", name] => every(name, BOUND_STEPS, 1),
        ["deep"] => every("", DEEP_STEPS, DEEP_STATES),
        ["bugs"] => bugs::hunt(""),
        ["bugs", name] => bugs::hunt(name),
        ["bug", name] => bugs::one(name),
        ["trace", name] => trace(name, None),
        ["trace", name, bug] => trace(name, Some(bug)),
        _ => {
            eprintln!("model bound [NAME] | deep | bugs [NAME] | trace SCENARIO [BUG]");
            false
        }
    };
    if well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// What `report` found wrong, in words; nothing if all is well.
fn complaint(name: &str, report: &Report) -> String {
    let mut text = String::new();
    if let Some(violation) = &report.violation {
        text += &format!("{name}: VIOLATED: {}: {}\n", violation.rule.text(), violation.evidence);
        for (at, step) in violation.trace.iter().enumerate() {
            text += &format!("  {:>2} {step}\n", at + 1);
        }
    }
    for mark in &report.unreached {
        text += &format!("{name}: NOT REACHED within {} steps: {}\n", report.steps, mark.text());
    }
    text
}

/// Explores every world whose name has `only` in it, and prints a table. What is wrong comes last, where it is looked for.
fn every(only: &str, steps: usize, least: usize) -> bool {
    let names: Vec<&str> = worlds::names().filter(|name| name.contains(only)).collect();
    let reports = share::out(&names, AT_A_TIME, |name| {
        let followers = scenario::named(name).is_some_and(|scenario| scenario.followers);
        let steps = if followers { steps / FOLLOWER_SHARE } else { steps };
        let steps = if quota::ALL.iter().any(|scenario| scenario.name == *name) { steps / QUOTA_SHARE } else { steps };
        let steps = if witness::ALL.iter().any(|it| it.name == *name) { steps / WITNESS_SHARE } else { steps };
        let report = worlds::explore(name, None, bound(steps)).expect("it is one of the worlds");
        println!("{name}: done, {} states, depth {}, {} s", report.states, report.depth, report.took.as_secs());
        report
    });
    let mut table = Table::new();
    table.set_header(["scenario", "distinct states", "steps", "depth", "all?", "seconds", "always", "sometimes"]);
    table.add_rows(names.iter().zip(&reports).map(|(name, report)| row(name, report)));
    let states: usize = reports.iter().map(|report| report.states).sum();
    println!("{table}\n{states} distinct states (at least {least} are asked for)");
    let wrong: String = names.iter().zip(&reports).map(|(name, report)| complaint(name, report)).collect();
    print!("{wrong}");
    wrong.is_empty() && states >= least
}

fn row(name: &str, report: &Report) -> [String; 8] {
    let held = if report.violation.is_none() { "all held" } else { "VIOLATED" };
    [
        format!("{name}: {}", report.text),
        report.states.to_string(),
        report.steps.to_string(),
        report.depth.to_string(),
        if report.complete { "all" } else { "bounded" }.to_owned(),
        format!("{:.1}", report.took.as_secs_f64()),
        held.to_owned(),
        format!("{} of {} reached", report.wanted - report.unreached.len(), report.wanted),
    ]
}

fn trace(name: &str, bug: Option<&str>) -> bool {
    let bug = bug.and_then(Bug::named);
    let Some(report) = worlds::explore(name, bug, bound(bugs::STEPS)) else {
        eprintln!("no scenario is called {name:?}; there are {:?}", worlds::names().collect::<Vec<_>>());
        return false;
    };
    print!("{}", complaint(name, &report));
    println!("{:?}", row(name, &report));
    report.violation.is_none()
}
