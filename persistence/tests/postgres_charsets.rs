//! Databases whose encoding is not UTF-8.

use leasehold_harness::Postgres;
use leasehold_persistence::conformance::effects::{log, message, sends, timer, with};
use leasehold_persistence::conformance::objects::{NAMESPACE, acquire, commit, fence, save, write};
use leasehold_persistence::objects::evidence::{ErrorReport, Evidence};
use leasehold_persistence::objects::inspect::{Extent, Inspector};
use leasehold_persistence::objects::messages::{MessageRead, Note};
use leasehold_persistence::objects::outputs::OutputStatus;
use leasehold_persistence::objects::tasks::{Swapped, TaskChange, TaskSwap};
use leasehold_persistence::objects::{Change, Encoded, Error, ObjectId, ObjectStore, Written, open};
use std::sync::Arc;
use std::time::Duration;

/// A server whose empty database has this encoding. The harness keeps no `template0` from which to create one.
fn server_with(encoding: &str) -> Postgres {
    let server = Postgres::start();
    server.sql(&format!("UPDATE pg_database SET encoding = pg_char_to_encoding('{encoding}')"));
    assert_eq!(server.sql("SHOW server_encoding"), encoding);
    server
}

/// Lets an alarm, a message and a task fail with a euro sign, and returns the errors of the first two as they are read.
async fn stored_errors(store: &dyn ObjectStore) -> [String; 2] {
    let report = ErrorReport::new("at most 5 €", &[], Some("in 🧾.py"));
    let error = Some(Arc::new(Evidence { at_ms: 1, process: None, attempt: 1, report }));
    let set_alarm = Change::Save { state: Some(Encoded::Json("1".into())), alarm: Some(Some(7)) };
    let sent = sends([message(1, "b"), timer(2, 7, None)]);
    acquire(store, fence(0, 5)).await;
    assert_eq!(write(store, [with("a", 0, set_alarm, sent)]).await, [Written::Applied]);

    let postponed = Change::Postpone { until: 30, failures: 1, error: error.clone() };
    assert_eq!(write(store, [commit("a", 0, postponed)]).await, [Written::Applied]);
    let note = (1, Note::Postpone { until: 30, failures: 1, error: error.clone() });
    assert_eq!(store.note(NAMESPACE, &[&note]).await, Ok(vec![true]));

    let failed = TaskChange::Record { record: "{}".into(), time: 30, failures: 1, error };
    let finished = TaskChange::Finish { id: 3, method: "failed".into(), args: r#"["€🧾"]"#.into(), time: 30 };
    for (old, change) in [(None, failed), (Some("{}".into()), finished)] {
        let swap = TaskSwap { id: 2, old, change, output: None };
        assert_eq!(store.swap_tasks(NAMESPACE, &[&swap]).await, Ok(vec![Swapped::Applied]));
    }
    let result = store.messages(NAMESPACE, &[&MessageRead { id: 3, max_bytes: 99 }]).await.unwrap().remove(0).unwrap();
    assert_eq!(serde_json::from_str::<[String; 1]>(&result.args.unwrap()).unwrap(), ["€🧾"]);

    let id = ObjectId { kind: "cart".into(), key: "a".into() };
    let (_, of_alarm) = store.alarms_of(NAMESPACE, &[&id]).await.unwrap().remove(0).unwrap();
    let failing = store.failing(NAMESPACE, &[0], 10, i64::MAX).await.unwrap();
    let of_message = failing.into_iter().find(|waiting| waiting.id == 1).unwrap().error.unwrap().evidence.clone();
    [of_alarm, of_message].map(|evidence| evidence.unwrap().report.error)
}

#[tokio::test]
async fn no_tables_are_created_in_a_latin1_database_and_the_error_names_the_cure() {
    let server = server_with("LATIN1");

    for _attempt in 0..2 {
        let Err(Error::Invalid(told)) = open(&server.url()).await else { panic!("it was not refused") };
        assert!(told.contains("LATIN1") && told.contains("ENCODING 'UTF8'"), "{told}");
    }
}

#[tokio::test]
async fn a_latin1_database_that_has_our_tables_goes_on_and_stores_failures_with_any_character() {
    let server = server_with("LATIN1");
    server.sql("CREATE SCHEMA leasehold; CREATE TABLE leasehold._sqlx_migrations ()");
    let store = open(&server.url()).await.unwrap();

    assert_eq!(stored_errors(&*store).await, ["at most 5 <U+20AC>"; 2]);
    assert_eq!(write(&*store, [commit("é", 0, save(r#""ü""#))]).await, [Written::Applied]);
}

#[tokio::test]
async fn a_utf8_or_sql_ascii_database_stores_failures_as_they_are() {
    for encoding in ["UTF8", "SQL_ASCII"] {
        let server = server_with(encoding);
        let store = open(&server.url()).await.unwrap();

        assert_eq!(stored_errors(&*store).await, ["at most 5 €"; 2], "{encoding}");
    }
}

#[tokio::test]
async fn the_end_of_an_output_keeps_its_characters_in_a_latin1_database_also_through_the_sweep() {
    let server = server_with("LATIN1");
    server.sql("CREATE SCHEMA leasehold; CREATE TABLE leasehold._sqlx_migrations ()");
    let store = open(&server.url()).await.unwrap();
    acquire(&*store, fence(0, 5)).await;
    let starts = sends([timer(1, 7, None)]);
    assert_eq!(write(&*store, [with("a", 0, save("1"), starts)]).await, [Written::Applied]);

    // With this time to keep, the sweep looks at the status at once.
    let status = OutputStatus { name: None, keep_ms: -3_600_000, end: Some(r#"["5 €"]"#.into()), until: Some(1) };
    let end = TaskSwap { id: 1, old: None, change: TaskChange::Remove, output: Some(status) };
    assert_eq!(store.swap_tasks(NAMESPACE, &[&end]).await, Ok(vec![Swapped::Applied]));

    let stored = server.sql("SELECT outcome ->> 'end' FROM leasehold_objects.outcomes WHERE id = 'output:1'");
    assert_eq!(serde_json::from_str::<[String; 1]>(&stored).unwrap(), ["5 €"]);
    assert_eq!(store.sweep_outputs(1000, 2).await, Ok(true));
}

#[tokio::test]
async fn long_values_are_shown_up_to_a_whole_character_in_a_sql_ascii_database() {
    let server = server_with("SQL_ASCII");
    let store = open(&server.url()).await.unwrap();
    let inspector = Inspector::open(&server.url(), Duration::from_secs(60)).await.unwrap();
    acquire(&*store, fence(0, 5)).await;

    // The limit falls on each byte of a character once.
    for key in ["a", "aa", "aaa", "aaaa"] {
        let value = format!(r#""{key}{}""#, "🧾".repeat(1000));
        let mut effects = log(1, &[(1, Some(&value))]);
        let mut sent = message(key.len().try_into().unwrap(), "b");
        sent.args = value.as_str().into();
        effects.sends.push(sent);
        assert_eq!(write(&*store, [with(key, 0, save(&value), effects)]).await, [Written::Applied]);

        let id = ObjectId { kind: "cart".into(), key: key.into() };
        let extent = Extent { state_chars: Some(1000), ..Extent::all(5) };
        let details = inspector.details(NAMESPACE, &id, 0, extent).await.unwrap();

        let state = details.row.unwrap().json.unwrap();
        assert!(value.starts_with(&state) && (997..=1000).contains(&state.len()), "{state}");
        assert_eq!(details.collections[0].entries[0].value, state);
        assert_eq!(details.messages.1[0].args, state);
    }
}
