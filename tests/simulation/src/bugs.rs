//! Trust in the simulation: bugs that are planted, and what finds each of them.
//!
//! Bugs of the shipped code are patches in `tests/bugs`. Those of what surrounds the actors sit in the simulation.

use crate::many::{self, Report};
use std::collections::BTreeSet;
use std::process::Command;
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

/// Patches of `tests/bugs`, each with the invariant that must find it. `Witness…` runs on the seeds with witnesses.
const PATCHES: &[(&str, &str)] = &[
    ("FenceCheckedOnce", "S1"),
    ("EpochForgotten", "S3"),
    ("ToldBeforeStored", "S4"),
    ("StaleOwnerAppends", "S6"),
    ("TakeOverMissesIdle", "S7"),
    ("RoundsUpAnybody", "L3"),
    ("GateIgnoresDeadline", "one leader"),
    ("DrainAcknowledgedEarly", "let go"),
    ("BelievesWhoRegisters", "successors"),
    ("UnknownWriteIsFailed", "outcomes"),
    ("UnknownAppendIsRefused", "refusals"),
    ("AnsweredBeforeStored", "exactly once"),
    ("QuotaReturnsInUse", "Q1"),
    ("QuotaSlotsOutliveLease", "Q3"),
    ("GivesToUnfit", "E4"),
    ("ReapedGatewayStaysOut", "G1"),
    ("AnyClaimWins", "tunnels"),
    ("StopsWithoutMoving", "G4"),
    ("DatesDepartureTwice", "tunnels"),
    ("CleansUpByName", "tunnels"),
    ("WitnessRevivesLease", "W2"),
    ("WitnessExtendsForEver", "S5"),
    ("WitnessMinorityEndsLease", "S5"),
    ("WitnessStartsSilent", "S5"),
    ("WitnessOldListIgnored", "S5"),
    ("WitnessFailoverSkipsWait", "L2"),
    ("WitnessFailoverReusesEpochs", "S2"),
];

static PLANTED: OnceLock<Around> = OnceLock::new();

/// Whether `bug` is planted in this process.
pub fn is(bug: Around) -> bool {
    PLANTED.get() == Some(&bug)
}

/// The invariant that must find the bug called `name`, if that is a patch.
fn must_find(name: &str) -> Option<&'static str> {
    PATCHES.iter().find(|(known, _)| *known == name).map(|(_, invariant)| *invariant)
}

/// Makes the simulation that `command` starts run with the bug called `name`.
pub fn pass_on(name: &str, command: &mut Command) {
    if must_find(name).is_some() {
        command.env("LEASEHOLD_BUG", name);
    } else {
        command.args(["--bug", name]);
    }
}

/// Plants the bug of [`AROUND`] called `name` in this process.
pub fn plant(name: &str) {
    let Some((_, bug)) = AROUND.iter().find(|(known, _)| *known == name) else {
        let names = AROUND.map(|(name, _)| name);
        panic!("--bug takes one of {names:?}, not {name:?}. LEASEHOLD_BUG switches on a patch of tests/bugs");
    };
    assert!(PLANTED.set(*bug).is_ok(), "one bug at a time");
}

/// What found a bug.
struct Found {
    report: Report,
    tried: u64,
    took: Duration,
}

/// Runs seeds until the bug is found. If it is not, returns the other invariants that broke.
fn hunt_one(name: &str, seeds: u64, jobs: usize) -> Result<Found, BTreeSet<String>> {
    let mut others = BTreeSet::new();
    let (began, mut tried, mut found) = (Instant::now(), 0, None);
    let first = if name.starts_with("Witness") { crate::witnesses::FIRST_SEED } else { 0 };
    many::run_all(&Vec::from_iter(first..first + seeds), jobs, Some(name), |report| {
        let Some(report) = report else { return found.is_none() };
        tried += 1;
        let Some((id, _)) = &report.violation else { return found.is_none() };
        // A process that hangs or does not start has found nothing.
        if must_find(name).map_or(id != many::NO_REPORT, |wanted| id == wanted) {
            found.get_or_insert((report, began.elapsed()));
        } else {
            others.insert(id.clone());
        }
        found.is_none()
    });
    found.map(|(report, took)| Found { report, tried, took }).ok_or(others)
}

/// Plants each bug in turn and prints a table; says whether every one was found.
pub fn hunt(seeds: u64, jobs: usize, only: &str) -> bool {
    let names = PATCHES.iter().map(|(name, _)| *name).chain(AROUND.map(|(name, _)| name));
    let names: Vec<_> = names.filter(|name| name.contains(only)).collect();
    let width = names.iter().map(|name| name.len()).max().unwrap_or_default();
    println!("{:<width$}  {:<12} {:>5} {:>6} {:>7}", "bug", "found by", "seed", "tried", "seconds");
    let mut survivors = 0;
    for name in &names {
        match hunt_one(name, seeds, jobs) {
            Ok(Found { report, tried, took }) => {
                let (id, what) = report.violation.unwrap_or_default();
                let what: String = what.chars().take(100).collect();
                let seconds = took.as_secs_f64();
                println!("{name:<width$}  {id:<12} {:>5} {tried:>6} {seconds:>7.1}  {what}", report.seed);
            }
            Err(others) => {
                survivors += 1;
                let wanted = must_find(name).unwrap_or("any invariant");
                println!("{name:<width$}  NOT FOUND by {wanted} in {seeds} seeds; what broke instead: {others:?}");
            }
        }
    }
    println!("{} bugs planted, {} found", names.len(), names.len() - survivors);
    !names.is_empty() && survivors == 0
}
