//! The Python and TypeScript packages. Each figure is measured by a script that prints it as one JSON line.

use crate::figure::{Measured, Result};
use crate::processes::binary;
use serde_json::Value;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

const PYTHON: &str = "target/python/bin/python";
/// What `objects/figures.py` has printed so far.
static LINES: Mutex<Vec<Value>> = Mutex::new(Vec::new());

fn output_of(program: &str, arguments: &[&str]) -> Result<String> {
    let (root, binary) = (std::path::Path::new(env!("CARGO_MANIFEST_DIR")), binary()?);
    let mut command = Command::new(root.join(program));
    command.args(arguments).current_dir(root).env("BIN", binary.with_file_name(""));
    let output =
        command.env("LEASEHOLD_EXECUTOR", binary.with_file_name("shard-executor")).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("{arguments:?} ended with {}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn script(program: &str, arguments: &[&str]) -> Result<Measured> {
    measured(&serde_json::from_str::<Value>(&output_of(program, arguments)?)?)
}

fn measured(line: &Value) -> Result<Measured> {
    let number = |name: &str| line[name].as_f64().ok_or_else(|| format!("no {name} in {line}"));
    Ok(Measured { value: number("value")?, baseline: number("baseline")? })
}

/// `hold_crash_s`; the baseline is the lease.
pub async fn hold_crash() -> Result<Measured> {
    script(PYTHON, &["-B", "tests/system/clients/hold_crash.py"])
}

/// `python_enter_us`; the baseline is an empty context manager.
pub async fn python_enter() -> Result<Measured> {
    script(PYTHON, &["-B", "clients/python/bench_enter.py"])
}

/// `node_enter_us`; the baseline is an empty call.
pub async fn node_enter() -> Result<Measured> {
    script("target/node/bin/node", &["clients/typescript/build/bench/enter.js"])
}

/// `up_rss_mib`; the baseline is the application's holder.
pub async fn up_resident() -> Result<Measured> {
    script(PYTHON, &["-B", "tests/system/up/memory.py"])
}

/// `orphan_takeover_s`; the baseline is the lease.
pub async fn orphan_takeover() -> Result<Measured> {
    script(PYTHON, &["-B", "tests/system/up/takeover.py", "orphan_takeover_s"])
}

/// `restart_takeover_s`; the baseline is the lease.
pub async fn restart_takeover() -> Result<Measured> {
    script(PYTHON, &["-B", "tests/system/up/takeover.py", "restart_takeover_s"])
}

/// `task_takeover_s`; the baseline is the lease.
pub async fn task_takeover() -> Result<Measured> {
    script(PYTHON, &["-B", "tests/system/up/takeover.py", "task_takeover_s"])
}

/// One of the figures of `lost_machines.py`. The baseline is the lease, or the number of stalls.
pub async fn lost_machines(figure: &str) -> Result<Measured> {
    script(PYTHON, &["-B", "tests/system/up/lost_machines.py", figure])
}

/// One of the figures of `objects/figures.py`, which may have been measured along with an earlier one.
pub async fn objects(figure: &str) -> Result<Measured> {
    let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    if !lines.iter().any(|line| line["name"] == figure) {
        for line in output_of(PYTHON, &["-B", "tests/bench/objects/figures.py", figure])?.lines() {
            lines.push(serde_json::from_str(line)?);
        }
    }
    measured(lines.iter().find(|line| line["name"] == figure).ok_or("the script has not printed it")?)
}

/// The value and the baseline in each language, if `objects/figures.py` has measured this figure. Otherwise null.
pub fn languages(figure: &str) -> Value {
    let lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    lines.iter().find(|line| line["name"] == figure).map_or(Value::Null, |line| line["languages"].clone())
}
