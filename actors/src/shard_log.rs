//! Summarizes the shards of a change, so that it takes one log line however many shards it moves.

use leasehold_model::{ShardEpoch, ShardId};

/// The most items of one list in a log line.
const LISTED: usize = 16;

/// The shards of one change, with their epochs.
#[derive(Debug, Default)]
pub struct ShardSummary(Vec<(ShardId, ShardEpoch)>);

impl ShardSummary {
    /// Adds a shard.
    pub fn add(&mut self, shard: ShardId, epoch: ShardEpoch) {
        self.0.push((shard, epoch));
    }

    /// The log field `shards`: how many shards were added.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The log field `shard_ids`, such as `0-7,12`.
    #[must_use]
    pub fn ids(&self) -> String {
        ranges(self.0.iter().map(|(shard, _)| shard.0.into()).collect())
    }

    /// The log field `epochs`, such as `3-4`.
    #[must_use]
    pub fn epochs(&self) -> String {
        ranges(self.0.iter().map(|(_, epoch)| epoch.get()).collect())
    }
}

fn ranges(mut numbers: Vec<u64>) -> String {
    numbers.sort_unstable();
    numbers.dedup();

    short_list(numbers.chunk_by(|a, b| b - a == 1).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single[0].to_string(),
    }))
}

/// The first items with commas between them, and `...` if there are more.
pub(crate) fn short_list(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<_> = items.take(LISTED + 1).collect();
    if let Some(beyond) = items.get_mut(LISTED) {
        "...".clone_into(beyond);
    }
    items.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_listed_as_a_bounded_number_of_ranges() {
        assert_eq!(ranges(vec![12, 2, 0, 1, 1]), "0-2,12");
        assert_eq!(ranges((0..65_536).step_by(2).collect()), "0,2,4,6,8,10,12,14,16,18,20,22,24,26,28,30,...");
    }
}
