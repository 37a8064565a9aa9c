//! Measures the methods that tasks call.
//!
//! A task's timeout counts the time in such a method, but not the wait for its owner. Only the owner can tell the two
//! apart. It keeps a stopwatch for each call, under a number that the caller has chosen.

use crate::wire::Answer;
use leasehold_actors::stopwatch::{Stopwatch, Stopwatches};
use leasehold_objects_storage::lock;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The stopwatches by the caller's number, each with how many attempts of that call share it.
#[derive(Default)]
pub(super) struct Timings(Mutex<HashMap<u64, (Stopwatch, u32)>>);

/// Keeps a stopwatch listed, so that the caller can ask for its time, until this is dropped.
pub(super) struct Timing<'a> {
    all: &'a Timings,
    number: u64,
    pub stopwatch: Stopwatch,
}

impl Timings {
    pub fn open(&self, number: u64, stopwatches: &Arc<Stopwatches>) -> Timing<'_> {
        let mut all = lock(&self.0);
        let (stopwatch, calls) = all.entry(number).or_insert_with(|| (stopwatches.create(), 0));
        *calls += 1;
        Timing { all: self, number, stopwatch: stopwatch.clone() }
    }

    pub fn used(&self, number: u64) -> Duration {
        lock(&self.0).get(&number).map_or(Duration::ZERO, |(stopwatch, _)| stopwatch.used())
    }
}

/// The answer to a call, with its method's time if that was measured.
pub(super) fn answer(outcome: Arc<str>, timing: Option<Timing<'_>>) -> Answer {
    match timing {
        Some(timing) => Answer::TimedOutcome(outcome, timing.stopwatch.used()),
        None => Answer::Outcome(outcome),
    }
}

impl Drop for Timing<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0);
        match all.get_mut(&self.number) {
            Some((_, calls @ 2..)) => *calls -= 1,
            Some(_) | None => drop(all.remove(&self.number)),
        }
    }
}
