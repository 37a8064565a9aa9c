//! Compares the crate's limits and close codes with the table in `tests/contract/constants`.
//!
//! Where a limit is private to the storage or the calls, this finds it by what they accept.

use super::start;
use crate::live::closing::{End, Limit};
use crate::{
    Close, Error, Kind, LiveOptions, Method, MethodResult, Methods, Task, TaskDefinition, Turn, client, figures,
    limits, live, methods, object, runs, tasks, updates, watch,
};
use leasehold_objects_storage::ObjectId;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/contract/constants/table.json");
const LIVE: LiveOptions = LiveOptions::new(false, false, false);
const TEXTS: Kind<String> = Kind::new("count");
const NOTHING: Method<String, ()> = TEXTS.method("nothing");
const WORK: TaskDefinition<String, (), ()> = TEXTS.task("work");

/// The values that the table has for Rust.
fn table() -> BTreeMap<String, Value> {
    let rows: BTreeMap<String, Value> = serde_json::from_slice(&std::fs::read(TABLE).unwrap()).unwrap();
    let values = rows.into_iter().map(|(name, row)| (name, row["except"].get("rust").unwrap_or(&row["value"]).clone()));
    values.filter(|(_, value)| !value.is_null()).collect()
}

fn ms(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap()
}

fn duration(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

fn pair(close: Close) -> Value {
    json!([close.code, close.reason])
}

/// The largest number that `accepts` takes. It must take all from 1 to that.
fn largest(accepts: impl Fn(usize) -> bool) -> usize {
    let mut refused = 1;
    while accepts(refused) {
        refused *= 2;
    }

    let mut accepted = refused / 2;
    while accepted + 1 < refused {
        let middle = accepted.midpoint(refused);
        if accepts(middle) {
            accepted = middle;
        } else {
            refused = middle;
        }
    }
    accepted
}

/// The value of the row `name`, if that is the largest that `accepts` takes. For checks that are too slow for a search.
async fn largest_near<F: Future<Output = bool>>(name: &str, accepts: impl Fn(u32) -> F) -> Option<u32> {
    let value = table()[name].as_u64().unwrap().try_into().unwrap();
    if accepts(value).await && !accepts(value + 1).await { Some(value) } else { None }
}

fn takes_idempotency_key(bytes: usize) -> bool {
    limits::check_keys(&ObjectId { kind: "count".into(), key: "a".into() }, Some(&"x".repeat(bytes))).is_ok()
}

async fn takes_state(bytes: u32) -> bool {
    let (_cluster, _test, texts) = start::<String>().await;
    let stored = texts.open("a", async |text| {
        text.state = "x".repeat(bytes as usize - r#""""#.len());
        Ok::<_, Error>(())
    });
    stored.await.is_ok()
}

async fn takes_call_timeout(ms: u32) -> bool {
    let (_cluster, test, _) = start::<String>().await;
    test.store().serve(Methods::new().method(NOTHING, |_: &mut Turn<String>| -> MethodResult { Ok(()) })).unwrap();
    test.store().client().call(NOTHING, "a", ()).timeout(duration(ms)).await.is_ok()
}

async fn takes_max_alarms(count: u32) -> bool {
    let (_cluster, _test, texts) = start::<String>().await;
    texts.on_alarm(count, async |_, _| Ok::<_, Error>(())).is_ok()
}

async fn takes_task(task: TaskDefinition<String, (), ()>) -> bool {
    async fn work(_: Task<String>) -> MethodResult {
        Ok(())
    }

    let (_cluster, test, _) = start::<String>().await;
    test.store().serve(Methods::new().task(task, work)).is_ok()
}

fn retry_after_ms() -> u64 {
    let response: http::Response<String> = Error::Overloaded(String::new()).into();
    let seconds: u64 = response.headers()[http::header::RETRY_AFTER].to_str().unwrap().parse().unwrap();
    let problem: Value = serde_json::from_str(response.body()).unwrap();
    assert_eq!(problem["retry_after_ms"], seconds * 1000);
    seconds * 1000
}

async fn constants() -> BTreeMap<&'static str, Value> {
    let rejected = Error::Rejected { code: "NO".to_owned(), message: "REASON".to_owned() };
    BTreeMap::from([
        ("name_bytes", json!(largest(|n| limits::check_name("kind", &"x".repeat(n)).is_ok()))),
        ("key_bytes", json!(limits::MAX_KEY_BYTES)),
        ("idempotency_key_bytes", json!(largest(takes_idempotency_key))),
        ("timer_name_bytes", json!(limits::MAX_TIMER_NAME_BYTES)),
        ("state_bytes", json!(largest_near("state_bytes", takes_state).await)),
        ("value_bytes", json!(limits::MAX_VALUE_BYTES)),
        ("block_result_bytes", json!(limits::MAX_VALUE_BYTES)),
        ("argument_bytes", json!(limits::MAX_VALUE_BYTES)),
        ("refusal_bytes", json!(limits::MAX_REFUSAL_BYTES)),
        ("error_characters", json!(methods::error::MAX_TEXT_CHARS)),
        ("logs", json!(limits::MAX_LOGS)),
        ("page_entries", json!(limits::MAX_PAGE_ENTRIES)),
        ("turn_changes", json!(limits::MAX_ENTRY_CHANGES)),
        ("turn_sends", json!(limits::MAX_SENDS)),
        ("turn_bytes", json!(limits::MAX_DRAFT_BYTES)),
        ("waiting_turns", json!(object::MAX_WAITING_TURNS)),
        ("long_turn_ms", json!(ms(object::LONG_TURN))),
        ("shared_commit_methods", json!(runs::batch::MAX_RUNS)),
        ("shared_commit_ms", json!(ms(runs::batch::LONGEST_SLICE))),
        ("shared_commit_outcome_size", json!(runs::batch::MAX_OUTCOME_BYTES)),
        ("retry_after_ms", json!(retry_after_ms())),
        ("call_default_timeout_ms", json!(ms(client::DEFAULT_TIMEOUT))),
        ("call_timeout_ms", json!(largest_near("call_timeout_ms", takes_call_timeout).await)),
        ("follower_kept_pages", json!(client::follow::KEPT_PAGES)),
        ("follower_kept_bytes", json!(client::follow::KEPT_BYTES)),
        ("follower_pause_ms", json!(ms(client::feeds::RETRY_PAUSE))),
        ("watcher_pause_ms", json!(ms(watch::RELOAD_PAUSE))),
        ("alarms_at_once", json!(largest_near("alarms_at_once", takes_max_alarms).await)),
        ("default_alarms_at_once", json!(crate::__generated::DEFAULT_MAX_ALARMS)),
        ("task_tries", json!(largest_near("task_tries", |n| takes_task(WORK.tries(n))).await)),
        ("task_timeout_ms", json!(largest_near("task_timeout_ms", |n| takes_task(WORK.timeout(duration(n)))).await)),
        ("task_limit", json!(largest_near("task_limit", |n| takes_task(WORK.limit(n))).await)),
        (
            "task_keep_output_ms",
            json!(largest(|n| n < 1000 || limits::check_keep_output(n.try_into().unwrap()).is_ok())),
        ),
        ("task_default_tries", json!(tasks::definition::DEFAULT_TRIES)),
        ("task_default_timeout_ms", json!(ms(tasks::definition::DEFAULT_TIMEOUT))),
        ("task_default_limit", json!(tasks::definition::DEFAULT_LIMIT)),
        ("task_default_keep_output_ms", json!(ms(tasks::definition::DEFAULT_KEEP_OUTPUT))),
        ("last_errors", json!(figures::MAX_ERRORS)),
        ("live_default_idle_ms", json!(ms(LIVE.idle))),
        ("live_default_retry_ms", json!(ms(LIVE.retry))),
        ("live_default_message_bytes", json!(LIVE.max_message_bytes)),
        ("live_handler_ms", json!(ms(live::handler::HANDLER_TIMEOUT))),
        ("live_wind_down_ms", json!(ms(live::connection::WIND_DOWN))),
        ("live_unsaved_bytes", json!(live::budget::BUDGET_BYTES)),
        ("live_unsaved_messages", json!(live::budget::MAX_MESSAGES)),
        ("live_large_message_bytes", json!(live::budget::LARGE_BYTES)),
        ("live_slow_handler_ms", json!(ms(live::budget::SLOW_HANDLER))),
        ("live_held_output_bytes", json!(live::gate::MAX_HELD_BYTES)),
        ("live_unwritten_bytes", json!(live::outbox::MAX_QUEUED_BYTES)),
        ("live_write_ms", json!(ms(live::outbox::WRITE_PATIENCE))),
        ("live_slowest_bytes_per_second", json!(live::outbox::SLOWEST_BYTES_PER_S as u64)),
        ("live_ping_ms", json!(ms(live::pump::PING_EVERY))),
        ("live_close_delay_ms", json!(ms(live::pump::CLOSE_DELAY))),
        ("live_reason_bytes", json!(live::closing::MAX_REASON_BYTES)),
        ("live_commit_pause_ms", json!(ms(live::saver::RETRY_PAUSE))),
        ("live_foreign_parts", json!(live::parts::MAX_PARTS)),
        ("live_first_pause_ms", json!(ms(live::back_off::FIRST_PAUSE))),
        ("live_longest_pause_ms", json!(ms(live::back_off::LONGEST_PAUSE))),
        ("live_forget_failures_ms", json!(ms(live::back_off::REMEMBER_FAILURES))),
        ("live_failing_keys", json!(live::back_off::MAX_KEYS)),
        ("live_log_lines", json!(live::reporter::MAX_LINES)),
        ("live_log_window_ms", json!(ms(live::reporter::WINDOW))),
        ("document_update_bytes", json!(crate::updates::MAX_UPDATE_BYTES)),
        ("document_part_bytes", json!(updates::format::PART_BYTES)),
        ("document_overhead_bytes", json!(updates::format::UPDATE_OVERHEAD)),
        ("document_save_overhead_bytes", json!(updates::format::SAVE_OVERHEAD)),
        ("document_growth_bytes", json!(updates::writer::MIN_GROWTH)),
        ("document_parts_ahead", json!(updates::writer::PARTS_AHEAD)),
        ("document_snapshot_parts", json!(updates::writer::PARTS_OF_CHORE)),
        ("document_deletes", json!(updates::writer::DELETES_OF_CHORE)),
        ("document_reads", json!(updates::reading::MAX_ATTEMPTS)),
        ("document_slice_ms", json!(ms(live::document::SLICE))),
        ("close_unreadable", pair(Close::unreadable())),
        ("close_too_large", pair(Limit::TooLarge.close())),
        ("close_failed", pair(Close::failed())),
        ("close_moved", pair(Close::moved())),
        ("close_stale", pair(Close::stale())),
        ("close_unavailable", pair(Close::unavailable())),
        ("close_held", pair(Close::held())),
        ("close_too_slow", pair(Limit::TooSlow.close())),
        ("close_silent", pair(Limit::Silent.close())),
        ("close_rejected", pair(End::of(rejected).close)),
        ("close_not_found", pair(Close::not_found())),
        ("close_deleted", pair(Close::deleted())),
        ("close_not_routed", pair(Close::not_routed())),
        ("close_unsavable", pair(Close::unsavable())),
    ])
}

#[tokio::test(start_paused = true)]
async fn the_limits_and_close_codes_are_those_of_the_table() {
    let table = table();
    let constants = constants().await;

    let names = BTreeSet::from_iter(table.keys().map(String::as_str).chain(constants.keys().copied()));
    let mut differences = Vec::new();
    for name in names {
        let listed = table.get(name);
        let own = constants.get(name);
        if listed != own {
            differences.push(format!("{name}: the table has {listed:?}, and Rust {own:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
