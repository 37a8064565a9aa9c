//! One call or message, from its place in the queue to its answer.

use crate::background::Pass;
use crate::hangs::{Code, Role};
use crate::methods::{Bound, Returned, Served, Table, outcome};
use crate::object::{Object, Waiting};
use crate::trace::RunTrace;
use crate::turn::{Base, Changes};
use crate::{Error, MethodError};
use leasehold_objects_calls::{DELETED_CODE, MIGRATE_METHOD, NOT_FOUND_CODE, Run, Successor, WOULD_MIGRATE_METHOD};
use leasehold_objects_storage::Row;
use leasehold_objects_storage::strikes::Sort;
use std::pin::pin;
use std::sync::Arc;
use tokio::time::Instant;
use tracing::Instrument;

/// A run that has no answer yet. Its method may be attempted more than once, if a shared commit is full or refused.
pub(super) struct Pending {
    pub run: Run,
    pub served: Arc<Served>,
    pub is_async: bool,
    /// Whether it is a message that only follows an earlier one into its commit. It then has no place in a queue.
    pub is_successor: bool,
    pub trace: RunTrace,
    /// When its last attempt began.
    pub began: Option<Instant>,
    /// The method with its decoded arguments. The first attempt consumes them, so a later attempt decodes the arguments
    /// again.
    bound: Option<Bound>,
    /// Counts the run as waiting, until its first attempt.
    waiting: Option<Waiting>,
    /// A message's permission to begin its first attempt.
    pass: Option<Pass>,
}

/// How a run ends, once its commit is durable.
pub(super) struct Ended {
    /// The text of its outcome, or why it has none.
    pub outcome: Result<Arc<str>, Error>,
    /// The method's error, or the reason why there is no outcome. A method that rejects on purpose has not failed.
    pub failure: Option<Error>,
}

impl Ended {
    pub fn refused(error: Error) -> Self {
        Self { outcome: Err(error.clone()), failure: Some(error) }
    }
}

impl Pending {
    pub fn new(run: &Run, served: &Arc<Served>, bound: Bound, waiting: Waiting, pass: Option<Pass>) -> Self {
        Self {
            run: run.clone(),
            served: Arc::clone(served),
            is_async: matches!(bound, Bound::Async(_)),
            is_successor: false,
            trace: RunTrace::begin(run),
            began: None,
            bound: Some(bound),
            waiting: Some(waiting),
            pass,
        }
    }

    /// The run of a message that follows `first`, or `None` if its method is async, unknown or has invalid arguments.
    ///
    /// Such a message gets a delivery of its own later, which reports any error.
    pub fn successor(first: &Run, successor: Successor, methods: &Table) -> Option<Self> {
        let Successor { method, args, trace } = successor;
        let served = Arc::clone(methods.get(&*first.object.kind)?.get(&*method)?);
        let bound = (served.bind)(&args).ok()?;
        if !matches!(bound, Bound::Plain(_)) {
            return None;
        }

        let run = Run { method, args, trace, ..first.clone() };
        Some(Self {
            trace: RunTrace::begin(&run),
            run,
            served,
            is_async: false,
            is_successor: true,
            began: None,
            bound: Some(bound),
            waiting: None,
            pass: None,
        })
    }

    /// Runs the method on `row`. For a plain method, the future is ready at once. There are changes only with a result.
    pub async fn attempt(&mut self, object: &Arc<Object>, row: Row) -> (Ended, Option<Changes>) {
        let Run { method, is_message, is_background, .. } = &self.run;
        let role = if *is_message || *is_background { Role::Background } else { Role::Work(Sort::Method) };
        let code = Code::new(&object.id, Arc::clone(method), role);
        let served = Arc::clone(&self.served);
        let pass = self.pass.take();
        let stopwatch = self.run.stopwatch.clone();

        let method = pin!(self.run_method(object, row));
        let method = served.kind.cache.polls.watch(code, method);
        match (pass, stopwatch) {
            (Some(pass), _) => pass.run(method).await,
            (None, Some(stopwatch)) => stopwatch.time(method).await,
            (None, None) => method.await,
        }
    }

    async fn run_method(&mut self, object: &Arc<Object>, row: Row) -> (Ended, Option<Changes>) {
        let base = Base {
            object: Arc::clone(object),
            kind: Arc::clone(&self.served.kind),
            row,
            due: self.run.due,
            is_message: self.run.is_message,
        };
        let span = self.trace.method();
        self.waiting = None;
        object.note_method(&self.run.method);

        let bound = match self.bound.take() {
            Some(bound) => Ok(bound),
            None => (self.served.bind)(&self.run.args),
        };
        let attempt = match bound {
            Ok(_) if self.served.must_exist && base.row.version == 0 => Err(MethodError::rejected(
                NOT_FOUND_CODE,
                format!("{} {:?} does not exist", object.id.kind, object.id.key),
            )),
            Ok(_) if self.run.precedes_deletion && !self.served.creates && base.row.version == 0 => {
                Err(MethodError::rejected(DELETED_CODE, "the object was deleted after this was sent"))
            }
            Ok(Bound::Plain(method)) => span.in_scope(|| method(base)),
            Ok(Bound::Async(method)) => method(base).instrument(span).await,
            Err(error) => return (Ended::refused(error), None),
        };
        self.ended(attempt)
    }

    fn ended(&self, attempt: Returned) -> (Ended, Option<Changes>) {
        let raised = match attempt {
            Ok((result, changes)) => {
                return (Ended { outcome: Ok(outcome::text(Ok(&result))), failure: None }, Some(changes));
            }
            Err(raised) => raised,
        };

        let error = raised.to_error();
        let ended = if let Error::Rejected { .. } = error {
            self.rejected(&raised)
        } else if let Error::MethodError { name, message } = &error {
            let kind = &*self.run.object.kind;
            let key = &*self.run.object.key;
            let method = &*self.run.method;
            tracing::error!(kind, key, method, error = name, why = message, "a method failed");
            let has_caller = !self.run.is_message || [MIGRATE_METHOD, WOULD_MIGRATE_METHOD].contains(&method);
            let outcome = if has_caller { outcome::text(Err(&error)) } else { outcome::with_evidence(&raised) };
            Ended { outcome: Ok(outcome), failure: Some(error) }
        } else {
            Ended::refused(error)
        };
        (ended, None)
    }

    fn rejected(&self, refusal: &MethodError) -> Ended {
        // Nobody reads the value of a message's refusal, so it is not checked.
        if self.run.is_message {
            return Ended { outcome: Ok(outcome::text(Err(&refusal.to_error()))), failure: None };
        }

        match outcome::of_refusal(refusal) {
            Ok(outcome) => Ended { outcome: Ok(outcome), failure: None },
            Err(why) => {
                let Run { object, method, .. } = &self.run;
                Ended::refused(Error::InvalidState(format!("{}.{method}: refusal: {why}", object.kind)))
            }
        }
    }

    /// The run's number and outcome, if its commit must store them.
    ///
    /// A call that changed nothing can simply run again, so its outcome is stored only if the run asks for that. A
    /// message that succeeds always needs its commit, which consumes it.
    pub fn to_store(&self, ended: &Ended, has_changed: bool) -> Option<(u64, Arc<str>)> {
        let must = has_changed || self.run.keep || (self.run.is_message && ended.failure.is_none());
        match &ended.outcome {
            Ok(outcome) if must => Some((self.run.number, outcome.clone())),
            Ok(_) | Err(_) => None,
        }
    }
}
