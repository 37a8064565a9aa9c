//! How an executor (a *host*) tells the leader that it can serve no shard (it is *unfit*), or not a certain one (it
//! *refuses* it).
//!
//! Reports steer placement only. A shard is still freed by a claim or by the end of a lease, never by a report.

use crate::ids::{ShardEpoch, ShardId};
use std::collections::BTreeMap;

/// The longest reason, in bytes.
pub const MAX_REASON: usize = 200;

/// A host's refusal of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ShardRefusal {
    /// The epoch of the last offer that it refused.
    pub epoch: ShardEpoch,
    /// Why, for people: 1 to [`MAX_REASON`] bytes without control characters.
    pub reason: String,
}

/// Everything that a host cannot serve. Each registration and renewal carries it in full.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct HostReport {
    /// Rises with each change. The leader ignores a report that is older than the one it has.
    pub number: u64,
    /// Why the host can serve nothing; `None` while it is fit.
    pub unfit: Option<String>,
    /// The shards that it has refused and not accepted since.
    pub refusals: BTreeMap<ShardId, ShardRefusal>,
}

impl HostReport {
    /// Whether the host is fit and refuses nothing.
    #[must_use]
    pub fn is_clear(&self) -> bool {
        self.unfit.is_none() && self.refusals.is_empty()
    }

    /// The epoch at which the host last refused `shard`, if it did.
    #[must_use]
    pub fn refused_at(&self, shard: ShardId) -> Option<ShardEpoch> {
        self.refusals.get(&shard).map(|refusal| refusal.epoch)
    }

    /// Whether the host cannot serve `shard` at `epoch`. An offer at another epoch is tried again.
    #[must_use]
    pub fn rules_out(&self, shard: ShardId, epoch: ShardEpoch) -> bool {
        self.unfit.is_some() || self.refused_at(shard) == Some(epoch)
    }
}

/// Turns any text into a valid reason: short enough, not empty, and without control characters. An invalid reason would
/// fail every renewal that carries it.
pub(crate) fn valid_reason(text: &str) -> String {
    let fitting = text.char_indices().take_while(|(at, letter)| at + letter.len_utf8() <= MAX_REASON);
    let reason: String = fitting.map(|(_, letter)| if letter.is_control() { ' ' } else { letter }).collect();
    if reason.trim().is_empty() { "no reason given".to_owned() } else { reason }
}
