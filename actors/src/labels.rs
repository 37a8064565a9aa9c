//! Metric labels that the lease holder and its hosts share.

use prometheus_client::encoding::EncodeLabelSet;

/// The label for how something ended: one lower-case word for a success, or the error's reason as the manual spells it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Outcome {
    /// The label's value.
    pub outcome: &'static str,
}

/// The label for why something was refused, as the manual spells it, or for why it ended.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Reason {
    /// The label's value.
    pub reason: &'static str,
}
