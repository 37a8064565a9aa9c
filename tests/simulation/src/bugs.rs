//! Trust in the simulation: bugs that are planted, and what finds each of them.

use crate::many::{self, Report};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// A bug of what surrounds the actors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Around {
    /// An oplog's record is given to another writer at an equal epoch.
    EqualEpochClaims,
    /// A leadership is confirmed by nobody.
    ConfirmedByNobody,
    /// An executor counts its lease to the last instant, as if all clocks ran alike (R9).
    NoAllowance,
    /// What was in flight when an answer got lost is stored after its outcome was looked up.
    LookUpDoesNotSettle,
    /// A leader measures its own lease on the clock that stands still while its machine sleeps.
    LeaderForgetsSleep,
    /// An executor measures its lease on that clock (R10).
    ExecutorForgetsSleep,
    /// A successor reads executors with their shards, and misses those that have none.
    LoadsByJoin,
    /// What a successor reads is not the newest state.
    StaleLoad,
}

const AROUND: [(&str, Around); 8] = [
    ("equal epoch of another writer claims", Around::EqualEpochClaims),
    ("leadership confirmed by nobody", Around::ConfirmedByNobody),
    ("no allowance for clocks", Around::NoAllowance),
    ("look-up does not settle a write", Around::LookUpDoesNotSettle),
    ("leader forgets that it slept", Around::LeaderForgetsSleep),
    ("executor forgets that it slept", Around::ExecutorForgetsSleep),
    ("successor misses executors without shards", Around::LoadsByJoin),
    ("successor reads an older state", Around::StaleLoad),
];

static PLANTED: OnceLock<Around> = OnceLock::new();

/// Whether `bug` is planted in this process.
pub fn is(bug: Around) -> bool {
    PLANTED.get() == Some(&bug)
}

fn names() -> Vec<&'static str> {
    AROUND.iter().map(|(name, _)| *name).collect()
}

/// Plants the bug called `name` in this process.
pub fn plant(name: &str) {
    let (_, bug) = AROUND
        .iter()
        .find(|(known, _)| *known == name)
        .unwrap_or_else(|| panic!("no bug is called {name:?}; there are {:?}", names()));
    assert!(PLANTED.set(*bug).is_ok(), "one bug at a time");
}

/// What found a bug.
struct Found {
    report: Report,
    tried: u64,
    took: Duration,
}

fn hunt_one(name: &str, seeds: u64, jobs: usize) -> Option<Found> {
    let (began, mut tried, mut found) = (Instant::now(), 0, None);
    many::run_all(0..seeds, jobs, Some(name), |report| {
        let Some(report) = report else { return found.is_none() };
        tried += 1;
        // A process that hangs or does not start has found nothing.
        let breaks_a_rule = report.violation.as_ref().is_some_and(|(id, _)| id != many::NO_REPORT);
        if breaks_a_rule && found.is_none() {
            found = Some((report, began.elapsed()));
        }
        found.is_none()
    });
    found.map(|(report, took)| Found { report, tried, took })
}

/// Plants each bug in turn and prints a table; says whether every one was found.
pub fn hunt(seeds: u64, jobs: usize, only: &str) -> bool {
    let names: Vec<_> = names().into_iter().filter(|name| name.contains(only)).collect();
    let width = names.iter().map(|name| name.len()).max().unwrap_or_default();
    println!("{:<width$}  {:<12} {:>5} {:>6} {:>7}", "bug", "found by", "seed", "tried", "seconds");
    let mut survivors = 0;
    for name in names {
        match hunt_one(name, seeds, jobs) {
            Some(Found { report, tried, took }) => {
                let (id, what) = report.violation.unwrap_or_default();
                let what: String = what.chars().take(100).collect();
                let seconds = took.as_secs_f64();
                println!("{name:<width$}  {id:<12} {:>5} {tried:>6} {seconds:>7.1}  {what}", report.seed);
            }
            None => {
                survivors += 1;
                println!("{name:<width$}  SURVIVED {seeds} seeds");
            }
        }
    }
    survivors == 0
}
