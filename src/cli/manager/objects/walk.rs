//! What the commands that visit every object of a kind have in common.
//!
//! A *walk* reads the keys from the database, page by page, and asks each object's owner. It shows its progress, and if
//! it is stopped, it names the key after which a later run can go on.

use super::tell;
use crate::cli::{Exit, Failure, Signals, number};
use crate::operator::change::{self, MAX_REASON};
use crate::operator::namespace::{Namespace, unread};
use crate::operator::text::{count, line, quoted};
use leasehold_objects_storage::Error;
use leasehold_persistence::objects::inspect::Selection;
use serde::Serialize;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// How many keys are read at a time.
pub(super) const PAGE: u32 = 256;
/// The most objects in one list of a report. Standard error has them all.
pub(super) const MAX_LISTED: usize = 1000;
/// The pauses before a busy or absent owner is asked again.
pub(super) const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];
/// After this many objects in a row without an answer, the command assumes that the cluster is down, and stops.
pub(super) const MAX_UNANSWERED: u32 = 16;
pub(super) const PROGRESS_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(super) struct WalkArgs {
    /// Go on after this key
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub after: Option<String>,
    /// How many objects are visited at a time
    #[arg(long, value_name = "N", default_value = "8", value_parser = number(1_usize, PAGE as usize))]
    pub concurrency: usize,
}

/// How far a walk has come, in the order of the keys.
#[derive(Default, Serialize)]
pub(super) struct Walk {
    pub failed: u64,
    failures: Vec<FailedObject>,
    /// Whether the last key was reached.
    pub complete: bool,
    /// The last key for which an owner has answered.
    pub after: Option<String>,
    /// How many objects in a row have had no answer.
    #[serde(skip)]
    unanswered: u32,
}

#[derive(Serialize)]
pub(super) struct FailedObject {
    pub key: String,
    pub error: String,
}

impl Walk {
    pub fn after(after: Option<String>) -> Self {
        Self { after, ..Self::default() }
    }

    /// Notes that the owner of `key` has answered.
    pub fn pass(&mut self, key: String) {
        self.after = Some(key);
        self.note_answer();
    }

    /// Notes that some owner has answered.
    pub const fn note_answer(&mut self) {
        self.unanswered = 0;
    }

    /// Counts the `error` for which `what` is not `done`. Returns whether its owner has answered. Fails if the command
    /// should stop, because the next objects would fail too.
    pub fn note_error(&mut self, key: &str, what: &str, done: &str, error: &Error) -> Result<bool, Failure> {
        let failure = change::failure(what, done, error);
        if matches!(error, Error::BadSecret(_)) {
            return Err(failure);
        }

        tell(&failure.message);
        self.failed += 1;
        if self.failures.len() < MAX_LISTED {
            self.failures.push(FailedObject { key: key.to_owned(), error: line(&error.to_string(), MAX_REASON) });
        }
        if !change::is_unserved(error) && !matches!(error, Error::OutcomeUnknown(_)) {
            return Ok(true);
        }

        self.unanswered += 1;
        if self.unanswered < MAX_UNANSWERED {
            return Ok(false);
        }
        let why = format!("no answer for {MAX_UNANSWERED} objects in a row; see `shard-manager status`");
        Err(Failure::new(Exit::TryAgain, why))
    }

    /// A line of progress, which begins with the command's own `counts`.
    pub fn progress(&self, counts: &str, total: u64) -> String {
        let last = self.after.as_ref().map(|key| format!("; done up to the key {}", quoted(key)));
        format!("{counts}, of {}{}", count(total), last.unwrap_or_default())
    }

    /// Adds to the `failure` that has stopped the walk how to resume it.
    pub fn with_advice(&self, mut failure: Failure) -> Failure {
        if let Some(key) = &self.after {
            failure.message += &format!("; to go on, give --after the key {}", quoted(key));
        }
        failure
    }
}

/// The keys of `kind` that follow `after`, and the key after which the next page begins, if there may be one.
pub(super) async fn page(
    namespace: &Namespace,
    kind: &str,
    after: &str,
) -> Result<(Vec<String>, Option<String>), Failure> {
    let selection = Selection { after, limit: PAGE, ..Selection::default() };
    let keys = namespace.inspector.bare_keys(&namespace.name, kind, selection).await.map_err(unread)?;
    let next = keys.get(PAGE as usize - 1).cloned();
    Ok((keys, next))
}

/// Asks an owner, and again if it is busy or absent. An unknown outcome is not retried, because this object may be
/// what crashed its owner.
pub(super) async fn ask_owner<T, F: Future<Output = Result<T, Error>>>(ask: impl Fn() -> F) -> Result<T, Error> {
    for pause in PAUSES {
        match ask().await {
            Err(error) if change::is_unserved(&error) => sleep(pause).await,
            answer => return answer,
        }
    }
    ask().await
}

/// Awaits `work` until a signal stops it, and shows its `progress` meanwhile.
pub(super) async fn watch(
    work: impl Future<Output = Result<(), Failure>>,
    progress: impl Fn() -> String,
) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    tokio::select! {
        ended = work => ended,
        signal = signals.recv() => Err(Failure::new(Exit::TryAgain, format!("stopped by {signal}"))),
        never = show_progress(progress) => match never {},
    }
}

async fn show_progress(progress: impl Fn() -> String) -> Infallible {
    loop {
        sleep(PROGRESS_EVERY).await;
        tell(&progress());
    }
}
