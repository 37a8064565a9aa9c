//! `shard-manager objects migrate`: brings every stored object of a kind up to date.
//!
//! The command reads the keys from the database, page by page. It asks each object's owner to run the kind's `migrate`
//! on the object's state, and to store the result. After each page, [`RolloutCheck`] makes sure that all owners run the
//! same code.

use super::NamespaceArgs;
use super::rollout::RolloutCheck;
use super::walk::{self, Walk, WalkArgs};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, show};
use crate::operator::change::MAX_REASON;
use crate::operator::namespace::{HttpsArgs, Namespace, unread};
use crate::operator::text::{line, quoted};
use crate::operator::usage;
use futures::{StreamExt, stream};
use leasehold_objects_calls::{Client, Operation};
use leasehold_objects_storage::{Error, ObjectId, limits};
use serde::Serialize;
use std::cell::RefCell;
use std::collections::BTreeSet;

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct MigrateArgs {
    /// The kind
    kind: String,
    #[command(flatten)]
    walk: WalkArgs,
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
    #[serde(flatten)]
    walk: Walk,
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
            Err(error) => {
                let has_answered = self.walk.note_error(&key, &what, "migrated", &error)?;
                if !has_answered {
                    return Ok(());
                }
            }
        }

        self.walk.pass(key);
        Ok(())
    }

    fn counts(&self) -> String {
        format!("{}: {} migrated, {} unchanged, {} failed", self.kind, self.migrated, self.unchanged, self.walk.failed)
    }
}

pub(super) async fn run(args: MigrateArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let MigrateArgs { kind, walk: WalkArgs { after, concurrency }, https, namespace } = args;
    limits::check_name("kind", &kind).map_err(usage)?;
    let namespace = namespace.open(options).await?;
    let start = after.clone().unwrap_or_default();
    let total = namespace.inspector.count_keys(&namespace.name, &kind, &start).await.map_err(unread)?;
    let owners = namespace.reach_owners(https).await?;

    let report = RefCell::new(Report { kind: kind.clone(), walk: Walk::after(after), ..Report::default() });
    let migration = Migration { namespace, owners, kind, concurrency };
    let progress = || {
        let report = report.borrow();
        report.walk.progress(&report.counts(), total)
    };
    let ended = walk::watch(migration.visit_all(start, &report), progress).await;

    let mut report = report.into_inner();
    report.walk.complete = ended.is_ok();
    let shown = show(&report, migration.namespace.ask.json, || report.counts());
    ended.map_err(|failure| report.walk.with_advice(failure))?;
    if report.walk.failed == 0 { shown.map(|()| Exit::Fine) } else { Ok(Exit::Failed) }
}

struct Migration {
    namespace: Namespace,
    owners: Client,
    kind: String,
    concurrency: usize,
}

impl Migration {
    async fn visit_all(&self, mut after: String, report: &RefCell<Report>) -> Result<(), Failure> {
        loop {
            let (page, next) = walk::page(&self.namespace, &self.kind, &after).await?;
            // If the kind has no objects, its name may be misspelt. To find out, ask an owner to migrate an arbitrary
            // key. That fails if the kind is unknown, and creates no object otherwise.
            if page.is_empty()
                && after.is_empty()
                && let unknown @ Err(Error::UnknownMethod(_)) = self.visit("any").await
            {
                return report.borrow_mut().note("any".to_owned(), unknown);
            }

            self.visit_page(after, page, report).await?;
            let Some(next) = next else { return Ok(()) };
            after = next;
        }
    }

    async fn visit_page(&self, after: String, keys: Vec<String>, report: &RefCell<Report>) -> Result<(), Failure> {
        let check = RolloutCheck::begin(&self.namespace, &self.owners, &self.kind).await?;
        let resume_after = report.borrow().walk.after.clone();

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
            report.borrow_mut().walk.after = resume_after;
        }
        if finds_other_code? {
            // Earlier pages may have passed the check only because all owners still ran the older code. So a later run
            // must start from the beginning.
            report.borrow_mut().walk.after = None;
            let why = "the executors run different code, so some objects may not be migrated; \
                 let the rollout finish, and run the command again from the start";
            return Err(Failure::new(Exit::TryAgain, why));
        }
        Ok(())
    }

    /// Has the owner migrate one object.
    async fn visit(&self, key: &str) -> Result<bool, Error> {
        let object = ObjectId { kind: self.kind.as_str().into(), key: key.into() };
        walk::ask_owner(|| self.owners.operate(object.clone(), Operation::Migrate, self.namespace.ask.timeout)).await
    }
}
