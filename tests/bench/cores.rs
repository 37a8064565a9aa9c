//! Gives the benchmark one core and the measured process the others, as if they were on different machines.

use crate::figure::Result;
use std::fs;
use std::process::{self, Command, Stdio};

/// Runs `work` while this process has one core to itself, and process `measured` has the rest.
pub async fn apart<T>(measured: u32, work: impl Future<Output = Result<T>>) -> Result<T> {
    let all = allowed()?;
    let others = all & (all - 1);
    if others == 0 {
        return Err("this figure needs two cores".into());
    }
    confine(process::id(), all ^ others)?;
    confine(measured, others)?;
    let outcome = work.await;
    confine(process::id(), all)?;
    confine(measured, all)?;
    outcome
}

/// The mask of the cores that this process may use.
fn allowed() -> Result<u128> {
    let status = fs::read_to_string("/proc/self/status")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed:")).ok_or("no Cpus_allowed")?;
    let digits = mask.trim().replace(',', "");
    // Cores above the first 128 stay unused.
    Ok(u128::from_str_radix(&digits[digits.len().saturating_sub(32)..], 16)?)
}

fn confine(process: u32, cores: u128) -> Result<()> {
    let arguments = ["--all-tasks", "--pid", &format!("{cores:x}"), &process.to_string()];
    let status = Command::new("taskset").args(arguments).stdout(Stdio::null()).status()?;
    if status.success() { Ok(()) } else { Err(format!("taskset {}: {status}", arguments.join(" ")).into()) }
}
