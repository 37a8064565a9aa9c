//! How the gateways' reports are shown.

use super::View;
use crate::health::{Complaint, Verdict};
use crate::status::ExecutorStatus;

/// `the gateway at 10.0.0.9`
fn source(Complaint { gateways, from, .. }: Complaint<'_>) -> String {
    match (gateways, from) {
        (1, Some(from)) => format!("the gateway at {from}"),
        (1, None) => "a gateway".to_owned(),
        (count, _) => format!("{count} gateways"),
    }
}

impl View {
    /// The text follows the executor's name.
    pub(super) fn unreachable_doubt(&self, executor: &ExecutorStatus) -> Option<String> {
        Some(format!("is unreachable from {}", source(self.records.reachability.complaint(executor.id)?)))
    }

    /// For a silent executor, the silence is the problem to name.
    pub(super) fn unreachable_trouble(
        &self,
        ExecutorStatus { id, name, address, .. }: &ExecutorStatus,
    ) -> Option<String> {
        let complaint = self.records.reachability.complaint(*id).filter(|_| self.fleet().renews(*id))?;
        let outcome = match self.records.reachability.verdict(*id) {
            Some(Verdict::Emptied) => "its shards go to others until it passes a probe; ",
            Some(Verdict::Unreachable | Verdict::Unprobed) => "it is given no shards until it passes a probe; ",
            Some(Verdict::Paused) | None => "",
        };
        let (source, why) = (source(complaint), complaint.why);
        Some(format!(
            "{name} is unreachable from {source} ({why}): {outcome}check that it listens on {address}, and the network between them"
        ))
    }

    pub(super) fn cut_off_note(&self) -> Option<String> {
        let complaint = self.records.reachability.cut_off()?;
        let (source, why) = (source(complaint), complaint.why);
        Some(format!("no host answers the probes of {source} ({why}): check the hosts' addresses, and the network"))
    }
}
