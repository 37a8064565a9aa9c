//! Logs what goes wrong with the live objects of one kind, at a bounded rate. No other part of them logs.
//!
//! It is told how each step and each instance has ended, also if that is no failure, and passes that on to the record.

use super::closing::{Cause, End, Limit};
use super::handler::Step;
use super::record::Record;
use crate::{Error, lock};
use std::collections::HashMap;
use std::sync::{Mutex, Once};
use std::time::Duration;
use tokio::time::Instant;

/// The most lines of one topic in a window.
pub(crate) const MAX_LINES: u32 = 10;
pub(crate) const WINDOW: Duration = Duration::from_secs(10);

/// Each has a rate of its own, so that a flood of one hides no other.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Topic {
    Failure(Step),
    Limit(Limit),
    Obsolete,
    InvalidCloseCode,
    Snapshot,
}

struct Window {
    began: Instant,
    lines: u32,
    /// Since the last line that was written.
    left_out: u64,
}

/// Leave to write one line.
struct Line {
    /// How many lines were left out before it, if any.
    left_out: Option<u64>,
}

pub(super) struct Reporter {
    kind: &'static str,
    pub record: Record,
    windows: Mutex<HashMap<Topic, Window>>,
    not_routed: Once,
}

impl Reporter {
    pub fn new(kind: &'static str, record: Record) -> Self {
        Self { kind, record, windows: Mutex::default(), not_routed: Once::new() }
    }

    /// `step` has succeeded, or else has ended in `end`. Refusals and moves are not logged.
    pub fn step_ended(&self, key: &str, step: Step, end: Option<&End>) {
        self.record.step_ended(key, step, end);
        let Some(end) = end.filter(|it| it.is_failure()) else { return };
        let Some(Line { left_out }) = self.line(Topic::Failure(step)) else { return };

        let kind = self.kind;
        let function = step.name();
        let error = &end.error;
        if end.cause == Cause::Unsavable {
            let what = "a live object cannot be saved, and its connections are closed";
            tracing::error!(kind, key, function, %error, left_out, "{what}");
        } else if step == Step::Save {
            let what = "a live object was not saved, and its connections are closed";
            tracing::warn!(kind, key, function, %error, left_out, "{what}");
        } else if end.cause == Cause::Failed {
            tracing::error!(kind, key, function, %error, left_out, "a function of a live object failed");
        } else {
            tracing::warn!(kind, key, function, %error, left_out, "a function of a live object could not finish");
        }
    }

    /// An instance has ended, or has not loaded. A failure has been logged with its step.
    pub fn instance_ended(&self, key: &str, end: &End) {
        self.record.instance_ended(key, end);
        let Cause::Obsolete(cause) = &end.cause else { return };
        let Some(Line { left_out }) = self.line(Topic::Obsolete) else { return };

        let kind = self.kind;
        let advice = "to keep the instance, add `reload`, or let that turn publish to an `event` handler";
        tracing::warn!(kind, key, %cause, advice, left_out, "a live object is obsolete, and its connections are closed");
    }

    /// A connection is closed because of `limit`.
    pub fn closed_for(&self, key: &str, limit: Limit) {
        let Some(Line { left_out }) = self.line(Topic::Limit(limit)) else { return };

        let kind = self.kind;
        let code = limit.close().code;
        let (cause, advice) = match limit {
            Limit::TooLarge => ("its message is too large", "send smaller messages, or raise `max_message_bytes`"),
            Limit::TooSlow => ("it reads too slowly", "between the parts of a long output, await `drain`"),
            Limit::Silent => ("it is silent", "a client must answer pings, and a proxy must pass them on"),
        };
        tracing::warn!(kind, key, code, cause, advice, left_out, "a connection of a live object is closed");
    }

    pub fn invalid_close_code(&self, key: &str, code: u16) {
        let Some(Line { left_out }) = self.line(Topic::InvalidCloseCode) else { return };

        let kind = self.kind;
        let advice = "use 1000, or 4000 to 4999";
        tracing::error!(kind, key, code, advice, left_out, "a WebSocket cannot send this close code, so it sends 1011");
    }

    pub fn snapshot_skipped(&self, key: &str, error: &Error) {
        let Some(Line { left_out }) = self.line(Topic::Snapshot) else { return };

        let kind = self.kind;
        tracing::warn!(kind, key, %error, left_out, "a snapshot is skipped, so the document's log goes on growing");
    }

    pub fn snapshot_incomplete(&self, key: &str) {
        let Some(Line { left_out }) = self.line(Topic::Snapshot) else { return };

        let kind = self.kind;
        let why = "it could lack an update, unless the model has an is_complete that returns true";
        tracing::warn!(kind, key, why, left_out, "a snapshot is skipped, so the document's log goes on growing");
    }

    pub fn not_routed(&self) {
        let kind = self.kind;
        self.not_routed.call_once(|| {
            tracing::error!(
                kind,
                "a request for a live object has no key; give `up` or `dev` a --key that fits its path"
            );
        });
    }

    /// `None` if the line must be left out.
    fn line(&self, topic: Topic) -> Option<Line> {
        let now = Instant::now();
        let mut windows = lock(&self.windows);
        let window = windows.entry(topic).or_insert(Window { began: now, lines: 0, left_out: 0 });
        if now >= window.began + WINDOW {
            window.began = now;
            window.lines = 0;
        }
        if window.lines == MAX_LINES {
            window.left_out += 1;
            return None;
        }

        window.lines += 1;
        let left_out = std::mem::take(&mut window.left_out);
        Some(Line { left_out: if left_out > 0 { Some(left_out) } else { None } })
    }
}

/// A route has asked for a model that has no reporter, because this process does not serve it.
pub(super) fn not_served(kind: &str, advice: &str) {
    tracing::error!(kind, advice, "this process serves no such live object");
}
