//! Metric labels that the lease holder and its hosts share.

use prometheus_client::encoding::EncodeLabelSet;
use std::sync::LazyLock;

/// Whether the keys of objects and the names of agents may be labels.
///
/// The setting is an environment variable, so that a unit's application and its holder inherit it. Any value that is
/// not empty or a known spelling of "false" hides the keys, so a misspelling reveals nothing.
#[must_use]
pub fn shows_keys() -> bool {
    static SHOWS: LazyLock<bool> = LazyLock::new(|| {
        let hides = std::env::var_os("LEASEHOLD_HIDE_METRIC_KEYS").unwrap_or_default().to_ascii_lowercase();
        ["", "false", "no", "off", "0", "f", "n"].contains(&hides.to_string_lossy().trim())
    });
    *SHOWS
}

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
