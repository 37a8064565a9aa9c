//! What `config show` lists: every value with its source, and the durations that are derived from those values.
//!
//! In a *pass*, the leader checks the assignment of shards and corrects it. A *push* sends an executor its set of
//! shards.

use crate::kind::show_duration;
use crate::sections::Lease;
use crate::source::Source;
use std::time::Duration;

/// One line of `config show`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownValue {
    /// A key of the configuration, or the name of a derived value.
    pub key: String,
    /// In text form; empty when there is none.
    pub value: String,
    /// The value's source. For a derived value, this is its formula.
    pub source: String,
    /// Whether it follows from others and cannot be set.
    pub derived: bool,
    /// What a derived value means. It is empty for a key, because docs/reference/configuration.md explains those.
    pub note: String,
}

impl ShownValue {
    pub(crate) fn set(key: &str, value: String, source: &Source) -> Self {
        Self::unset(key, value, source.to_string())
    }

    pub(crate) fn unset(key: &str, value: impl Into<String>, source: impl Into<String>) -> Self {
        Self { key: key.into(), value: value.into(), source: source.into(), derived: false, note: String::new() }
    }

    fn derived(key: &str, value: impl Into<String>, formula: &str, note: &str) -> Self {
        Self { key: key.into(), value: value.into(), source: formula.into(), derived: true, note: note.into() }
    }
}

/// The time that the leader needs after a lease has lapsed: for a pass, its commit and its pushes.
const HEALING_MARGIN: Duration = Duration::from_secs(1);

impl Lease {
    /// The longest time between two passes of the manager: a third of a lease. A lost push is repaired within it.
    #[must_use]
    pub fn pass_interval(&self) -> Duration {
        self.times.ttl().as_duration() / 3
    }

    /// How long an executor may use a grant, counted from before it sent the request.
    #[must_use]
    pub fn holder_lease(&self) -> Duration {
        self.allowance.shorten(self.times.ttl().as_duration())
    }

    /// The time within which the shards of a crashed executor are served elsewhere.
    #[must_use]
    pub fn crash_bound(&self) -> Duration {
        self.times.ttl().as_duration() + HEALING_MARGIN
    }

    /// The time within which shards are served elsewhere if their executor renews, but never receives the answers.
    #[must_use]
    pub fn unheard_bound(&self) -> Duration {
        self.times.ttl().as_duration() * 2 + self.pass_interval()
    }

    fn shown_of_both(&self) -> Vec<ShownValue> {
        let show = |key: &str, span: Duration, formula: &str, note: &str| {
            ShownValue::derived(key, show_duration(span), formula, note)
        };
        vec![
            show(
                "lease.holder_lease",
                self.holder_lease(),
                "lease.duration × (1 − lease.allowance)",
                "an executor's own copy of its lease, counted from before it asked",
            ),
            show(
                "lease.renew_after",
                self.times.renew_after(self.allowance),
                "lease.holder_lease / 3",
                "an executor renews within this time after its last grant; in a small fleet, every 500ms",
            ),
            show(
                "lease.attempt_deadline",
                self.times.attempt_deadline(),
                "max(lease.duration / 6, lease.call_deadline_floor)",
                "one attempt to register or renew is given this long",
            ),
        ]
    }

    /// The derived values that `config show` lists for a manager.
    pub(crate) fn shown_of_manager(&self) -> Vec<ShownValue> {
        let mut shown = self.shown_of_both();
        shown.extend([
            ShownValue::derived(
                "lease.pass_interval",
                show_duration(self.pass_interval()),
                "lease.duration / 3",
                "a pass runs at least this often; a lost push is repaired within it",
            ),
            ShownValue::derived(
                "lease.crash_bound",
                show_duration(self.crash_bound()),
                "lease.duration + 1s",
                "a crashed executor's shards are served elsewhere after this",
            ),
            ShownValue::derived(
                "lease.unheard_bound",
                show_duration(self.unheard_bound()),
                "2 × lease.duration + lease.pass_interval",
                "an executor that talks and cannot hear has lost its shards after this",
            ),
        ]);
        shown
    }

    /// The derived values that `config show` lists for an executor.
    pub(crate) fn shown_of_executor(&self) -> Vec<ShownValue> {
        let mut shown = self.shown_of_both();
        let attempts = self.attempts_that_fit();
        shown.push(ShownValue::derived(
            "lease.attempts",
            attempts.to_string(),
            "(lease.holder_lease − lease.renew_after) / lease.attempt_deadline",
            "so many attempts to renew fit one after the other, even if each runs into its deadline",
        ));
        shown
    }

    /// How many attempts to renew an executor can make before its lease ends, if each attempt times out.
    #[must_use]
    pub fn attempts_that_fit(&self) -> u128 {
        let left = self.holder_lease().saturating_sub(self.times.renew_after(self.allowance));
        left.as_nanos() / self.times.attempt_deadline().as_nanos().max(1)
    }
}
