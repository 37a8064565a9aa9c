//! `shard-manager objects migrate`: brings every stored object of a kind up to date.
//!
//! The command reads the keys from the database, page by page. It asks each object's owner to run the kind's `migrate`
//! on the object's state, and to store the result. After each page, [`RolloutCheck`] makes sure that all owners run the
//! same code.

use super::rollout::RolloutCheck;
use super::{NamespaceArgs, tell};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, Signals, number, show};
use crate::operator::change::{self, MAX_REASON};
use crate::operator::namespace::{HttpsArgs, Namespace, unread};
use crate::operator::text::{count, line, quoted};
use crate::operator::usage;
use futures::{StreamExt, stream};
use leasehold_objects_calls::{Client, Operation};
use leasehold_objects_storage::{Error, ObjectId, limits};
use leasehold_persistence::objects::inspect::Selection;
use serde::Serialize;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// How many keys are read at a time.
const PAGE: u32 = 256;
/// The pauses before a busy or absent owner is asked again.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];
/// After this many objects in a row without an answer, the command assumes that the cluster is down, and stops.
const MAX_UNANSWERED: u32 = 16;
/// The most failures in the report. Standard error has them all.
const MAX_LISTED: usize = 1000;
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct MigrateArgs {
    /// The kind
    kind: String,
    /// Go on after this key
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    after: Option<String>,
    /// How many objects are migrated at a time
    #[arg(long, value_name = "N", default_value = "8", value_parser = number(1_usize, PAGE as usize))]
    concurrency: usize,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

/// What has been done, in the order of the keys.
#[derive(Default, Serialize)]
struct Report {
    kind: String,
    migrated: u64,
    unchanged: u64,
    failed: u64,
    failures: Vec<FailedObject>,
    /// Whether the last key was reached.
    complete: bool,
    /// The last key for which an owner has answered.
    after: Option<String>,
    /// How many objects in a row have had no answer.
    #[serde(skip)]
    unanswered: u32,
}

#[derive(Serialize)]
struct FailedObject {
    key: String,
    error: String,
}

impl Report {
    /// Counts the owner's `answer` for `key`. Fails if the command should stop, because the next objects would fail
    /// too.
    fn note(&mut self, key: String, answer: Result<bool, Error>) -> Result<(), Failure> {
        let what = format!("{} {}", self.kind, quoted(&key));
        match answer {
            Ok(true) => self.migrated += 1,
            Ok(false) => self.unchanged += 1,
            Err(Error::UnknownMethod(why)) => {
                let why = line(&why, MAX_REASON);
                return Err(Failure::new(
                    Exit::Failed,
                    format!("the owner of {what} cannot migrate: it must declare the kind ({why})"),
                ));
            }
            Err(error @ Error::BadSecret(_)) => return Err(change::failure(&what, "migrated", &error)),
            Err(error) => {
                tell(&change::failure(&what, "migrated", &error).message);
                self.failed += 1;
                if self.failures.len() < MAX_LISTED {
                    self.failures.push(FailedObject { key: key.clone(), error: line(&error.to_string(), MAX_REASON) });
                }

                if change::is_unserved(&error) || matches!(error, Error::OutcomeUnknown(_)) {
                    self.unanswered += 1;
                    if self.unanswered < MAX_UNANSWERED {
                        return Ok(());
                    }
                    let why = format!("no answer for {MAX_UNANSWERED} objects in a row; see `shard-manager status`");
                    return Err(Failure::new(Exit::TryAgain, why));
                }
            }
        }

        self.after = Some(key);
        self.unanswered = 0;
        Ok(())
    }

    fn counts(&self) -> String {
        format!("{}: {} migrated, {} unchanged, {} failed", self.kind, self.migrated, self.unchanged, self.failed)
    }
}

pub(super) async fn run(args: MigrateArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let MigrateArgs { kind, after, concurrency, https, namespace } = args;
    limits::check_name("kind", &kind).map_err(usage)?;
    let namespace = namespace.open(options).await?;
    let start = after.clone().unwrap_or_default();
    let total = namespace.inspector.count_keys(&namespace.name, &kind, &start).await.map_err(unread)?;
    let owners = namespace.reach_owners(https).await?;

    let report = RefCell::new(Report { kind: kind.clone(), after, ..Report::default() });
    let migration = Migration { namespace, owners, kind, concurrency };
    let mut signals = Signals::listen()?;
    let ended = tokio::select! {
        ended = migration.visit_all(start, &report) => ended,
        signal = signals.recv() => Err(Failure::new(Exit::TryAgain, format!("stopped by {signal}"))),
        never = show_progress(&report, total) => match never {},
    };

    let report = Report { complete: ended.is_ok(), ..report.into_inner() };
    let shown = show(&report, migration.namespace.ask.json, || report.counts());
    if let Err(mut failure) = ended {
        if let Some(key) = &report.after {
            failure.message += &format!("; to go on, give --after the key {}", quoted(key));
        }
        return Err(failure);
    }
    if report.failed == 0 { shown.map(|()| Exit::Fine) } else { Ok(Exit::Failed) }
}

async fn show_progress(report: &RefCell<Report>, total: u64) -> Infallible {
    loop {
        sleep(PROGRESS_EVERY).await;
        let report = report.borrow();
        let last = report.after.as_ref().map(|key| format!("; done up to the key {}", quoted(key)));
        tell(&format!("{}, of {}{}", report.counts(), count(total), last.unwrap_or_default()));
    }
}

struct Migration {
    namespace: Namespace,
    owners: Client,
    kind: String,
    concurrency: usize,
}

impl Migration {
    async fn visit_all(&self, mut after: String, report: &RefCell<Report>) -> Result<(), Failure> {
        let Namespace { name, inspector, .. } = &self.namespace;
        loop {
            let selection = Selection { prefix: "", after: &after, limit: PAGE };
            let page = inspector.bare_keys(name, &self.kind, selection).await.map_err(unread)?;
            // If the kind has no objects, its name may be misspelt. To find out, ask an owner to migrate an arbitrary
            // key. That fails if the kind is unknown, and creates no object otherwise.
            if page.is_empty()
                && after.is_empty()
                && let unknown @ Err(Error::UnknownMethod(_)) = self.visit("any").await
            {
                return report.borrow_mut().note("any".to_owned(), unknown);
            }

            let next = page.get(PAGE as usize - 1).cloned();
            self.visit_page(after, page, report).await?;
            let Some(next) = next else { return Ok(()) };
            after = next;
        }
    }

    async fn visit_page(&self, after: String, keys: Vec<String>, report: &RefCell<Report>) -> Result<(), Failure> {
        let check = RolloutCheck::begin(&self.namespace, &self.owners, &self.kind).await?;
        let resume_after = report.borrow().after.clone();

        let visits = stream::iter(keys).map(|key| async move { (self.visit(&key).await, key) });
        let mut visits = visits.buffered(self.concurrency);
        let mut done = BTreeSet::new();
        while let Some((answer, key)) = visits.next().await {
            if answer.is_ok() {
                done.insert(key.clone());
            }
            report.borrow_mut().note(key, answer)?;
        }

        let finds_other_code = check.finds_other_code(after, &done).await;
        if finds_other_code.is_err() {
            // This page is not checked, so a later run must visit it again.
            report.borrow_mut().after = resume_after;
        }
        if finds_other_code? {
            // Earlier pages may have passed the check only because all owners still ran the older code. So a later run
            // must start from the beginning.
            report.borrow_mut().after = None;
            let why = "the executors run different code, so some objects may not be migrated; \
                 let the rollout finish, and run the command again from the start";
            return Err(Failure::new(Exit::TryAgain, why));
        }
        Ok(())
    }

    /// Has the owner migrate one object. An unknown outcome is not retried, because migrating this object may be what
    /// crashed its owner.
    async fn visit(&self, key: &str) -> Result<bool, Error> {
        let object = ObjectId { kind: self.kind.as_str().into(), key: key.into() };
        let ask = || self.owners.operate(object.clone(), Operation::Migrate, self.namespace.ask.timeout);
        for pause in PAUSES {
            match ask().await {
                Err(error) if change::is_unserved(&error) => sleep(pause).await,
                answer => return answer,
            }
        }
        ask().await
    }
}
