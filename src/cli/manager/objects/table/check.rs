//! Compares a derived table with its objects, and corrects it on request.
//!
//! An *orphan* is a value in the key column that is not the key of a stored object. Orphans come first, because one
//! may hold a unique value that an object needs. Every change goes through the owner of the key.

use super::super::tell;
use super::super::walk::{self, FailedObject, MAX_LISTED, PAGE, Walk, WalkArgs};
use super::Claimed;
use super::notes::{Notes, is_same_declaration};
use crate::cli::{Exit, Failure, show};
use crate::operator::change::MAX_REASON;
use crate::operator::namespace::{HttpsArgs, unread};
use crate::operator::text::{line, quoted};
use futures::{Stream, StreamExt, stream};
use leasehold_objects_calls::{Client, RowsVerdict};
use leasehold_objects_storage::tables::{OrphanPage, OrphanScan, TableNote};
use leasehold_objects_storage::{Error, ObjectId};
use serde::Serialize;
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_EVERY: Duration = Duration::from_millis(250);

/// What the command may change.
#[derive(Clone, Copy)]
pub(super) struct Repairs {
    pub fill: bool,
    pub remove_orphans: bool,
}

/// What has been found. The lists hold the first of what the numbers count.
#[derive(Default, Serialize)]
struct Report {
    table: String,
    kind: String,
    exact: u64,
    filled: u64,
    differing: u64,
    differing_keys: Vec<String>,
    refused: u64,
    refusals: Vec<FailedObject>,
    /// How many orphans are still there.
    orphans: u64,
    orphan_keys: Vec<String>,
    removed_orphans: u64,
    #[serde(flatten)]
    walk: Walk,
}

fn list<T>(listed: &mut Vec<T>, item: T) {
    if listed.len() < MAX_LISTED {
        listed.push(item);
    }
}

impl Report {
    /// Counts the owner's `answer` for the object `key`.
    fn note_object(&mut self, key: String, answer: Result<RowsVerdict, Error>) -> Result<(), Failure> {
        let what = format!("{} {}", self.kind, quoted(&key));
        match answer {
            Ok(RowsVerdict::Exact) => self.exact += 1,
            Ok(RowsVerdict::Filled) => self.filled += 1,
            Ok(RowsVerdict::Differs) => {
                tell(&format!("the rows of {what} differ from its state"));
                self.differing += 1;
                list(&mut self.differing_keys, key.clone());
            }
            Ok(RowsVerdict::Refused(why)) => {
                let error = line(&why, MAX_REASON);
                tell(&format!("the rows of {what} are refused: {error}"));
                self.refused += 1;
                list(&mut self.refusals, FailedObject { key: key.clone(), error });
            }
            Err(error) => {
                let has_answered = self.note_error(&key, &what, "checked", &error)?;
                if !has_answered {
                    return Ok(());
                }
            }
        }

        self.walk.pass(key);
        Ok(())
    }

    /// Counts the owner's `answer` to the request to remove the orphan `key`.
    fn note_removal(&mut self, key: String, answer: Result<RowsVerdict, Error>) -> Result<(), Failure> {
        if answer.is_ok() {
            self.walk.note_answer();
        }
        match answer {
            Ok(RowsVerdict::Filled) => self.removed_orphans += 1,
            // Somebody has removed the rows or created the object meanwhile.
            Ok(RowsVerdict::Exact) => {}
            Ok(RowsVerdict::Differs) => self.note_orphan(key, ""),
            Ok(RowsVerdict::Refused(why)) => {
                self.note_orphan(key, &format!(", and cannot be removed: {}", line(&why, MAX_REASON)));
            }
            Err(Error::InvalidField(_)) => self.note_orphan(key, ", which is no valid key; remove them with SQL"),
            Err(error) => {
                self.note_error(&key, &format!("the orphan {}", quoted(&key)), "removed", &error)?;
                self.note_orphan(key, "");
            }
        }
        Ok(())
    }

    fn note_orphan(&mut self, key: String, remark: &str) {
        tell(&format!("there are rows without an object for {}{remark}", quoted(&key)));
        self.orphans += 1;
        list(&mut self.orphan_keys, key);
    }

    /// See [`Walk::note_error`].
    fn note_error(&mut self, key: &str, what: &str, done: &str, error: &Error) -> Result<bool, Failure> {
        if let Error::UnknownMethod(why) = error {
            let why = format!("{what} is not {done}: {}; let the rollout finish", line(why, MAX_REASON));
            return Err(Failure::new(Exit::TryAgain, why));
        }
        if let Error::TableUnavailable(why) = error {
            return Err(unavailable(why));
        }
        self.walk.note_error(key, what, done, error)
    }

    const fn is_exact(&self) -> bool {
        self.differing == 0 && self.refused == 0 && self.orphans == 0 && self.walk.failed == 0
    }

    fn counts(&self) -> String {
        let Self { table, exact, filled, differing, refused, walk, .. } = self;
        format!(
            "{table}: {exact} exact, {filled} filled, {differing} differing, {refused} refused, {} failed",
            walk.failed
        )
    }

    fn text(&self, repairs: Repairs) -> String {
        let mut text = format!("{}; {} orphans, {} removed", self.counts(), self.orphans, self.removed_orphans);
        if self.differing > 0 {
            text += "\n--fill corrects the rows that differ.";
        }
        if self.orphans > 0 && !repairs.remove_orphans {
            text += "\n--remove-orphans removes the rows without an object, also any that you have inserted yourself.";
        }
        text
    }
}

fn unavailable(why: &str) -> Failure {
    Failure::new(Exit::TryAgain, line(why, MAX_REASON))
}

pub(super) async fn run(table: &Claimed, repairs: Repairs, args: WalkArgs, https: HttpsArgs) -> Result<Exit, Failure> {
    let WalkArgs { after, concurrency } = args;
    let namespace = &table.namespace;
    let declared = declaration(table).await?;
    let start = after.clone().unwrap_or_default();
    let total = namespace.inspector.count_keys(&namespace.name, &declared.kind, &start).await.map_err(unread)?;
    let owners = namespace.reach_owners(https).await?;

    let report = RefCell::new(Report {
        table: table.name.to_string(),
        kind: declared.kind.to_string(),
        walk: Walk::after(after),
        ..Report::default()
    });
    let check = Check { table, declared, owners, repairs, concurrency, report: &report };
    let progress = || {
        let report = report.borrow();
        report.walk.progress(&report.counts(), total)
    };
    let ended = walk::watch(check.visit_all(start), progress).await;

    let mut report = report.take();
    report.walk.complete = ended.is_ok();
    let shown = show(&report, namespace.ask.json, || report.text(repairs));
    ended.map_err(|failure| report.walk.with_advice(failure))?;
    if report.is_exact() { shown.map(|()| Exit::Fine) } else { Ok(Exit::Failed) }
}

fn rollout() -> Failure {
    let why = "the executors declare the table differently; let the rollout finish, and run the command again";
    Failure::new(Exit::TryAgain, why)
}

/// A note with the declaration on which the owners agree. Owners that have just started get time to store theirs.
async fn declaration(table: &Claimed) -> Result<TableNote, Failure> {
    let began = Instant::now();
    let mut notes = Notes::read(table).await?;
    while notes.current.is_empty() && began.elapsed() < table.namespace.ask.timeout {
        sleep(POLL_EVERY).await;
        notes = Notes::read(table).await?;
    }

    let name = &table.name;
    if notes.current.is_empty() {
        let why = format!("no executor with shards declares {name}; if the service is done with it, give --release");
        return Err(Failure::new(Exit::Failed, why));
    }
    if notes.differ() {
        return Err(rollout());
    }
    let not_derived =
        || Failure::new(Exit::Usage, format!("{name} is a table for inserts, so no state says what it must hold"));
    notes.derived().cloned().ok_or_else(not_derived)
}

struct Check<'a> {
    table: &'a Claimed,
    declared: TableNote,
    owners: Client,
    repairs: Repairs,
    concurrency: usize,
    report: &'a RefCell<Report>,
}

impl Check<'_> {
    async fn visit_all(&self, after: String) -> Result<(), Failure> {
        self.visit_orphans().await?;
        self.visit_objects(after).await?;

        // If a rollout has begun meanwhile, the objects were compared with two different functions.
        let notes = Notes::read(self.table).await?;
        if notes.current.iter().all(|(_, note)| is_same_declaration(note, &self.declared)) {
            return Ok(());
        }
        self.report.borrow_mut().walk.after = None;
        Err(rollout())
    }

    async fn visit_orphans(&self) -> Result<(), Failure> {
        let mut after = None;
        loop {
            let OrphanPage { keys, next } = self.orphans(after.as_deref()).await?;
            if self.repairs.remove_orphans {
                let mut answers = self.ask_owners(keys, true);
                while let Some((answer, key)) = answers.next().await {
                    self.report.borrow_mut().note_removal(key, answer)?;
                }
            } else {
                for key in keys {
                    self.report.borrow_mut().note_orphan(key, "");
                }
            }

            if next.is_none() {
                return Ok(());
            }
            after = next;
        }
    }

    async fn orphans(&self, after: Option<&str>) -> Result<OrphanPage, Failure> {
        let TableNote { kind, table, .. } = &self.declared;
        let scan = OrphanScan { namespace: &self.table.namespace.name, kind, table, after, limit: PAGE };
        let page = self.table.store.orphans(scan).await.map_err(unread)?;
        page.map_err(|fault| unavailable(&fault.to_string()))
    }

    async fn visit_objects(&self, mut after: String) -> Result<(), Failure> {
        loop {
            let (keys, next) = walk::page(&self.table.namespace, &self.declared.kind, &after).await?;
            let mut answers = self.ask_owners(keys, self.repairs.fill);
            while let Some((answer, key)) = answers.next().await {
                self.report.borrow_mut().note_object(key, answer)?;
            }

            let Some(next) = next else { return Ok(()) };
            after = next;
        }
    }

    /// Has the owners compare the rows of `keys`, and with `fills` correct them. The answers keep that order.
    fn ask_owners(&self, keys: Vec<String>, fills: bool) -> impl Stream<Item = (Result<RowsVerdict, Error>, String)> {
        let visit = move |key: String| async move {
            let object = ObjectId { kind: self.declared.kind.clone(), key: key.as_str().into() };
            let timeout = self.table.namespace.ask.timeout;
            let ask = || self.owners.check_rows(object.clone(), self.table.name.clone(), fills, timeout);
            (walk::ask_owner(ask).await, key)
        };
        stream::iter(keys).map(visit).buffered(self.concurrency)
    }
}
