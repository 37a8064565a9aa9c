//! The search for the tasks of one definition, step by step.

use super::database::{Backend, Database};
use super::rows::{NOW, insert};
use leasehold_persistence::conformance::effects::{sends, timer, with};
use leasehold_persistence::conformance::objects::{NAMESPACE, acquire, fence, save, write};
use leasehold_persistence::objects::inspect::{TaskCursor, TaskSelection};
use leasehold_persistence::objects::messages::MessageId;
use leasehold_persistence::objects::tasks::NEVER;

const ROWS: MessageId = 120;
const ROWS_OF_STEP: u32 = 7;

/// The ids that a whole search finds, in order, and how many steps it has taken.
async fn search(database: &Database, selection: TaskSelection<'_>) -> (Vec<MessageId>, u32) {
    let mut ids = Vec::new();
    let mut steps = 0;
    let mut next = Some(TaskCursor::default());
    while let Some(cursor) = next {
        let page = database.inspector.tasks(NAMESPACE, selection, &cursor, ROWS_OF_STEP).await.unwrap();
        ids.extend(page.tasks.iter().map(|task| task.id));
        next = page.next;
        steps += 1;
        assert!(steps < 100, "the search does not end");
    }

    ids.sort_unstable();
    (ids, steps)
}

/// Every second row is a task, and every third has failed. Every fifth belongs to the object `a`. Many rows have the
/// same time, which on PostgreSQL is not a whole millisecond.
async fn fill(database: &Database) {
    acquire(&*database.store, fence(0, 5)).await;
    write(&*database.store, [with("a", 0, save("1"), sends([timer(ROWS + 1, NOW, None)]))]).await;

    let time = database.time();
    let fraction = if database.backend == Backend::Sqlite { "0" } else { "0.7" };
    let values = format!(
        "i, 'shop', i % 4, 'cart', 'a', 'cart', 'a', CASE WHEN i % 2 = 0 THEN 'task:think' ELSE 'add' END, '[]', {}, \
         CASE WHEN i % 5 = 0 THEN (SELECT life FROM lives) ELSE 1000000 END, CASE WHEN i % 3 = 0 THEN 3 ELSE 0 END, {}",
        time(&format!("{NOW} - i / 100 + {fraction}")),
        time(&format!("CASE WHEN i % 3 = 0 THEN {NEVER} END")),
    );
    let target =
        "messages (id, namespace, shard, kind, key, to_kind, to_key, method, args, due_at, life, failures, retry_at)";
    database.execute(&insert(target, ROWS.unsigned_abs(), &values)).await;
    if database.backend == Backend::Partitions {
        database.execute("UPDATE messages SET partition = 0 WHERE shard = 2").await;
    }
}

#[tokio::test]
async fn a_search_finds_each_task_once_and_walks_only_the_rows_that_can_be_meant() {
    for backend in [Backend::Postgres, Backend::Partitions, Backend::Sqlite] {
        let database = Database::start(backend).await;
        fill(&database).await;

        for (key, only_failed, every, walked) in
            [(None, false, 2, 121), (None, true, 6, 40), (Some("a"), false, 10, 12)]
        {
            let selection = TaskSelection { kind: "cart", task: "think", key, only_failed };
            let (ids, steps) = search(&database, selection).await;

            assert_eq!(ids, Vec::from_iter((1..=ROWS).filter(|id| id % every == 0)), "{selection:?}");
            assert!(steps <= walked / ROWS_OF_STEP + 2, "{selection:?} has taken {steps} steps");
        }
    }
}
