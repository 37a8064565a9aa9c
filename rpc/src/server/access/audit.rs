//! Audit lines: who changed the cluster, and who was refused.

use super::Peer;
use crate::manager::Manager;
use crate::security::client::{REASON, USER};
use crate::server::LogBudget;
use leasehold_model::ExecutorName;
use leasehold_model::error::CallError;
use leasehold_model::poison::abort_or_recover;
use std::fmt::Display;
use std::sync::Mutex;
use tokio::time::Instant;
use tonic::Request;

const TARGET: &str = "leasehold::audit";
/// The most characters that are logged of a text that a caller chose.
const MAX_TEXT: usize = 256;
/// The most refusals that are logged in one minute.
const MAX_REFUSALS: u32 = 600;

/// A caller's text, made safe for a log line.
pub(super) fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_TEXT).collect()
}

/// Who asks for a change, and why.
pub struct Requester {
    peer: Peer,
    user: Option<String>,
    reason: Option<String>,
}

impl Requester {
    /// A caller that did not come over gRPC.
    #[must_use]
    pub fn new(peer: Peer, user: &str, reason: &str) -> Self {
        Self { peer, user: Some(printable(user.as_bytes())), reason: Some(printable(reason.as_bytes())) }
    }

    /// Starts or ends a drain. The audit line and the history name this requester.
    ///
    /// # Errors
    /// As [`Manager::set_draining`].
    pub async fn set_draining(
        self,
        manager: &dyn Manager,
        name: ExecutorName,
        draining: bool,
    ) -> Result<(), CallError> {
        let change = manager.set_draining(name.clone(), draining, Some(self.for_history()));
        self.audit(if draining { "drain" } else { "undrain" }, name, change).await
    }

    /// Who asks and why, in one line.
    pub(crate) fn for_history(&self) -> String {
        let user = self.user.as_ref().map(|user| format!("{user} at ")).unwrap_or_default();
        let reason = self.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        format!("{user}{}{reason}", self.peer)
    }

    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        let text = |name| Some(printable(&request.metadata().get_bin(name)?.to_bytes().ok()?));
        Self { peer: Peer::of(request.extensions()), user: text(USER), reason: text(REASON) }
    }

    /// Awaits `change`, and logs one line unless the change provably did not happen. If the caller hangs up first, the
    /// line is logged with the outcome `unknown`.
    pub(crate) async fn audit<T>(
        self,
        action: &'static str,
        subject: impl Display,
        change: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let mut line = Line { by: self, action, subject: subject.to_string(), outcome: Some("unknown") };
        let result = change.await;
        match &result {
            Ok(_) => line.outcome = Some("applied"),
            Err(CallError::Refused(_) | CallError::Unreachable(_)) => line.outcome = None,
            Err(CallError::Unknown(_)) => {}
        }
        drop(line);
        result
    }
}

/// An audit line, which is written when this is dropped.
struct Line {
    by: Requester,
    action: &'static str,
    subject: String,
    /// `None` if nothing is to be logged.
    outcome: Option<&'static str>,
}

impl Drop for Line {
    fn drop(&mut self) {
        let Self { by: Requester { peer, user, reason }, action, subject, outcome } = &*self;
        if let Some(outcome) = outcome {
            let certificate = peer.certificate();
            tracing::info!(target: TARGET, action, subject, outcome, %peer, certificate, user, reason, "change requested");
        }
    }
}

/// Logs refused credentials at a bounded rate.
#[derive(Debug, Default)]
pub(super) struct RefusalLog(Mutex<LogBudget<MAX_REFUSALS>>);

impl RefusalLog {
    pub(super) fn log(&self, peer: &Peer, route: &str, reason: &str) {
        let Some(skipped) = self.0.lock().unwrap_or_else(abort_or_recover).take(Instant::now()) else { return };
        let certificate = peer.certificate();
        let skipped = (skipped > 0).then_some(skipped);
        tracing::warn!(target: TARGET, %peer, certificate, route, reason, skipped, "credentials refused");
    }
}
