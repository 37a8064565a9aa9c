//! `shard-manager objects migrate`: brings every stored object of a kind up to date.
//!
//! The command reads the keys from the database, page by page. It asks each object's owner to store the state as its
//! code reads it. Before and after each page, [`RolloutCheck`] makes sure that all owners run the same code.
//!
//! With `--method`, each owner runs that method instead. An owner that lacks it stops the command.

use super::NamespaceArgs;
use super::rollout::{RolloutCheck, Stage};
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
use std::sync::Arc;

/// The key where any will do.
const ANY_KEY: &str = "any";

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct MigrateArgs {
    /// The kind
    kind: String,
    /// Run this method on each object instead
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// The method's arguments, as a JSON array
    #[arg(long, value_name = "JSON", default_value = "[]", requires = "method")]
    args: String,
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
                    format!("the owner of {what} cannot migrate: it must declare the kind, and any --method ({why})"),
                ));
            }
            Err(Error::InvalidArgument(why)) => {
                let why = line(&why, MAX_REASON);
                return Err(Failure::new(Exit::Usage, format!("--args do not fit the method: {why}")));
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

    /// Earlier pages may have passed the check only because all owners still ran the older code. So a later run must
    /// start from the beginning.
    fn stop_for_rollout(&mut self) -> Failure {
        self.walk.after = None;
        let why = "the executors run different code, so some objects may not be migrated; \
             let the rollout finish, and run the command again from the start";
        Failure::new(Exit::TryAgain, why)
    }

    fn counts(&self) -> String {
        format!("{}: {} migrated, {} unchanged, {} failed", self.kind, self.migrated, self.unchanged, self.walk.failed)
    }
}

pub(super) async fn run(args: MigrateArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let MigrateArgs { kind, method, args, walk: WalkArgs { after, concurrency }, https, namespace } = args;
    limits::check_name("kind", &kind).map_err(usage)?;
    let method = method.map(|name| Method::new(&kind, &name, &args)).transpose()?;
    let namespace = namespace.open(options).await?;
    let start = after.clone().unwrap_or_default();
    let total = namespace.inspector.count_keys(&namespace.name, &kind, &start).await.map_err(unread)?;
    let owners = namespace.reach_owners(https).await?;

    let report = RefCell::new(Report { kind: kind.clone(), walk: Walk::after(after), ..Report::default() });
    let migration = Migration { namespace, owners, kind, method, concurrency };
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

/// What `--method` and `--args` say.
struct Method {
    name: Arc<str>,
    args: Arc<str>,
}

impl Method {
    fn new(kind: &str, name: &str, args: &str) -> Result<Self, Failure> {
        let args = args.trim();
        let any = ObjectId { kind: kind.into(), key: ANY_KEY.into() };
        limits::check_call(&any, name, args, None).map_err(usage)?;
        Ok(Self { name: name.into(), args: args.into() })
    }
}

struct Migration {
    namespace: Namespace,
    owners: Client,
    kind: String,
    method: Option<Method>,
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
                && let unknown @ Err(Error::UnknownMethod(_)) = self.visit(ANY_KEY, None).await
            {
                return report.borrow_mut().note(ANY_KEY.to_owned(), unknown);
            }

            if self.method.is_some() {
                self.visit_page(page, report).await?;
            } else {
                self.visit_checked_page(&after, page, report).await?;
            }
            let Some(next) = next else { return Ok(()) };
            after = next;
        }
    }

    /// Visits `keys`, which follow `after`, unless the executors run different code.
    async fn visit_checked_page(
        &self,
        after: &str,
        keys: Vec<String>,
        report: &RefCell<Report>,
    ) -> Result<(), Failure> {
        let check = RolloutCheck::begin(&self.namespace, &self.owners, &self.kind).await?;
        let resume_after = report.borrow().walk.after.clone();

        // Older code would store its own defaults, also for fields that the newer code has removed or renamed.
        if check.finds_other_code(after, &BTreeSet::from_iter(keys.clone()), Stage::Before).await? {
            return Err(report.borrow_mut().stop_for_rollout());
        }

        let done = self.visit_page(keys, report).await?;

        let finds_other_code = check.finds_other_code(after, &done, Stage::After).await;
        if finds_other_code.is_err() {
            // This page is not checked, so a later run must visit it again.
            report.borrow_mut().walk.after = resume_after;
        }
        if finds_other_code? {
            return Err(report.borrow_mut().stop_for_rollout());
        }
        Ok(())
    }

    /// Returns the keys that have not failed.
    async fn visit_page(&self, keys: Vec<String>, report: &RefCell<Report>) -> Result<BTreeSet<String>, Failure> {
        let visits = stream::iter(keys).map(|key| async move { (self.visit(&key, self.method.as_ref()).await, key) });
        let mut visits = visits.buffered(self.concurrency);
        let mut done = BTreeSet::new();
        while let Some((answer, key)) = visits.next().await {
            if answer.is_ok() {
                done.insert(key.clone());
            }
            report.borrow_mut().note(key, answer)?;
        }
        Ok(done)
    }

    /// Has the owner migrate one object, by `method` if there is one.
    async fn visit(&self, key: &str, method: Option<&Method>) -> Result<bool, Error> {
        let object = ObjectId { kind: self.kind.as_str().into(), key: key.into() };
        let timeout = self.namespace.ask.timeout;
        let Some(Method { name, args }) = method else {
            return walk::ask_owner(|| self.owners.operate(object.clone(), Operation::Migrate, timeout)).await;
        };
        walk::ask_owner(|| self.owners.migrate_by(object.clone(), name.clone(), args.clone(), timeout)).await
    }
}
