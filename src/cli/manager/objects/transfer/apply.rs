//! The last step of an import: has the owners store the objects of a plan, many at a time.

use super::digest::{self, Seen};
use super::import::Rules;
use super::plan::{Plan, Step};
use super::reader::{Input, Reader};
use super::report::Report;
use crate::cli::manager::objects::walk::{MAX_UNANSWERED, PAUSES};
use crate::cli::{Exit, Failure};
use crate::operator::change::{MAX_REASON, is_unserved};
use crate::operator::namespace::Namespace;
use crate::operator::text::line;
use leasehold_objects_calls::{Client, Upload};
use leasehold_objects_storage::whole::{Content, Head};
use leasehold_objects_storage::{Error, ObjectId};
use std::cell::RefCell;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// No further object is begun while those under way have this many bytes of states and timers.
const MAX_BYTES_AT_ONCE: usize = 16 << 20;

/// What has become of one object.
enum Outcome {
    Created,
    Replaced,
    /// Somebody has changed or created it since the plan was made.
    Changed,
    Failed(Error),
}

/// What the tasks that store objects share.
pub(super) struct Target {
    pub namespace: Namespace,
    pub owners: Client,
    pub rules: Rules,
}

impl Target {
    async fn look(&self, id: &ObjectId) -> Result<Option<Seen>, Error> {
        let seen = digest::look(&self.namespace, &id.kind, std::slice::from_ref(&id.key)).await;
        seen.map(|mut seen| seen.pop()).map_err(|failure| Error::StoreUnavailable(failure.message))
    }

    async fn stage(&self, upload: &mut Upload) -> Result<(), Error> {
        for pause in PAUSES {
            match self.owners.stage(upload, self.rules.timeout).await {
                Err(error) if is_unserved(&error) => sleep(pause).await,
                answer => return answer,
            }
        }
        self.owners.stage(upload, self.rules.timeout).await
    }

    /// Stores one object, and tries again while its owner is busy or absent.
    async fn store(&self, mut upload: Upload, step: Step) -> Outcome {
        let mut pauses = PAUSES.into_iter();
        // The error of an attempt that may have stored the object.
        let mut doubt = None;
        loop {
            let error = match self.attempt(&mut upload, &step, doubt.is_some()).await {
                Ok(true) if step.seen.is_some() => return Outcome::Replaced,
                Ok(true) => return Outcome::Created,
                Ok(false) => return doubt.map_or(Outcome::Changed, Outcome::Failed),
                Err(error) => error,
            };

            let is_unknown = matches!(error, Error::OutcomeUnknown(_));
            if !is_unknown && !is_unserved(&error) {
                return Outcome::Failed(doubt.unwrap_or(error));
            }
            let Some(pause) = pauses.next() else {
                return Outcome::Failed(doubt.unwrap_or(error));
            };
            if is_unknown {
                doubt = Some(error);
            }
            sleep(pause).await;
        }
    }

    /// Returns whether the object is now as the step wants it. `is_repeat` says that an earlier attempt may have stored it.
    async fn attempt(&self, upload: &mut Upload, step: &Step, is_repeat: bool) -> Result<bool, Error> {
        // The owner compares only the row. A turn that has just set a timer leaves that as it is.
        let is_as_seen = step.seen.is_none() || self.look(upload.id()).await? == step.seen;
        let expected = step.seen.as_ref().map(|seen| seen.row.clone()).unwrap_or_default();
        if is_as_seen && self.owners.import(upload, &expected, self.rules.timeout).await? {
            return Ok(true);
        }
        Ok(is_repeat && self.look(upload.id()).await?.is_some_and(|now| now.digest == step.wanted))
    }
}

struct Ended {
    id: ObjectId,
    bytes: usize,
    outcome: Outcome,
}

pub(super) struct Applier<'a> {
    target: Arc<Target>,
    report: &'a RefCell<Report>,
    under_way: JoinSet<Ended>,
    bytes_under_way: usize,
    /// How many objects in a row have had no answer.
    unanswered: u32,
}

impl<'a> Applier<'a> {
    pub fn new(target: Target, report: &'a RefCell<Report>) -> Self {
        Self { target: Arc::new(target), report, under_way: JoinSet::new(), bytes_under_way: 0, unanswered: 0 }
    }

    pub async fn run(mut self, input: &Input, plan: Plan) -> Result<(), Failure> {
        let mut reader = input.read()?;
        for step in plan.steps()? {
            let step = step?;
            let head = loop {
                let head = reader.head()?.expect("the plan was made from these lines");
                if reader.line == step.line {
                    break head;
                }
            };

            while self.under_way.len() >= self.target.rules.concurrency || self.bytes_under_way >= MAX_BYTES_AT_ONCE {
                self.await_one().await?;
            }
            self.begin(&mut reader, head, step).await?;
        }

        while !self.under_way.is_empty() {
            self.await_one().await?;
        }
        Ok(())
    }

    /// Reads the rest of an object, stages it if it is large, and starts the task that stores it.
    async fn begin(&mut self, reader: &mut Reader<'_>, head: Head, step: Step) -> Result<(), Failure> {
        let id = head.id.clone();
        let mut bytes = head.state.as_bytes().len();
        let mut upload = Upload::new(head);

        while let Some(content) = reader.content()? {
            if !self.target.rules.takes(&content) {
                continue;
            }
            if let Content::Timer(timer) = &content {
                bytes += timer.args.len() + size_of_val(timer);
            }
            upload.add(content);
            if upload.is_full()
                && let Err(error) = self.target.stage(&mut upload).await
            {
                return self.note(&id, Outcome::Failed(error));
            }
        }

        let target = Arc::clone(&self.target);
        self.bytes_under_way += bytes;
        self.under_way.spawn(async move { Ended { id, bytes, outcome: target.store(upload, step).await } });
        Ok(())
    }

    async fn await_one(&mut self) -> Result<(), Failure> {
        let Some(ended) = self.under_way.join_next().await else { return Ok(()) };
        let Ended { id, bytes, outcome } = ended.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        self.bytes_under_way -= bytes;
        self.note(&id, outcome)
    }

    /// Counts an outcome. Fails if the command should stop, because the next objects would fail too.
    fn note(&mut self, id: &ObjectId, outcome: Outcome) -> Result<(), Failure> {
        let mut report = self.report.borrow_mut();
        let mut is_answered = true;
        match outcome {
            Outcome::Created => report.created += 1,
            Outcome::Replaced => report.replaced += 1,
            Outcome::Changed => report.skip(id, "it has changed since it was compared"),
            Outcome::Failed(Error::BadSecret(why)) => return Err(Failure::new(Exit::BadConfiguration, why)),
            Outcome::Failed(Error::OutcomeUnknown(why)) => {
                is_answered = false;
                report.refuse(id, &format!("it may have been stored: {}", line(&why, MAX_REASON)));
            }
            Outcome::Failed(error) => {
                is_answered = !is_unserved(&error);
                report.refuse(id, &line(&error.to_string(), MAX_REASON));
            }
        }

        self.unanswered = if is_answered { 0 } else { self.unanswered + 1 };
        if self.unanswered >= MAX_UNANSWERED {
            let why = format!("no answer for {MAX_UNANSWERED} objects in a row; see `shard-manager status`");
            return Err(Failure::new(Exit::TryAgain, why));
        }
        Ok(())
    }
}
