//! A few rounds of `make trial NAME=zombie` on each backend: real executors frozen with an append under way, replaced, thawed.

#[path = "../zombie/story/mod.rs"]
mod story;

use crate::parts::{Part, in_parts};
use crate::processes::{executor_binary, manager_binary};
use story::{Backend, Binaries, Plan, Summary, everything, table};

/// Each manner of freezing once, two executors at a time.
const ROUNDS: u32 = 8;

fn a_few_rounds_do_no_harm(backend: Backend, rounds: u32) {
    let binaries = Binaries { manager: manager_binary().into(), executor: executor_binary().into() };
    let summaries = everything(vec![Plan { backend, rounds, binaries }]);
    assert!(summaries.iter().all(Summary::holds), "{summaries:#?}");
    eprintln!("{}", table(&summaries));
    for summary in &summaries {
        assert_eq!(summary.rounds, rounds);
        assert!(
            summary.acknowledged > 0 && summary.reads > 0 && summary.entries >= summary.acknowledged,
            "{summary:?}"
        );
        // A proxy holds an append for certain; SQLite's writer has to be caught.
        assert!(!backend.is_a_server() || summary.mid_append >= rounds / 2, "{summary:?}");
    }
}

/// Cases 30, 31, S6, F1, F3, F4, F7. SQLite has one manner, and each wave may stand still for 30 s.
fn executors_frozen_in_the_middle_of_an_append_do_no_harm_on_sqlite(part: Part) {
    a_few_rounds_do_no_harm(Backend::Sqlite, part.of(0..ROUNDS).count().try_into().unwrap());
}
in_parts!(executors_frozen_in_the_middle_of_an_append_do_no_harm_on_sqlite: a b);

/// Cases 30, 31, S6, F1, F3, F4, F7.
#[test]
fn executors_frozen_in_the_middle_of_an_append_do_no_harm_on_postgresql() {
    a_few_rounds_do_no_harm(Backend::Postgres, ROUNDS);
}

/// Cases 30, 31, S6, F1, F3, F4, F7.
#[test]
fn executors_frozen_in_the_middle_of_an_append_do_no_harm_on_redis() {
    a_few_rounds_do_no_harm(Backend::Redis, ROUNDS);
}
