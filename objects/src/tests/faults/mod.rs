//! Calls, messages, timers and tasks under random faults: two executors share one store, and its rows show that M2, M5, M8,
//! M10, J1 to J4 and J13 hold. `make trial NAME=calls` runs more seeds, and `make trial NAME=calls-bugs` plants bugs for it to find.
//!
//! A seed gives the steps. Ids and the pauses between attempts stay random, so a failure may need several runs to show again.

mod cell;
mod judge;
mod steps;
mod tasks;
mod world;

use super::cluster::{SHARDS, paused_runtime};
use quickcheck::{Gen, QuickCheck, TestResult};
use steps::Step;
use world::World;

/// The most steps of one run.
const STEPS: usize = 120;
const SEEDS_IN_THE_GATE: u64 = 30;

fn holds<const PARTITIONS: u32>(steps: Vec<Step>) -> TestResult {
    let broken = paused_runtime().block_on(async {
        let mut world = World::start(PARTITIONS).await;
        for step in steps {
            world.take(step).await;
        }
        judge::broken_rules(&world.finish().await)
    });
    if broken.is_empty() { TestResult::passed() } else { TestResult::error(broken.join("; ")) }
}

#[test]
fn m2_m5_m8_m10_j1_to_j4_hold_under_random_faults() {
    check_seeds(holds::<0>);
}

#[test]
fn d3_with_partitions_they_hold_under_random_faults() {
    check_seeds(holds::<SHARDS>);
}

fn check_seeds(holds: fn(Vec<Step>) -> TestResult) {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (first, count) = (number("CALLS_SEED", 0), number("CALLS_SEEDS", SEEDS_IN_THE_GATE));
    for seed in first..first + count {
        let mut check = QuickCheck::new().rng(Gen::from_size_and_seed(STEPS, seed)).tests(1);
        if let Err(failure) = check.quicktest(holds) {
            panic!("{failure:?}\nRun it again with `make trial NAME=calls SEED={seed} N=1`.");
        }
    }
}
