//! The packages' suites test objects through this holder. These tests are about its time, and about bad requests.

use super::protocol::Outcome;
use super::*;
use serde_json::{Value, json};

#[derive(Default)]
struct Holder(HashMap<u64, Cluster>);

impl Holder {
    /// Cluster 1 is connected, and serves its only shard.
    fn serving() -> Self {
        let mut holder = Self::default();
        holder.open(1);
        holder.command(json!({ "type": "connect" }));
        holder.command(json!({ "type": "shard", "shard": 0, "epoch": 1, "stage": "serving" }));
        holder
    }

    fn open(&mut self, cluster: u64) {
        self.ask(json!({ "cluster": cluster, "open": { "shard_count": 1, "grace_ms": 1000, "exact_time": true } }));
    }

    fn try_to_ask(&mut self, request: &Value) -> Result<Response, Error> {
        answer(&mut self.0, request.to_string().as_bytes())
    }

    fn ask(&mut self, request: Value) -> Response {
        self.try_to_ask(&request).unwrap()
    }

    fn command(&mut self, command: Value) -> Response {
        self.ask(json!({ "cluster": 1, "command": command }))
    }

    /// Returns the types of the lines that the holder writes.
    fn say(&mut self, line: &Value) -> Vec<String> {
        types(&self.ask(json!({ "cluster": 1, "lines": format!("{line}\n") })))
    }

    fn pass_until(&mut self, uptime_ms: u64) -> Vec<String> {
        types(&self.ask(json!({ "cluster": 1, "uptime_ms": uptime_ms })))
    }
}

fn types(response: &Response) -> Vec<String> {
    let lines = response.lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.map(|line| line["type"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn the_holders_time_passes_only_by_requests_and_stops_at_a_line_that_needs_an_answer() {
    let mut holder = Holder::serving();
    let call = json!({ "type": "call", "line": 1, "kind": "box", "key": "a", "method": "m", "args": "[]", "timeout_ms": 1000 });
    assert_eq!(holder.say(&call), ["run"]);

    assert!(holder.pass_until(500).is_empty());
    assert_eq!(holder.pass_until(60_000), ["withdraw"]);
    assert_eq!(holder.pass_until(120_000), ["error"]);
}

#[test]
fn a_quiet_cluster_asks_for_requests_often_enough_to_answer_a_call_in_time() {
    let response = Holder::serving().ask(json!({ "cluster": 1, "uptime_ms": 29_000 }));
    assert!(response.next_uptime_ms <= 29_500, "{}", response.next_uptime_ms);
}

#[test]
fn a_step_stops_the_clock_at_an_alarm_and_waits_for_it() {
    let mut holder = Holder::serving();
    let start_ms = holder.ask(json!({ "cluster": 1 })).now_ms;
    holder.say(&json!({ "type": "alarms", "line": 1, "kind": "box", "max": 1 }));
    let commit = json!({
        "type": "commit", "line": 2, "kind": "box", "key": "a", "epoch": 1, "version": 0, "json": "1", "alarm": start_ms + 500,
    });
    assert_eq!(holder.say(&commit), ["committed"]);

    let step = json!({ "type": "step", "until_ms": start_ms + 1000, "wait_for_tasks": true });
    let moved = holder.command(step.clone());
    assert!(matches!(moved.outcome, Some(Outcome::MovedMs(500))));
    let busy = holder.command(step);
    assert!(matches!(busy.outcome, Some(Outcome::Busy(_))));
    assert_eq!([types(&moved), types(&busy)].concat(), ["alarm"]);
}

#[test]
fn a_bad_request_names_its_field_and_harms_no_cluster() {
    let mut holder = Holder::serving();
    holder.open(2);
    let other_release = json!({ "release": "0.0.1", "shard_count": 1, "grace_ms": 1000, "exact_time": true });
    let shard = |shard: u32, epoch: u64| json!({ "type": "shard", "shard": shard, "epoch": epoch, "stage": "loading" });

    for (request, text) in [
        (json!({ "cluster": 3, "open": other_release }), "the package is 0.0.1"),
        (json!({ "cluster": 1, "command": shard(1, 1) }), "shard: "),
        (json!({ "cluster": 1, "command": shard(0, 3) }), "epoch: "),
        (json!({ "cluster": 2, "lines": "{}\n" }), "lines: "),
        (json!({ "cluster": 2, "closed": [2] }), "cluster: 2 is not open"),
    ] {
        let refusal = holder.try_to_ask(&request).err().unwrap().to_string();
        assert!(refusal.contains(text), "{refusal}");
    }
    assert_eq!(holder.say(&json!({ "type": "load", "line": 1, "kind": "box", "key": "a", "epoch": 1 })), ["object"]);
}
