//! Metric labels that the lease holder and its hosts share.

use prometheus_client::encoding::EncodeLabelSet;
use std::sync::LazyLock;

/// Whether the keys of objects and the names of agents may be labels.
///
/// The setting is a variable, so that a unit's application and its holder inherit it. A misspelt value hides the keys.
#[must_use]
pub fn shows_keys() -> bool {
    static SHOWS: LazyLock<bool> = LazyLock::new(|| {
        let hides = std::env::var_os("LEASEHOLD_HIDE_METRIC_KEYS").unwrap_or_default().to_ascii_lowercase();
        ["", "false", "no", "off", "0", "f", "n"].contains(&hides.to_string_lossy().trim())
    });
    *SHOWS
}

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
