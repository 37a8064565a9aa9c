//! Metric labels that the lease holder and its hosts share.

use prometheus_client::encoding::EncodeLabelSet;

/// How something ended: in one lower-case word when it went well, by its reason as docs/errors.md spells it when not.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Outcome {
    /// Which.
    pub outcome: &'static str,
}

/// Why something was refused, as docs/errors.md spells it, or why it ended.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Reason {
    /// Which.
    pub reason: &'static str,
}
