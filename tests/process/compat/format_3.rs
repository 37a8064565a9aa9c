//! What stores hold from b1b0871 on: the pause, pins, reservations, drains until exit, and standbys.

use super::records::assert_contains;
use super::{Restored, list, string};
use crate::curl::curl;
use crate::processes::wait_for;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

/// How far a time may be from the expected one. No test runs that long.
const SLACK_MS: u64 = 10 * 60_000;

impl Restored<'_> {
    pub(super) fn check_pause_and_pins(&self) {
        let placement = self.place.status(&self.manager).unwrap()["placement"].take();
        assert_eq!(placement["paused"], true);
        let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
        let mut pins = list(&placement["pins"]).iter().peekable();
        for expected in list(&self.expected["steering"]["pins"]) {
            let until_ms = expected[2].as_u64();
            let Some(pin) = pins.next_if(|pin| pin["shard"] == expected[0]) else {
                assert!(until_ms.is_some_and(|until| until < now_ms + SLACK_MS), "{expected} is gone before its date");
                continue;
            };
            let same_end = match (pin["left_ms"].as_u64(), until_ms) {
                (Some(left), Some(until)) => until.abs_diff(now_ms + left) < SLACK_MS,
                (left, until) => left == until,
            };
            assert!(same_end && pin["to"] == expected[1], "{pin} is not {expected}");
        }
        assert_eq!(pins.next(), None);
    }

    /// A new leader starts each `ttl` anew, so the date does not matter. `http` is a gateway's address.
    pub(super) fn check_reservations(&self, http: &str) {
        let quotas = &self.expected["quotas"];
        for (name, open) in quotas["open"].as_object().unwrap() {
            let found = self.ask_manager(&["quota", "explain", name])["reservations"].take();
            assert_contains(&found, &json!([{"id": open["id"], "amount": open["amount"]}]), name);
            let ttl_ms = open["hours"].as_u64().unwrap() * 3_600_000;
            assert!(found[0]["ttl_ms"].as_u64().unwrap().abs_diff(ttl_ms) < SLACK_MS, "{found}");
        }
        for case in list(&quotas["requests"]) {
            let [method, path, body, key] = [0, 1, 2, 3].map(|at| &case[0][at]);
            let body = if body.is_null() { String::new() } else { body.to_string() };
            // curl omits a header without a value.
            let key = format!("Idempotency-Key:{}", key.as_str().unwrap_or_default());
            let (status, answer) = curl(http, string(path), &["-X", string(method), "-d", &body, "-H", &key]);
            let answer = if answer == "" { Value::Null } else { answer };
            assert_contains(&json!([status, answer]), &case[1], &case[0].to_string());
        }
        for (name, expected) in quotas["afterwards"].as_object().unwrap() {
            assert_contains(&self.ask_manager(&["quota", "explain", name]), expected, name);
        }
    }

    /// With the executors restarted.
    pub(super) fn check_drains(&self) {
        for name in list(&self.expected["drained_until_exit"]) {
            assert_eq!(self.next_life(string(name))["draining"], false, "{name}");
        }
        for (name, pinned) in self.expected["steering"]["undrained"].as_object().unwrap() {
            assert_eq!(self.next_life(name)["draining"], true, "{name}");
            self.wait_until_nothing_moves();
            self.ask_manager(&["undrain", name]);
            wait_for("a pinned shard to move", || (self.next_life(name)["owned"] != 0).then_some(()));
            self.wait_until_nothing_moves();
            let shards = self.place.owners(&self.manager);
            let owned = list(&shards).iter().filter(|row| row["owner"] == *name).map(|row| row["shard"].clone());
            assert_eq!(owned.collect::<Value>(), *pinned, "the pause must keep other shards from {name}");
        }
    }

    fn next_life(&self, name: &str) -> Value {
        let stored = &self.expected["manager"]["executors"][name]["id"];
        wait_for(&format!("{name} to register again"), || {
            let executors = self.ask_manager(&["executors"]);
            list(&executors).iter().find(|row| row["name"] == name && row["id"] != *stored).cloned()
        })
    }

    fn wait_until_nothing_moves(&self) {
        wait_for("every move to end", || {
            let status = self.place.status(&self.manager)?;
            (status["totals"]["owned"] == status["shard_count"] && status["placement"]["planned_moves"] == 0)
                .then_some(())
        });
    }

    /// Starts the killed standby again, at its stored address and with the leader's `flags`.
    pub(super) fn check_standby_returns(&self, flags: &[&str]) {
        let address = format!("{}:7472", string(&self.expected["address"]));
        let _standby = self.place.manager_at(&address, flags);
        wait_for("the leader to list its standby", || {
            let status = self.place.status(&self.manager)?;
            list(&status["managers"]).iter().any(|it| it["address"] == address && it["role"] == "standby").then_some(())
        });
    }
}
