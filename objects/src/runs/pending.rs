//! One call or message, from its place in the queue to its answer.

use crate::background::Pass;
use crate::methods::{Bound, Returned, Served, Table, outcome};
use crate::object::{Object, Waiting};
use crate::trace::RunTrace;
use crate::turn::{Base, Changes};
use crate::{Error, MethodError};
use leasehold_objects_calls::{MIGRATE_METHOD, NOT_FOUND_CODE, Run, Successor, WOULD_MIGRATE_METHOD};
use leasehold_objects_storage::Row;
use std::sync::Arc;
use tokio::time::Instant;
use tracing::Instrument;

pub(super) struct Pending {
    pub run: Run,
    pub served: Arc<Served>,
    pub is_async: bool,
    /// Whether it only follows a message in its commit, and so has no place in a queue.
    pub is_successor: bool,
    pub trace: RunTrace,
    /// When its last attempt began.
    pub began: Option<Instant>,
    /// For its first attempt. The method takes its arguments, so another attempt decodes them again.
    bound: Option<Bound>,
    waiting: Option<Waiting>,
    /// A message has one for its first attempt.
    pass: Option<Pass>,
}

/// How a run ends, once its commit is durable.
pub(super) struct Ended {
    /// The text of its outcome, or why it has none.
    pub outcome: Result<Arc<str>, Error>,
    /// The method's error, or that refusal.
    pub failure: Option<Error>,
}

impl Ended {
    pub fn refused(error: Error) -> Self {
        Self { outcome: Err(error.clone()), failure: Some(error) }
    }
}

impl Pending {
    pub fn new(run: &Run, served: &Arc<Served>, bound: Bound, waiting: Waiting, pass: Option<Pass>) -> Self {
        let (is_async, trace, served) = (matches!(bound, Bound::Async(_)), RunTrace::begin(run), Arc::clone(served));
        Self {
            run: run.clone(),
            served,
            is_async,
            is_successor: false,
            trace,
            began: None,
            bound: Some(bound),
            waiting: Some(waiting),
            pass,
        }
    }

    /// `None` if it cannot share a commit. If it is invalid, its own delivery says so.
    pub fn successor(first: &Run, Successor { method, args, trace }: Successor, methods: &Table) -> Option<Self> {
        let served = Arc::clone(methods.get(&*first.object.kind)?.get(&*method)?);
        let bound = Some((served.bind)(&args).ok().filter(|it| matches!(it, Bound::Plain(_)))?);
        let run = Run { method, args, trace, ..first.clone() };
        Some(Self {
            trace: RunTrace::begin(&run),
            run,
            served,
            is_async: false,
            is_successor: true,
            began: None,
            bound,
            waiting: None,
            pass: None,
        })
    }

    /// Runs the method on `row`. A plain one does not wait. It has changes only if it has returned a result.
    pub async fn attempt(&mut self, object: &Arc<Object>, row: Row) -> (Ended, Option<Changes>) {
        match (self.pass.take(), self.run.stopwatch.clone()) {
            (Some(pass), _) => pass.run(self.run_method(object, row)).await,
            (None, Some(stopwatch)) => stopwatch.time(Box::pin(self.run_method(object, row))).await,
            (None, None) => self.run_method(object, row).await,
        }
    }

    async fn run_method(&mut self, object: &Arc<Object>, row: Row) -> (Ended, Option<Changes>) {
        let (kind, Run { due, is_message, .. }) = (Arc::clone(&self.served.kind), &self.run);
        let (base, span) =
            (Base { object: Arc::clone(object), kind, row, due: *due, is_message: *is_message }, self.trace.method());
        self.waiting = None;
        object.note_method(&self.run.method);
        let attempt = match self.bound.take().map_or_else(|| (self.served.bind)(&self.run.args), Ok) {
            Ok(_) if self.served.must_exist && base.row.version == 0 => Err(MethodError::rejected(
                NOT_FOUND_CODE,
                format!("{} {:?} does not exist", object.id.kind, object.id.key),
            )),
            Ok(Bound::Plain(method)) => span.in_scope(|| method(base)),
            Ok(Bound::Async(method)) => method(base).instrument(span).await,
            Err(error) => return (Ended::refused(error), None),
        };
        self.ended(attempt)
    }

    fn ended(&self, attempt: Returned) -> (Ended, Option<Changes>) {
        let (error, raised) = match attempt {
            Ok((result, changes)) => {
                return (Ended { outcome: Ok(outcome::text(Ok(&result))), failure: None }, Some(changes));
            }
            Err(raised) => (raised.to_error(), raised),
        };
        let ended = if let Error::Rejected { .. } = error {
            Ended { outcome: Ok(outcome::text(Err(&error))), failure: None }
        } else if let Error::MethodError { name, message } = &error {
            let (kind, key, method) = (&*self.run.object.kind, &*self.run.object.key, &*self.run.method);
            tracing::error!(kind, key, method, error = name, why = message, "a method failed");
            let has_caller = !self.run.is_message || [MIGRATE_METHOD, WOULD_MIGRATE_METHOD].contains(&method);
            let outcome = if has_caller { outcome::text(Err(&error)) } else { outcome::with_evidence(&raised) };
            Ended { outcome: Ok(outcome), failure: Some(error) }
        } else {
            Ended::refused(error)
        };
        (ended, None)
    }

    /// M2, M8: the outcome that its commit must store, if any.
    pub fn to_store(&self, ended: &Ended, has_changed: bool) -> Option<(u64, Arc<str>)> {
        let must = has_changed || self.run.keep || (self.run.is_message && ended.failure.is_none());
        Some((self.run.number, ended.outcome.as_ref().ok().filter(|_| must)?.clone()))
    }
}
