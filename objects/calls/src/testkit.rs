//! What the testkits of all languages share: a database in memory, and a clock that the test moves.

use crate::Calls;
use leasehold_objects_storage::tables::{NamedRow, Value};
use leasehold_objects_storage::{Error, KeptMessage, Storage, lock};
use leasehold_persistence::objects::memos::Sort;
use leasehold_persistence::objects::messages::{MessageId, Waiting};
use leasehold_persistence::objects::tasks::task_of;
use leasehold_persistence::objects::{Fault, MemoryObjectStore};
use std::collections::HashSet;
use std::sync::{Arc, Mutex};

/// Expiring the stored results takes a pass over all of them. So that is done only each time that the clock has moved
/// this far, and at the end of its way.
const AGEING_MS: i64 = 1000;

/// The test's view of the rows and the clock of one [`Calls`].
pub struct TestDatabase {
    rows: Arc<MemoryObjectStore>,
    storage: Arc<Storage>,
    calls: Arc<Calls>,
    /// The first message that has failed, until it is taken.
    failure: Arc<Mutex<Option<String>>>,
    /// The messages that had failed at the last check, each with its count of failures.
    reported: Mutex<HashSet<(MessageId, u32)>>,
    /// How far the clock has moved since the stored results were last aged.
    unaged_ms: Mutex<i64>,
}

/// Which failures [`TestDatabase::take_failure`] reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failures {
    /// Those of the code under test.
    OfCode,
    /// Also those of messages whose method has not run.
    All,
}

impl TestDatabase {
    /// Begins to watch `calls`, whose storage must use `rows`. Call it once for them.
    #[must_use]
    pub fn new(rows: Arc<MemoryObjectStore>, calls: &Arc<Calls>) -> Self {
        calls.tasks.send_items_at_once();

        let failure = Arc::new(Mutex::new(None));
        let first = Arc::clone(&failure);
        calls.owner.observe_failures(move |why| {
            lock(&first).get_or_insert(why);
        });

        Self {
            rows,
            storage: Arc::clone(&calls.storage),
            calls: Arc::clone(calls),
            failure,
            reported: Mutex::default(),
            unaged_ms: Mutex::default(),
        }
    }

    /// Moves the clock by at most `most_ms`, and returns how far. It stops at the first time from `from_ms` on at which
    /// a timer or a task is due, or a task times out. With `stops_at_alarms`, it also stops at an alarm.
    pub fn move_clock(&self, from_ms: i64, most_ms: i64, stops_at_alarms: bool) -> i64 {
        let timer = self.rows.next_timer(from_ms);
        let alarm = if stops_at_alarms { self.rows.next_alarm(from_ms) } else { None };
        let timeout = self.calls.tasks.next_timeout_ms();
        let next = [timer, alarm, timeout].into_iter().flatten().min();
        let by_ms = next.map_or(most_ms, |time| (time - self.storage.now_ms()).clamp(1, most_ms));

        let mut unaged_ms = lock(&self.unaged_ms);
        *unaged_ms += by_ms;
        if by_ms == most_ms || *unaged_ms >= AGEING_MS {
            self.rows.age_results(std::mem::take(&mut unaged_ms));
        }

        self.storage.advance_clock(by_ms);
        by_ms
    }

    /// Describes a message, a timer or a task that has failed since the last call, if there is one.
    pub fn take_failure(&self, wanted: Failures) -> Option<String> {
        let failure = lock(&self.failure).take();
        let failed = self.rows.failed_messages();
        let known = failed.iter().map(|it| (it.id, it.failures)).collect();
        let reported = std::mem::replace(&mut *lock(&self.reported), known);

        if let Some(why) = failure {
            return Some(format!("a message or timer has failed: {why}"));
        }
        for Waiting { pair, method, error, .. } in failed.iter().filter(|it| !reported.contains(&(it.id, it.failures)))
        {
            let why = error.as_ref().map_or("", |it| &it.summary);
            if let Some(task) = task_of(method) {
                return Some(format!("the task {}.{task} of {:?} failed: {why}", pair.to.kind, pair.to.key));
            }
            if wanted == Failures::All {
                return Some(format!("a message or timer has failed: {method}: {why}"));
            }
        }
        None
    }

    /// Makes one more commit end with an unknown outcome. If `stored` is set, it is stored nevertheless.
    pub fn fail_next_commit(&self, stored: bool) {
        self.rows.fail_next_write(if stored { Fault::AnswerLost } else { Fault::Delayed }, true);
    }

    /// Runs the test's own SQL on the user's tables, and returns its rows.
    ///
    /// # Errors
    /// [`Error::InvalidField`] with SQLite's message.
    pub fn sql(&self, sql: &str, parameters: &[Value]) -> Result<Vec<NamedRow>, Error> {
        let (_, namespace) = self.storage.store();
        self.rows.sql(namespace, sql, parameters).map_err(|why| Error::InvalidField(format!("sql: {why}")))
    }

    /// The rejected messages, the oldest first.
    ///
    /// # Panics
    /// If the rows were not written by this build.
    #[must_use]
    pub fn kept_messages(&self) -> Vec<KeptMessage> {
        KeptMessage::read_all(self.rows.memo_values(Sort::KeptMessage)).expect("this build has written them")
    }
}
