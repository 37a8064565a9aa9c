//! Names in the log what blocks an application (C9).

use super::evidence::Sample;
use std::time::{Duration, Instant};

/// The least time between two lines.
const PAUSE: Duration = Duration::from_secs(10);

/// Logs blockages at a bounded rate.
#[derive(Default)]
pub struct BlockageLog {
    last_line: Option<Instant>,
    left_out: u32,
}

impl BlockageLog {
    /// Logs that the application has been blocked for 2 s, by the code in `sample`.
    pub fn name(&mut self, sample: &Sample) {
        if self.last_line.is_some_and(|at| at.elapsed() < PAUSE) {
            self.left_out += 1;
            return;
        }
        self.last_line = Some(Instant::now());

        let left_out = std::mem::take(&mut self.left_out);
        let left_out = if left_out > 0 { Some(left_out) } else { None };
        let stack = sample.stack.as_deref().unwrap_or("the runtime cannot tell");
        match (&sample.running, sample.request.as_deref()) {
            (Some(running), _) => {
                let kind = &*running.kind;
                let key = &*running.key;
                let code = &*running.name;
                tracing::warn!(kind, key, code, stack, left_out, "the application is blocked by the code of a key");
            }
            (None, Some(key)) => tracing::warn!(key, stack, left_out, "the application is blocked by a request"),
            (None, None) if sample.stack.is_some() => {
                tracing::warn!(stack, left_out, "the application is blocked by code of no key");
            }
            (None, None) => tracing::warn!(left_out, "the application is blocked, and its runtime cannot tell by what"),
        }
    }
}
