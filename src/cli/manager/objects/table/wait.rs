//! `objects table --wait`: waits until the owner of every shard has noted that the table is complete.
//!
//! Refused objects do not end the wait, because owners try them again, and their parent rows may only be late.

use super::super::walk;
use super::Claimed;
use super::notes::Notes;
use crate::cli::{Exit, Failure, show};
use serde::Serialize;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// What the notes said when they were last read.
#[derive(Default, Serialize)]
struct Report {
    table: String,
    complete: bool,
    shards: usize,
    complete_shards: usize,
    /// How many shards have no owner, or one that has not declared the table.
    undeclared_shards: usize,
    declarations_differ: bool,
    /// How many objects the present or last passes have visited.
    visited: u64,
    refused: u64,
    /// Why the notes could not be read at the last attempt.
    error: Option<String>,
    /// How many objects the last ended pass of each shard has refused. A repeated pass counts from 0 again.
    #[serde(skip)]
    refusals: BTreeMap<u32, u64>,
}

impl Report {
    fn update(&mut self, notes: &Notes) {
        let mut declared = BTreeSet::new();
        let mut incomplete = BTreeSet::new();
        self.visited = 0;
        for (shard, note) in &notes.current {
            declared.insert(shard);
            if !note.is_complete() {
                incomplete.insert(shard);
            }
            if note.cursor.is_none() {
                self.refusals.insert(*shard, note.refused);
            }
            self.visited += note.visited;
        }

        self.shards = notes.shard_count;
        self.complete_shards = declared.len() - incomplete.len();
        self.undeclared_shards = self.shards - declared.len();
        self.declarations_differ = notes.differ();
        self.refused = self.refusals.values().sum();
        self.complete = self.complete_shards == self.shards && !self.declarations_differ;
        self.error = None;
    }

    fn text(&self) -> String {
        let Self { table, shards, complete_shards, undeclared_shards, visited, refused, .. } = self;
        if self.complete {
            return format!("{table} is complete in all {shards} shards");
        }

        let mut parts =
            vec![format!("{table}: {complete_shards} of {shards} shards complete, {visited} objects visited")];
        if *undeclared_shards > 0 {
            parts.push(format!("{undeclared_shards} shards have no owner that declares it"));
        }
        if self.declarations_differ {
            parts.push("the executors declare it differently".to_owned());
        }
        if *refused > 0 {
            parts.push(format!("{refused} objects are refused; run the command without --wait to see why"));
        }
        parts.extend(self.error.clone());
        parts.join("; ")
    }
}

pub(super) async fn run(table: &Claimed, within: Duration) -> Result<Exit, Failure> {
    let report = RefCell::new(Report { table: table.name.to_string(), ..Report::default() });
    let ended = walk::watch(poll(table, within, &report), || report.borrow().text()).await;

    let report = report.into_inner();
    let shown = show(&report, table.namespace.ask.json, || report.text());
    ended.and(shown).map(|()| Exit::Fine)
}

async fn poll(table: &Claimed, within: Duration, report: &RefCell<Report>) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        match Notes::read(table).await {
            Ok(notes) => report.borrow_mut().update(&notes),
            // A rollout also restarts the managers.
            Err(Failure { exit: Exit::NobodyAnswers | Exit::TryAgain, message }) => {
                report.borrow_mut().error = Some(message);
            }
            Err(failure) => return Err(failure),
        }

        if report.borrow().complete {
            return Ok(());
        }
        if began.elapsed() >= within {
            let exit = if report.borrow().refused > 0 { Exit::Failed } else { Exit::TryAgain };
            let waited = humantime::format_duration(within);
            let why = format!("{} is not complete after {waited}; see `shard-manager status`", table.name);
            return Err(Failure::new(exit, why));
        }
        sleep(POLL_EVERY).await;
    }
}
