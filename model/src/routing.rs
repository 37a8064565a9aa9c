//! Key to shard, which of two routing tables to use, and what changed between two.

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

/// What a table that was heard is to the one in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// It replaces the one in use.
    News,
    /// The manager process in use said nothing new.
    Nothing,
    /// Another manager process says what was so before.
    Older,
    /// It is another cluster's: the address of a manager has gone to somebody else.
    Foreign,
}

impl Heard {
    /// Whether another manager had better be asked.
    #[must_use]
    pub fn is_of_no_use(self) -> bool {
        matches!(self, Self::Older | Self::Foreign)
    }
}

/// Judges `heard`. Within one manager process the revision decides. Another process's table replaces the one in use, unless it
/// is of an earlier revision and gives no shard a later epoch: then either a leader that was replaced goes on answering, or
/// the store was restored. Only time tells which; until then the one in use is the better guess.
#[must_use]
pub fn judge(known: Option<&RoutingTable>, heard: &RoutingTable) -> Heard {
    let Some(known) = known else { return Heard::News };
    if known.cluster != heard.cluster {
        return Heard::Foreign;
    }
    if known.manager == heard.manager {
        return if known.revision < heard.revision { Heard::News } else { Heard::Nothing };
    }
    let comparable = known.routes.len() == heard.routes.len() && heard.revision < known.revision;
    let later =
        |(known, heard): (&Route, &Route)| epoch(known).zip(epoch(heard)).is_some_and(|(known, heard)| known < heard);
    if comparable && !known.routes.iter().zip(&heard.routes).any(later) { Heard::Older } else { Heard::News }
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
        let file: serde_json::Value = serde_json::from_str(include_str!("../../docs/hash-vectors.json")).unwrap();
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
