//! Every call that an operator's commands and page make.

use super::database::{Backend, Database};
use super::owner::{LARGE, LIMIT, LONG, LONG_LOG, PAUSED, THINKER, cart};
use super::reads::Allowance;
use super::rows::{BUSY_KEY, BUSY_QUEUE, FAILING, NOW};
use leasehold_persistence::conformance::objects::NAMESPACE;
use leasehold_persistence::objects::inspect::{Extent, Selection, TaskCursor, TaskSelection, WorkSelection, WorkState};

pub async fn make_calls(database: &Database) {
    lists(database).await;
    details(database).await;
    kept(database).await;
    work(database).await;
    task_searches(database).await;
    whole_objects(database).await;
}

async fn whole_objects(database: &Database) {
    let inspector = &database.inspector;
    let read = async |keys: &[&str]| inspector.read_whole(NAMESPACE, "cart", keys, |_| Ok::<_, ()>(())).await;
    database.measure("small whole objects", read(&["k40", "k41", THINKER, "missing"])).await.unwrap();
    database.measure("a whole object with large values", read(&[LARGE])).await.unwrap();
    database.measure("waiting_messages", inspector.waiting_messages(NAMESPACE)).await;

    // An export reads all entries of its object, and no others.
    let own = Allowance { table: "stored_entries", rows: LONG_LOG };
    database.measure_with("a whole object with a long log", own, read(&[LONG])).await.unwrap();
}

async fn lists(database: &Database) {
    let inspector = &database.inspector;
    database.measure("namespaces", inspector.namespaces()).await;
    database.measure("shard_count", inspector.shard_count(NAMESPACE)).await;
    database.measure("the secret", inspector.secret(NAMESPACE)).await;
    database.measure("count_keys", inspector.count_keys(NAMESPACE, "cart", "k5")).await;

    for (prefix, after) in [("", ""), ("", "k5"), ("k7", ""), ("none", "")] {
        let selection = Selection { prefix, after, limit: LIMIT, ..Selection::default() };
        database.measure("kinds", inspector.kinds(NAMESPACE, selection)).await;
        database.measure("listed keys", inspector.keys(NAMESPACE, "cart", selection)).await;
        database.measure("bare_keys", inspector.bare_keys(NAMESPACE, "cart", selection)).await;
        database.measure("states", inspector.states(NAMESPACE, "cart", selection, 100)).await;
    }
}

async fn details(database: &Database) {
    let inspector = &database.inspector;
    let extent = Extent { outputs: Some(LIMIT), ..Extent::all(LIMIT) };
    for key in ["k40", THINKER, PAUSED, "missing"] {
        database.measure(&format!("details of {key}"), inspector.details(NAMESPACE, &cart(key), 0, extent)).await;
    }

    let entries = Extent { entries: Some(LIMIT), ..Extent::default() };
    database.measure("a long log", inspector.details(NAMESPACE, &cart(BUSY_KEY), 0, entries)).await;

    // Messages that have failed are listed first, so all those of the object are read.
    let own = Allowance { table: "messages", rows: BUSY_QUEUE };
    let sent = Extent { sent: Some(LIMIT), ..Extent::default() };
    database.measure_with("a long queue", own, inspector.details(NAMESPACE, &cart(BUSY_KEY), 0, sent)).await;
}

async fn kept(database: &Database) {
    let inspector = &database.inspector;
    for part in ["", "missing"] {
        database.measure("kept_messages", inspector.kept_messages(NAMESPACE, part, LIMIT)).await;
    }
    database.measure("kept_arguments", inspector.kept_arguments(NAMESPACE, 0, "4")).await;
}

async fn work(database: &Database) {
    let inspector = &database.inspector;
    // Each statement reads a bounded list of deleted objects.
    let deleted = Allowance { table: "ended_lives", rows: 10_000 };
    database.measure_with("work_counts", deleted, inspector.work_counts(NAMESPACE, NOW)).await;

    let states = [WorkState::Waiting, WorkState::Scheduled, WorkState::Failed];
    let tasks = states.map(|state| WorkSelection::Tasks("cart", "think", state));
    for selection in tasks.into_iter().chain([WorkSelection::Failures]) {
        database
            .measure_with(&format!("{selection:?}"), deleted, inspector.work(NAMESPACE, selection, NOW, LIMIT))
            .await;
    }
}

/// The first steps of each search. The definition has no task, so no step can end early because it has found enough.
async fn task_searches(database: &Database) {
    for (key, only_failed) in [(None, false), (None, true), (Some("k40"), false)] {
        let selection = TaskSelection { kind: "cart", task: "rare", key, only_failed };
        let name = format!("{selection:?}");

        // With partitions the planner may sort. If its statistics know of no failures, it sorts all failed rows.
        let may_sort = only_failed && database.backend == Backend::Partitions;
        let allowance = Allowance { table: "messages", rows: if may_sort { FAILING } else { 0 } };

        let mut cursor = TaskCursor::default();
        for _ in 0..4 {
            let step = database.inspector.tasks(NAMESPACE, selection, &cursor, 1);
            cursor = database.measure_with(&name, allowance, step).await.next.unwrap_or_default();
        }
    }
}
