//! `shard-manager quota`, against a manager with an admin token.

use super::credentials::{self, ADMIN, log_lines, manager_command, succeeded};
use crate::processes::{free_address, refused, wait_for};
use serde_json::{Value, json};

#[test]
fn an_operator_changes_quotas_with_the_admin_token_and_a_restart_keeps_that() {
    let (place, address) = (credentials::place(), free_address());
    let configuration = [ADMIN, "--set=quota.budget.capacity=100", "--set=quota.budget.renews=monthly"];
    let mut manager = place.manager_at(&address, &configuration);
    manager.address();
    let quota = |line: &str| manager_command(&place, &format!("quota {line}"), &["--manager", &address, ADMIN]);
    let shown = |line: &str| serde_json::from_str::<Value>(&succeeded(&quota(&format!("{line} --json")))).unwrap();

    refused(&manager_command(&place, "quota remove budget", &["--manager", &address]), 77, &["admin token"]);
    refused(&quota("set api --burst 7"), 64, &["there is no quota api"]);
    assert!(succeeded(&quota("set api --rate 10/h --burst 7")).starts_with("created api"));
    assert!(succeeded(&quota("set budget --capacity 120 --reason growth")).starts_with("changed budget"));
    assert_eq!(log_lines(&manager, "subject", "budget: 120 monthly")[0]["reason"], "growth");
    refused(&quota("set budget --concurrency 1"), 64, &["another kind needs another name"]);
    refused(&quota("explain bugdet"), 64, &["api, budget"]);
    refused(&quota("credit budget 5"), 64, &["at most the 0 that is written off"]);

    manager.terminate();
    manager.ended();
    refused(&quota("credit budget 5"), 69, &["repeat the command with --id"]);
    let mut manager = place.manager_at(&address, &configuration);
    manager.address();
    wait_for("the tokens that the last manager left", || (shown("explain api")["free"] == 7).then_some(()));
    succeeded(&quota("remove api"));
    assert_eq!(
        shown("list")[0]["definition"]["limit"],
        json!({"kind": "capacity", "amount": 120, "renews": "monthly"})
    );
    assert!(succeeded(&quota("explain budget")).contains("120 free, 0 held"));
}
