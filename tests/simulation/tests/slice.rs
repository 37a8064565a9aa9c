//! A bounded slice of the simulation; `make trial NAME=sim-many` runs more of it, at a higher speed.
#![allow(clippy::unwrap_used, missing_docs, reason = "a test reads better so")]

#[path = "../../parts.rs"]
mod parts;

use crate::parts::{Part, in_parts};
use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments).output().unwrap()
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// S1 to S7 and L1 to L3, in clusters that suffer every kind of fault and then heal.
/// Seeds from 1000000 on have witnesses. Actors fail in the second half of each million.
fn every_invariant_holds_throughout_chaos_and_every_cluster_heals(part: Part) {
    let seeds = [0..16, 1_000_000..1_000_006, 500_000..500_003, 1_500_000..1_500_001];
    for seed in part.of(seeds.into_iter().flatten()) {
        let run = simulate(&["many", "1", "--from", &seed.to_string(), "--incomplete"]);
        assert!(run.status.success(), "{}", text(&run));
    }
}
in_parts!(every_invariant_holds_throughout_chaos_and_every_cluster_heals: a b c d e f g h i j k l m n o p q r s t u v w x);

/// Simulates `seed` twice, and returns its one trace.
fn only_trace_of(seed: &'static str) -> Vec<u8> {
    let other = std::thread::spawn(move || simulate(&["seed", seed]));
    let one = simulate(&["seed", seed]);
    let other = other.join().unwrap();

    assert!(one.stdout.len() > 10_000, "a trace of {} bytes", one.stdout.len());
    assert!(one.stdout == other.stdout, "seed {seed} gave two traces");
    one.stdout
}

/// One seed derives everything: or a failure could not be shown again.
#[test]
fn equal_seeds_give_traces_that_are_equal_to_the_byte() {
    assert!(only_trace_of("5") != only_trace_of("7"), "two seeds gave one trace");
}

#[test]
fn equal_seeds_give_traces_that_are_equal_when_actors_fail() {
    let trace = String::from_utf8(only_trace_of("500001")).unwrap();

    assert!(trace.contains("an actor failed"), "no actor failed");
}
