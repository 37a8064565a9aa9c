//! Makes the tracing spans of calls, runs and attempts of tasks.
//!
//! `tracing-opentelemetry` interprets the fields whose names begin with `otel.`.

#[cfg(feature = "opentelemetry")]
mod w3c;

#[cfg(not(feature = "opentelemetry"))]
mod w3c {
    pub const fn traceparent(_: &tracing::Span) -> Option<String> {
        None
    }

    pub const fn set_parent(_: &tracing::Span, _: &str) {}
}

use crate::Error;
use leasehold_objects_calls::{Attempt, Run};
use leasehold_objects_storage::ObjectId;
use std::sync::Arc;
use tracing::{Span, field, info_span};

/// The W3C `traceparent` of the current span.
pub(crate) fn current() -> Option<Arc<str>> {
    w3c::traceparent(&Span::current()).map(Arc::from)
}

pub(crate) fn call(object: &ObjectId, method: &str) -> Span {
    let ObjectId { kind, key } = object;
    info_span!(
        "call",
        otel.name = format!("call {kind}.{method}"),
        otel.kind = "client",
        otel.status_description = field::Empty,
        leasehold.kind = &**kind,
        leasehold.key = &**key,
        leasehold.method = method,
    )
}

/// The span of a task's attempt. It continues the trace of the turn that has started the task.
pub(crate) fn attempt(attempt: &Attempt) -> Span {
    let Attempt { object: ObjectId { kind, key }, task, count, trace, .. } = attempt;
    let span = info_span!(
        parent: None,
        "task",
        otel.name = format!("task {kind}.{task}"),
        otel.kind = "consumer",
        otel.status_description = field::Empty,
        leasehold.kind = &**kind,
        leasehold.key = &**key,
        leasehold.task = &**task,
        leasehold.attempt = count,
    );
    if let Some(traceparent) = trace {
        w3c::set_parent(&span, traceparent);
    }
    span
}

pub(crate) fn fail(span: &Span, error: &Error) {
    span.record("otel.status_description", field::display(error));
}

/// The spans of one run at its owner. Each ends when it is dropped.
pub(crate) struct RunTrace {
    wait: Span,
    run: Span,
}

impl RunTrace {
    pub fn begin(run: &Run) -> Self {
        let Run { object: ObjectId { kind, key }, method, is_message, trace, .. } = run;
        let run = info_span!(
            parent: None,
            "run",
            otel.name = format!("run {kind}.{method}"),
            otel.kind = if *is_message { "consumer" } else { "server" },
            otel.status_description = field::Empty,
            leasehold.kind = &**kind,
            leasehold.key = &**key,
            leasehold.method = &**method,
        );
        if let Some(traceparent) = trace {
            w3c::set_parent(&run, traceparent);
        }
        Self { wait: info_span!(parent: &run, "wait"), run }
    }

    pub fn load(&self) -> Span {
        info_span!(parent: &self.run, "load")
    }

    /// Ends the span of the wait, and begins that of the method.
    pub fn method(&mut self) -> Span {
        self.wait = Span::none();
        info_span!(parent: &self.run, "method")
    }

    pub fn commit(&self) -> Span {
        info_span!(parent: &self.run, "commit")
    }

    pub fn fail(&self, error: &Error) {
        fail(&self.run, error);
    }
}
