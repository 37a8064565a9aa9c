//! What an import or a restore has done with each object.

use super::{name, tell};
use crate::cli::Exit;
use crate::cli::manager::objects::walk::MAX_LISTED;
use leasehold_objects_storage::ObjectId;
use serde::Serialize;
use std::sync::Arc;

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub created: u64,
    pub replaced: u64,
    /// These were equal already.
    pub unchanged: u64,
    skipped: u64,
    refused: u64,
    /// The tasks and overdue timers that were left out.
    pub left_out: u64,
    /// The first objects that were skipped or refused. Standard error has them all.
    problems: Vec<Problem>,
    /// Whether every object was dealt with.
    pub complete: bool,
}

#[derive(Serialize)]
struct Problem {
    kind: Arc<str>,
    key: Arc<str>,
    outcome: &'static str,
    reason: String,
}

impl Report {
    /// Notes an object that is left as it is, by a rule of the command.
    pub fn skip(&mut self, id: &ObjectId, reason: &str) {
        self.skipped += 1;
        self.list(id, "skipped", reason);
    }

    /// Notes an object that its owner has not stored, or is not known to have.
    pub fn refuse(&mut self, id: &ObjectId, reason: &str) {
        self.refused += 1;
        self.list(id, "refused", reason);
    }

    fn list(&mut self, id: &ObjectId, outcome: &'static str, reason: &str) {
        tell(&format!("{outcome} {}: {reason}", name(id)));
        if self.problems.len() < MAX_LISTED {
            let ObjectId { kind, key } = id.clone();
            self.problems.push(Problem { kind, key, outcome, reason: reason.to_owned() });
        }
    }

    pub fn counts(&self) -> String {
        let Self { created, replaced, unchanged, skipped, refused, .. } = self;
        format!("{created} created, {replaced} replaced, {unchanged} unchanged, {skipped} skipped, {refused} refused")
    }

    pub const fn exit(&self) -> Exit {
        if self.skipped + self.refused == 0 { Exit::Fine } else { Exit::Failed }
    }
}
