//! How a request finds its owner: the key is hashed to a shard, and a routing table names the shard's owner.
//!
//! Tables can arrive from several managers, and out of order. [`judge`] decides whether a table replaces the one in
//! use. A [`Difference`] carries only what changed between two tables.

mod update;

pub use update::{Difference, Failure, Pace, ShardRoute, Update};

use crate::ids::{AgentId, ShardCount, ShardEpoch, ShardId};
use crate::message::{Route, RoutingTable};

/// Names how keys map to shards; both sides of a registration must agree on it.
pub const HASH_SCHEME: &str = "xxh3-64-mod/v1";

/// The shard of an agent: that of the key `type/id`.
#[must_use]
pub fn shard_of(agent: &AgentId, shard_count: ShardCount) -> ShardId {
    shard_of_key(agent.as_str(), shard_count)
}

/// The shard of a key: `xxh3_64(utf8(key)) % shard_count` (XXH3, 64 bits, seed 0).
#[must_use]
pub fn shard_of_key(key: &str, shard_count: ShardCount) -> ShardId {
    let hash = xxhash_rust::xxh3::xxh3_64(key.as_bytes());
    let shard = hash % u64::from(shard_count.get());
    ShardId(u32::try_from(shard).expect("below shard_count, which is at most 65536"))
}

/// How a received table compares with the one in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// It replaces the one in use.
    News,
    /// It comes from the same manager process as the one in use, and is not newer.
    Nothing,
    /// It comes from another manager process, and seems to be older.
    Older,
    /// It belongs to another cluster, whose manager now has the address that was dialled.
    Foreign,
}

impl Heard {
    /// Whether the receiver should ask another manager.
    #[must_use]
    pub fn is_of_no_use(self) -> bool {
        matches!(self, Self::Older | Self::Foreign)
    }
}

/// Compares the received table `heard` with the one in use, `known`.
///
/// Within one manager process, the revision decides. Another process's table replaces the one in use, unless it has an
/// earlier revision and gives no shard a later epoch. A table like that comes either from a replaced leader that still
/// answers, or from a store that was restored from a backup. The receiver cannot tell these cases apart yet, so it
/// keeps the table in use.
#[must_use]
pub fn judge(known: Option<&RoutingTable>, heard: &RoutingTable) -> Heard {
    let Some(known) = known else { return Heard::News };
    if known.cluster != heard.cluster {
        return Heard::Foreign;
    }
    if known.manager == heard.manager {
        return if known.revision < heard.revision { Heard::News } else { Heard::Nothing };
    }

    let has_earlier_revision = known.routes.len() == heard.routes.len() && heard.revision < known.revision;
    if has_earlier_revision && !has_later_epoch(known, heard) { Heard::Older } else { Heard::News }
}

/// Whether some shard has an owner in both tables, and a later epoch in `heard`.
fn has_later_epoch(known: &RoutingTable, heard: &RoutingTable) -> bool {
    known.routes.iter().zip(&heard.routes).any(|(known, heard)| match (epoch(known), epoch(heard)) {
        (Some(known), Some(heard)) => known < heard,
        _ => false,
    })
}

const fn epoch(route: &Route) -> Option<ShardEpoch> {
    match route {
        Route::Owned(_, epoch) => Some(*epoch),
        Route::Unassigned | Route::Releasing(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_map_to_the_shards_in_the_file_of_test_vectors() {
        let file: serde_json::Value =
            serde_json::from_str(include_str!("../../docs/ownership/hash-vectors.json")).unwrap();
        let vectors = file["vectors"].as_array().unwrap();
        assert!(file["scheme"] == HASH_SCHEME && !vectors.is_empty());
        for vector in vectors {
            let key = vector["key"].as_str().unwrap();
            assert_eq!(vector["hash"], format!("{:016x}", xxhash_rust::xxh3::xxh3_64(key.as_bytes())));
            for count in [16, 1000, 1024, 65_536] {
                let shard = shard_of_key(key, ShardCount::new(count).unwrap());
                assert_eq!(vector["shards"][count.to_string()], shard.0, "{key:?} of {count}");
            }
        }
    }
}
