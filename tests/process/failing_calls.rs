//! Q13: what a failing application costs, judged by the requests that reach it.

use crate::processes::wait_for;
use crate::quota_kit::QuotaCluster;
use serde_json::Value;

/// Makes one call, during which the application must get exactly one request for each of `answers`.
fn call(cluster: &QuotaCluster, answers: &[(u16, &str)]) -> (u16, Value) {
    let (call, mut answers) = (cluster.run("job/a"), answers.iter());
    wait_for("the call to end", || {
        if let Some(request) = cluster.try_request() {
            let (status, body) = answers.next().expect("the application was asked once too often");
            request.respond(*status, body);
        }
        call.is_finished().then_some(())
    });
    let ended = call.join().unwrap();
    assert_eq!(answers.len(), 0, "the call ended early: {ended:?}");
    ended
}

fn assert_fault((status, problem): &(u16, Value), says: &[&str]) {
    assert_eq!((*status, problem["reason"].as_str()), (502, Some("APP_FAULT")), "{problem}");
    assert!(says.iter().all(|part| problem["detail"].as_str().unwrap().contains(part)), "{problem}");
}

#[test]
fn an_error_answer_is_charged_what_it_says_it_used() {
    let cluster = QuotaCluster::start("30s", "capacity = 5000\nwhen_exhausted = 'reject'", 2000);
    let mut answers = vec![(429, r#"{"error": "slow down", "used": {"api": 0}}"#); 3];
    answers
        .extend([(503, r#"{"used": {"api": 300}}"#), (200, r#"{"answer": 1, "entries": [], "used": {"api": 200}}"#)]);
    assert_eq!(call(&cluster, &answers).0, 200);
    assert_eq!(call(&cluster, &[(400, r#"{"used": {"api": 1000}}"#)]).0, 422);
    // This `used` is not the bridge's, so the attempt costs 2,000. The budget has no room for another.
    assert_fault(&call(&cluster, &[(500, r#"{"used": "90"}"#)]), &["charged 2000 of quota api", "3500 of 5000 used"]);
}

#[test]
fn a_failing_call_is_charged_for_three_attempts_and_says_so() {
    let cluster = QuotaCluster::start("30s", "capacity = 1000000", 2000);
    let answers = [(500, ""), (429, r#"{"used": {"api": 0}}"#), (429, r#"{"used": {"api": 5}}"#), (503, "no model")];
    assert_fault(&call(&cluster, &answers), &["charged 4005 of quota api for 3 attempts", "status 503", "no model"]);
    assert_eq!(call(&cluster, &[(200, r#"{"answer": 1, "entries": []}"#)]).0, 200, "the next call is not affected");
}
