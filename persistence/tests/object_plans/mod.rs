//! No statement of objects or of an operator's command may read more because the tables are large.
//!
//! `owner.rs` and `operator.rs` make every call of the store and of the inspector, and `database.rs` measures what each
//! call reads. `coverage.rs` fails if the source has a call or a statement that those two leave out.

mod coverage;
mod database;
mod operator;
mod owner;
mod reads;
mod rows;
mod task_search;

use database::{Backend, Database};

/// Identifies the scans that may read too much until autovacuum has analyzed their table:
///
/// - PostgreSQL itself writes the query that checks a partition's foreign key, so we cannot choose its index.
/// - The page's scans by time may take their list of shards as a filter, and then step over entries of the index.
const NEED_STATISTICS: [&str; 2] = ["Index Scan of lives_1_life_partition_key", "and (shard = ANY ("];

/// Makes every call once. Each `round` writes objects of its own.
async fn make_all_calls(database: &Database, round: i64) {
    owner::make_calls(database, round).await;
    operator::make_calls(database).await;
}

/// PostgreSQL keeps a session's plans until the statistics change. So the calls run on large tables twice: with the
/// plans that were made while the tables were almost empty, and with new ones.
async fn assert_bounded_reads(backend: Backend, analyzes_small_tables: bool) {
    let database = Database::start(backend).await;
    make_all_calls(&database, 0).await;
    if analyzes_small_tables {
        database.analyze().await;
    }
    make_all_calls(&database, 1).await;

    database.fill().await;
    make_all_calls(&database, 2).await;
    let mut with_old_plans = database.take_excesses();
    with_old_plans.retain(|excess| !NEED_STATISTICS.iter().any(|scan| excess.contains(scan)));

    database.analyze().await;
    make_all_calls(&database, 3).await;
    let with_new_plans = database.take_excesses();

    assert!(
        with_old_plans.is_empty() && with_new_plans.is_empty(),
        "with the plans of small tables:\n{}\nafter ANALYZE:\n{}",
        with_old_plans.join("\n"),
        with_new_plans.join("\n")
    );
}

#[tokio::test]
async fn every_call_reads_few_rows_of_tables_that_have_grown_without_statistics() {
    assert_bounded_reads(Backend::Postgres, false).await;
}

#[tokio::test]
async fn every_call_reads_few_rows_of_tables_that_were_analyzed_while_they_were_small() {
    assert_bounded_reads(Backend::Postgres, true).await;
}

#[tokio::test]
async fn every_call_reads_few_rows_of_a_partition() {
    assert_bounded_reads(Backend::Partitions, true).await;
}

#[tokio::test]
async fn every_call_reads_few_pages_of_sqlite() {
    assert_bounded_reads(Backend::Sqlite, false).await;
}
