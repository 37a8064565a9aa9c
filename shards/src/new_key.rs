//! Finds a random key on a shard that this process serves.
//!
//! A key's shard is its hash, so the only way is to try keys until one lands on such a shard.

use crate::Handler;
use crate::host::Host;
use leasehold_model::routing::shard_of_key;
use leasehold_model::{ShardCount, ShardId};
use std::fmt::Write;

/// How many rounds are tried. A round tries as many keys as there are shards. Even if this process serves only one
/// shard, the chance that no key lands on it is about e^-64.
const ROUNDS: u32 = 64;

/// Returns a key and its shard, or `None` if no shard is served (F8). The key is 128 random bits and a counter, in
/// hexadecimal. Each served shard is equally likely.
pub(crate) fn find<H: Handler>(host: &Host<H>, count: ShardCount) -> Option<(String, ShardId)> {
    let mut key = format!("{:032x}", rand::random::<u128>());
    let prefix_length = key.len();

    for round in 0..ROUNDS {
        let now = host.member.clock.now();
        let admits = |shard| host.member.fence.admit(now, shard).is_ok() && host.slots.is_loaded(shard);
        for counter in round * count.get()..(round + 1) * count.get() {
            key.truncate(prefix_length);
            write!(key, "{counter:06x}").expect("writing to a string cannot fail");
            let shard = shard_of_key(&key, count);
            if admits(shard) {
                return Some((key, shard));
            }
        }

        if !count.shards().any(admits) {
            break;
        }
    }
    None
}
