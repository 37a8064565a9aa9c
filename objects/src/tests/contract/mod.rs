//! Plays the scenarios of `tests/contract`, whose README has their format. `ONLY=TEXT` picks those with it in their name.
//! With `REPORT_OUTCOMES` set, the test plays the scenarios on its input instead, for `tests/drift`.

mod caller;
mod kind;
mod live_model;
mod live_steps;
mod report;
mod scripts;
mod steps;
mod tables;

use super::cluster::paused_runtime;
use crate::MethodError;
use crate::parts::{Part, in_parts};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::panic::catch_unwind;
use steps::Player;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/contract");

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Scenario {
    steps: Vec<Value>,
    times: Option<u32>,
    pace: Option<u64>,
    on_alarm: Option<Value>,
    tables: Option<Vec<String>>,
    #[serde(default)]
    live: live_model::Options,
}

/// Each with its name, after that of its file.
fn scenarios() -> BTreeMap<String, Scenario> {
    let files = std::fs::read_dir(FOLDER).unwrap().map(|entry| entry.unwrap().path());
    let all = files.filter(|file| file.extension().is_some_and(|it| it == "json")).flat_map(|file| {
        let (text, stem) = (std::fs::read_to_string(&file).unwrap(), file.file_stem().unwrap().display().to_string());
        let named: BTreeMap<String, Scenario> = serde_json::from_str(&text).expect(&stem);
        named.into_iter().map(move |(name, scenario)| (format!("{stem}: {name}"), scenario))
    });
    all.collect()
}

impl Scenario {
    /// The steps in the order in which they are taken, each with its number.
    fn numbered_steps(&self) -> impl Iterator<Item = (&Value, u32)> {
        (0..self.times.unwrap_or(1)).flat_map(|_| self.steps.iter().zip(1..))
    }
}

fn play(scenario: &Scenario) -> Result<(), String> {
    tokio::task::LocalSet::new().block_on(&paused_runtime(), async {
        let player = Player::start(scenario).await;
        for (step, number) in scenario.numbered_steps() {
            if let Err(why) = player.play(step).await {
                // Its testkit might report another failure when it is dropped.
                std::mem::forget(player);
                return Err(format!("step {number}, {:.200}: {why:.600}", step.to_string()));
            }
        }
        player.finish()
    })
}

in_parts!(every_scenario_of_the_contract_holds: a b c d);
fn every_scenario_of_the_contract_holds(part: Part) {
    if std::env::var_os("REPORT_OUTCOMES").is_some() {
        return report::serve();
    }

    let only = std::env::var("ONLY").unwrap_or_default();
    let mut scenarios = scenarios();
    scenarios.retain(|name, _| name.contains(&only));
    assert!(!scenarios.is_empty(), "no scenario has {only:?} in its name");
    let failures = Vec::from_iter(part.of(&scenarios).filter_map(|(name, scenario)| {
        let played = catch_unwind(|| play(scenario)).unwrap_or_else(|why| Err(MethodError::panic(&*why).to_string()));
        played.err().map(|why| format!("{name}\n    {why}"))
    }));
    assert!(failures.is_empty(), "{} scenarios fail:\n{}", failures.len(), failures.join("\n"));
}
