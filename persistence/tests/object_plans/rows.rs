//! The rows of the large tables.
//!
//! All are of one namespace and one kind, and in four shards, so that only a lookup by the whole key is selective.

use leasehold_persistence::objects::tasks::NEVER;

pub const SHARDS: u32 = 4;
/// The time around which alarms and timers are due.
pub const NOW: i64 = 1_700_000_000_000;
/// An object with a long log, and with a long queue of messages for `k8`.
pub const BUSY_KEY: &str = "k4";
pub const BUSY_QUEUE: u64 = 5000;

const OBJECTS: u64 = 40_000;
/// The timers that are overdue. All are in the last shard, so that a scan of their index reaches them late.
pub const OVERDUE: u64 = 10_000;
/// The rows that have failed. Half of them are tasks without a try left.
pub const FAILING: u64 = 4000;
/// The rows of each sort that have expired.
pub const EXPIRED: u64 = 2000;

/// An `INSERT` of `count` rows into `target`. `values` may use the row's number `i`.
pub fn insert(target: &str, count: u64, values: &str) -> String {
    format!(
        "WITH RECURSIVE numbers (i) AS (SELECT CAST(1 AS BIGINT) UNION ALL SELECT i + 1 FROM numbers WHERE i < {count}) \
         INSERT INTO {target} SELECT {values} FROM numbers"
    )
}

/// The statements that fill the tables. `time` converts an expression from Unix milliseconds to a stored time.
pub fn statements(time: fn(&str) -> String) -> Vec<String> {
    let object = "'shop', 'cart', 'k' || i";
    let alarm = time(&format!("CASE WHEN i % 3 = 0 THEN {NOW} + (i - {OBJECTS} / 2) * 1000 END"));
    let expiry = time(&format!("CASE WHEN i <= {EXPIRED} THEN {NOW} ELSE {NEVER} END - i"));
    let never = time(&NEVER.to_string());
    let entries = "stored_entries (life, receipt, bytes, name, place, value)";
    let outcomes = "outcomes (namespace, kind, key, id, outcome, expires_at)";

    let mut statements = vec![
        insert(
            "objects (namespace, kind, key, shard, version, state, alarm_at)",
            OBJECTS,
            &format!("{object}, i % 4, 1, '1', {alarm}"),
        ),
        insert(
            "results (namespace, kind, key, idempotency_key, result, expires_at)",
            OBJECTS,
            &format!("{object}, 'once', '1', {expiry}"),
        ),
        insert(outcomes, OBJECTS, &format!("{object}, 'call:' || i, '1', {expiry}")),
        insert(outcomes, 5, &format!("{object}, 'output:' || i, '{{\"keep_ms\":0}}', {}", time("0"))),
        insert(outcomes, OBJECTS / 4, &format!("'shop', '#kept', CAST(i % 4 AS TEXT), 'id' || i, '1', {never}")),
        insert(outcomes, OBJECTS / 4, &format!("'shop', '#deletion', CAST(i % 4 AS TEXT), 'id' || i, '1', {never}")),
        insert("lives (namespace, kind, key, life)", OBJECTS, &format!("{object}, 1000000 + i")),
        insert("ended_lives (life)", OBJECTS, "2000000 + i"),
        insert(entries, OBJECTS, "1000000 + i, 1, 1, 'map', 'mkey', '1'"),
        insert(entries, OBJECTS / 2, "1000004, 1, 1, 'log', 'l' || (1000000000000000000 + i), '1'"),
        insert(entries, OBJECTS / 4, "2000001, 1, 1, 'map', 'm' || i, '1'"),
        insert("begun_work (namespace, work, kind, shard)", OBJECTS / 4, "'shop', 'alarm', 'kind' || i, i % 4"),
        insert(
            "crash_marks (namespace, work, kind, shard, key, marks, expires_at)",
            OBJECTS,
            &format!("'shop', 'alarm', 'cart', i % 4, 'k' || i, CASE WHEN i <= 8 THEN 1 ELSE 0 END, {expiry}"),
        ),
    ];
    statements.extend(messages(time));
    statements
}

fn messages(time: fn(&str) -> String) -> Vec<String> {
    let columns = "id, namespace, kind, to_kind, args, shard, key, to_key, method, due_at";
    let timers = format!("messages ({columns}, life, name)");
    let messages = format!("messages ({columns}, number)");
    let failures = format!("messages ({columns}, life, failures, retry_at)");

    // Real ids are random. These are scattered too, and differ between the sorts of rows.
    let first = |sort: u8| format!("1000000 + i * 7919 % 1000003 * 10 + {sort}, 'shop', 'cart', 'cart', '[]'");
    let to_itself = "'k' || i, 'k' || i";
    let past = time(&format!("{NOW} - i"));
    let future = time(&format!("{NOW} + i * 1000"));
    let never = time(&NEVER.to_string());

    vec![
        insert(&timers, OBJECTS, &format!("{}, i % 4, {to_itself}, 'add', {future}, 1000000 + i, 'later'", first(0))),
        insert(&timers, OVERDUE, &format!("{}, 3, {to_itself}, 'add', {past}, 1000000 + i, 'overdue'", first(1))),
        insert(&timers, OBJECTS / 8, &format!("{}, 1, 'gone', 'gone', 'add', {future}, 2000002, 'n' || i", first(2))),
        insert(&messages, OBJECTS / 2, &format!("{}, i % 4, 'k' || i, 'k0', 'add', {past}, 1", first(3))),
        insert(&messages, BUSY_QUEUE, &format!("{}, 0, '{BUSY_KEY}', 'k8', 'add', {past}, i", first(4))),
        insert(
            &failures,
            FAILING / 2,
            &format!("{}, i % 4, {to_itself}, 'add', {past}, 1000000 + i, 1, {future}", first(5)),
        ),
        insert(
            &failures,
            FAILING / 2,
            &format!("{}, i % 4, {to_itself}, 'task:think', {past}, 1000000 + i, 3, {never}", first(6)),
        ),
    ]
}

/// The statement that fills the inbox of a partition.
pub fn inbox() -> String {
    insert("inbox (namespace, shard, id, sender_shard)", OBJECTS, "'shop', i % 4, 1000000 + i, 0")
}
