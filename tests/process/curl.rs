//! HTTP requests as the manual makes them.

use crate::processes::text;
use serde_json::Value;
use std::process::Command;

/// The status and the JSON body of the answer.
pub fn curl(address: &str, path: &str, options: &[&str]) -> (u16, Value) {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--max-time", "60", "--write-out", "\n%{http_code}"]);
    let output = curl.args(options).arg(format!("http://{address}{path}")).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let answer = text(&output.stdout);
    let (body, status) = answer.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap_or_else(|_| body.into()))
}
