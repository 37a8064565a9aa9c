//! What stores hold from b796a97 on: quotas, history, the oplog store's mark, gateways, presence, and each key's call.

use super::{Restored, list, string, succeeded};
use crate::curl::curl;
use crate::processes::wait_for;
use serde_json::{Value, json};

/// Equality, except that objects may have gained fields.
pub(super) fn assert_contains(found: &Value, expected: &Value, path: &str) {
    if let Some(fields) = expected.as_object() {
        for (name, value) in fields {
            assert_contains(&found[name], value, &format!("{path}.{name}"));
        }
    } else if let Some(items) = expected.as_array() {
        assert_eq!(list(found).len(), items.len(), "{path}: {found}");
        for (at, item) in items.iter().enumerate() {
            assert_contains(&found[at], item, &format!("{path}[{at}]"));
        }
    } else {
        assert_eq!(found, expected, "{path}");
    }
}

impl Restored<'_> {
    pub(super) fn ask_manager(&self, args: &[&str]) -> Value {
        let output = self.place.manager(&[args, &["--json", "--manager", &self.manager]].concat());
        serde_json::from_slice(&succeeded(output)).unwrap()
    }

    /// Before any executor is back. `http` is the manager's address.
    pub(super) fn check_records(&self, http: &str) {
        let status = self.place.status(&self.manager).unwrap();
        assert_eq!(status["oplog_store"]["mark"], string(&self.expected["mark"]));
        assert_contains(&status["gateways"], &self.expected["gateways"], "gateways");
        for (name, presence) in self.expected["presence"].as_object().unwrap() {
            assert_contains(&curl(http, &format!("/v1/presence/{name}"), &[]).1, presence, name);
        }
        self.check_quota_list();
        let repeated_credit = list(&self.expected["quotas"]["credit"]).iter().map(string);
        self.ask_manager(&["quota", "credit"].into_iter().chain(repeated_credit).collect::<Vec<_>>());
        self.check_quota_list();

        let other_oplogs = ["--set", &self.stores[0], "--set", "oplog.url=sqlite:other"];
        let mut stranger = self.place.executor(&self.manager, "stranger", &other_oplogs);
        assert_eq!(stranger.ended().code(), Some(78));
        assert!(stranger.log().contains("set-oplog-store"));
    }

    fn check_quota_list(&self) {
        let expected = self.expected["quotas"]["list"].as_object().unwrap().values().cloned().collect();
        assert_contains(&self.ask_manager(&["quota", "list"]), &expected, "quotas");
    }

    /// With the executors restarted. `http` is a gateway's address.
    pub(super) fn check_records_in_use(&self, http: &str) {
        for case in list(&self.expected["quotas"]["reservations"]) {
            let path = format!("/v1/quotas/{}/reservations", string(&case[0]));
            let (status, answer) = curl(http, &path, &["-d", &json!({"amount": case[1], "ttl": "1h"}).to_string()]);
            assert_eq!(if status == 201 { "reserved" } else { string(&answer["reason"]) }, case[2], "{case}: {answer}");
        }
        for (name, removed) in self.expected["quotas"]["removed"].as_object().unwrap() {
            self.ask_manager(&["quota", "set", name, "--capacity", &removed["capacity"].to_string()]);
            assert_contains(&self.ask_manager(&["quota", "explain", name]), &removed["then"], name);
        }
        for call in list(&self.expected["replays"]) {
            let [agent, method, key] = ["agent", "method", "key"].map(|field| string(&call[field]));
            let options = ["-H", &format!("Idempotency-Key: {key}"), "-d", r#"{"by": 987654}"#];
            let (status, answer) = curl(http, &format!("/v1/agents/{agent}/{method}"), &options);
            assert!(status == 422 && answer.to_string().contains("idempotency key"), "{call}: {answer}");
        }
        self.check_history();
    }

    fn check_history(&self) {
        let stored = list(&self.expected["history"]).len();
        let history = wait_for("the restarts to follow the stored history", || {
            let history = self.ask_manager(&["history"]);
            let restarted = list(&history).iter().skip(stored).any(|entry| !list(&entry["left"]).is_empty());
            restarted.then_some(history)
        });
        assert_contains(&list(&history)[..stored].into(), &self.expected["history"], "history");
    }
}
