//! Plays scenarios without their expectations, and reports how each step has ended. `tests/drift` compares the reports.

use super::Scenario;
use super::steps::{Outcome, Player, code_of};
use crate::MethodError;
use crate::tests::cluster::paused_runtime;
use serde_json::{Value, json};
use std::io::{Write, stdin, stdout};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Answers each line of the input, which is a scenario, with one line of outcomes.
pub fn serve() {
    // The test harness may have begun a line.
    writeln!(stdout()).unwrap();

    for line in stdin().lines() {
        let scenario = serde_json::from_str(&line.unwrap()).unwrap();
        let mut outcomes = Vec::new();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| play(&scenario, &mut outcomes))) {
            outcomes.push(json!({ "breaks": MethodError::panic(&*panic).to_string() }));
        }
        writeln!(stdout(), "{}", Value::Array(outcomes)).unwrap();
    }
}

fn play(scenario: &Scenario, outcomes: &mut Vec<Value>) {
    tokio::task::LocalSet::new().block_on(&paused_runtime(), async {
        let player = Player::start(scenario).await;
        for (step, _) in scenario.numbered_steps() {
            match player.outcome_of(step).await {
                Outcome::Ended(Ok(given)) => outcomes.push(json!({ "gives": given })),
                Outcome::Ended(Err(error)) => outcomes.push(json!({ "fails": code_of(&error) })),
                Outcome::Hangs => return outcomes.push(json!({ "hangs": true })),
            }
        }
    });
}
