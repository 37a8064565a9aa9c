//! `make replay TRACE=FILE EXECUTORS=N`: prints the mean of five seeds as one JSON line.

use leasehold_replay::{Outcome, SETTLE, Trace, replay};
use serde_json::{Value, json};
use std::process::ExitCode;

const SEEDS: [u64; 5] = [1, 2, 3, 4, 5];

fn run(name: &str, executors: &str) -> Result<Value, String> {
    let count = executors.parse().ok().filter(|count| (1..=65_536).contains(count));
    let executors: usize = count.ok_or_else(|| format!("EXECUTORS: expected 1 to 65536, found {executors:?}"))?;
    let trace = |seed| match Trace::synthetic(name, executors, seed) {
        Some(trace) => Ok(trace),
        None => Trace::parse(&std::fs::read(name).map_err(|error| error.to_string())?),
    };
    let mut outcomes = Vec::new();
    for seed in SEEDS {
        let trace = trace(seed).map_err(|why| format!("TRACE {name:?}: {why}"))?;
        if trace.steps.len() < SETTLE + 2 {
            return Err(format!("TRACE {name:?}: expected at least {} steps, found {}", SETTLE + 2, trace.steps.len()));
        }
        outcomes.push(replay(&trace, executors, seed));
    }
    let mean =
        |of: fn(&Outcome) -> f64| (outcomes.iter().map(of).sum::<f64>() / SEEDS.len() as f64 * 1e3).round() / 1e3;
    Ok(json!({
        "ratio": mean(|it| it.ratio),
        "moves": mean(|it| it.moves.iter().sum::<usize>() as f64),
        "moves_after_round_60": mean(|it| it.moves.iter().skip(60).sum::<usize>() as f64),
        "ratio_by_count": mean(|it| it.ratio_by_count),
    }))
}

fn main() -> ExitCode {
    let result = match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [trace, executors] if !trace.is_empty() => run(trace, executors),
        _ => Err("usage: make replay TRACE=FILE|steady|jump [EXECUTORS=10]".to_owned()),
    };
    match result {
        Ok(line) => println!("{line}"),
        Err(why) => {
            eprintln!("replay: {why}");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}
