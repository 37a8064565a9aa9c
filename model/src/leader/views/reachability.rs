//! How the gateways' reports are shown.

use super::View;
use crate::health::{Complaint, Verdict};
use crate::reachability::Cause;
use crate::status::ExecutorStatus;

/// Names the gateways of a complaint, such as `the gateway at 10.0.0.9`.
fn source(complaint: Complaint<'_>) -> String {
    match (complaint.gateways, complaint.from) {
        (1, Some(from)) => format!("the gateway at {from}"),
        (1, None) => "a gateway".to_owned(),
        (count, _) => format!("{count} gateways"),
    }
}

/// What to check if the executor is reached and does not serve. `None` if it is not reached.
const fn advice_if_reached(complaint: Complaint<'_>) -> Option<&'static str> {
    match complaint.cause {
        Cause::Hanging => Some("look for what its handlers wait for, such as a thread pool or a lock, or restart it"),
        Cause::Full => Some("check whether its server is full, and any proxy in front of it"),
        Cause::Unreachable => None,
    }
}

/// What is wrong with the executor. The text follows its name.
fn summary(complaint: Complaint<'_>) -> String {
    let source = source(complaint);
    if advice_if_reached(complaint).is_some() {
        format!("serves no requests from {source}")
    } else {
        format!("is unreachable from {source}")
    }
}

impl View {
    /// Says which gateways cannot reach `executor`, if any. The text follows the executor's name.
    pub(super) fn unreachable_doubt(&self, executor: &ExecutorStatus) -> Option<String> {
        self.records.reachability.complaint(executor.id).map(summary)
    }

    /// The trouble of an executor that gateways cannot reach. `None` if it does not renew either, because its silence
    /// is then reported instead.
    pub(super) fn unreachable_trouble(&self, executor: &ExecutorStatus) -> Option<String> {
        let ExecutorStatus { id, name, address, .. } = executor;
        let complaint = self.records.reachability.complaint(*id)?;
        if !self.fleet().renews(*id) {
            return None;
        }

        let outcome = match self.records.reachability.verdict(*id) {
            Some(Verdict::Emptied) => "its shards go to others until it passes a probe; ",
            Some(Verdict::Unreachable | Verdict::Unprobed) => "it is given no shards until it passes a probe; ",
            Some(Verdict::Paused) | None => "",
        };
        let advice = match advice_if_reached(complaint) {
            Some(advice) => advice.to_owned(),
            None => format!("check that it listens on {address}, and the network between them"),
        };
        Some(format!("{name} {} ({}): {outcome}{advice}", summary(complaint), complaint.why))
    }

    pub(super) fn cut_off_note(&self) -> Option<String> {
        let complaint = self.records.reachability.cut_off()?;
        let source = source(complaint);
        let why = complaint.why;
        Some(format!("no host answers the probes of {source} ({why}): check the hosts' addresses, and the network"))
    }
}
