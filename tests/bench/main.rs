//! The figures of tests/bench/README.md: `make bench`, or `make bench ONLY="NAME …"`.
//!
//! One JSON line per figure on standard output, progress and a summary on standard error. Every baseline is measured in
//! the same run, in rounds that alternate with those of the subject, so that a noisy machine hits both. The exit code is 1
//! when a figure misses its bound, or cannot be measured. The other figures are still measured then.

mod admission;
mod changes;
mod clients;
mod cluster;
mod cores;
mod crowd;
mod etcd;
mod failover;
mod figure;
mod fleet;
mod library;
mod light_fleet;
mod light_host;
mod load;
mod memory;
mod nginx;
mod oplogs;
mod placement;
mod processes;
mod pushes;
mod quotas;
mod raw;
mod recovery;
mod renewals;
mod requests;
mod rounds;
mod served;
mod state_cas;
mod tls;
mod tunnels;
mod viewers;
mod witnesses;

use figure::{FIGURES, Figure, Outcome};
use leasehold::cli::{Exit, Failure, abort_on_panic, finish};
use leasehold::runtime;
use std::process::ExitCode;

fn main() -> ExitCode {
    abort_on_panic("bench");
    let names: Vec<String> = std::env::args().skip(1).collect();
    if let [memory::CHILD, arguments @ ..] = names.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        let child = memory::child(arguments);
        return runtime::run(async { child.await.map_err(failure).map(|()| Exit::Fine) });
    }
    if let [first, job] = names.as_slice()
        && first == crowd::CHILD
    {
        return runtime::run(async { crowd::child(job).await.map_err(failure).map(|()| Exit::Fine) });
    }
    if names == [crowd::TEST] {
        return finish(crowd::test().map_err(failure).map(|()| Exit::Fine)).into();
    }
    match select(&names) {
        Ok(figures) => runtime::run(run(figures)),
        Err(failure) => finish(Err(failure)).into(),
    }
}

fn failure(error: figure::Error) -> Failure {
    Failure::new(Exit::Failed, error.to_string())
}

/// The figures with these names, or all.
fn select(names: &[String]) -> Result<Vec<&'static Figure>, Failure> {
    if names.is_empty() {
        return Ok(FIGURES.iter().collect());
    }
    let find = |name: &String| {
        FIGURES.iter().find(|figure| figure.name == name).ok_or_else(|| {
            let known: Vec<_> = FIGURES.iter().map(|figure| figure.name).collect();
            Failure::new(Exit::Usage, format!("no figure is named {name:?}; there are {}", known.join(", ")))
        })
    };
    names.iter().map(find).collect()
}

async fn run(figures: Vec<&'static Figure>) -> Result<Exit, Failure> {
    let mut outcomes = Vec::new();
    let mut unmeasured = Vec::new();
    for figure in figures {
        eprintln!("{} …", figure.name);
        match (figure.measure)().await {
            Ok(measured) => {
                let outcome = Outcome { figure, measured };
                println!("{}", outcome.line());
                outcomes.push(outcome);
            }
            Err(error) => {
                eprintln!("{}: {error}", figure.name);
                unmeasured.push(figure.name);
            }
        }
    }

    eprintln!("\n{}", figure::summary(&outcomes));
    if !unmeasured.is_empty() {
        return Err(Failure::new(Exit::Failed, format!("not measured, as said above: {}", unmeasured.join(", "))));
    }
    let all_hold = outcomes.iter().all(|outcome| figure::holds(outcome.figure.bound, outcome.measured));
    Ok(if all_hold { Exit::Fine } else { Exit::Failed })
}
