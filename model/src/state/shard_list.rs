//! A compact, ordered set of shards.

use crate::ids::ShardId;
use std::collections::VecDeque;

/// A sorted deque with two bytes for each shard. Shards mostly come and go in ascending order, which needs no shifting.
#[derive(Debug, Clone, Default)]
pub(crate) struct ShardList(VecDeque<u16>);

fn packed(shard: ShardId) -> u16 {
    u16::try_from(shard.0).expect("at most 65,536 shards")
}

impl ShardList {
    pub const EMPTY: Self = Self(VecDeque::new());

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, shard: ShardId) -> bool {
        u16::try_from(shard.0).is_ok_and(|shard| self.0.binary_search(&shard).is_ok())
    }

    /// All shards, ascending.
    pub fn iter(&self) -> impl Iterator<Item = ShardId> {
        self.above(None)
    }

    /// The shards above `after`, ascending. With `None`, all shards.
    pub fn above(&self, after: Option<ShardId>) -> impl Iterator<Item = ShardId> {
        let first = after.map_or(0, |after| self.0.partition_point(|shard| u32::from(*shard) <= after.0));
        self.0.range(first..).map(|shard| ShardId((*shard).into()))
    }

    /// Adds `shard`, and returns whether it was absent.
    pub fn insert(&mut self, shard: ShardId) -> bool {
        let Err(index) = self.0.binary_search(&packed(shard)) else { return false };
        self.0.insert(index, packed(shard));
        true
    }

    /// Removes `shard`, and returns whether it was present.
    pub fn remove(&mut self, shard: ShardId) -> bool {
        let Ok(index) = self.0.binary_search(&packed(shard)) else { return false };
        self.0.remove(index);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quickcheck::{Gen, QuickCheck};
    use std::collections::BTreeSet;

    #[test]
    fn a_list_answers_as_an_ordered_set_does() {
        fn agrees(steps: Vec<(bool, u8)>) -> bool {
            let (mut list, mut set) = (ShardList::EMPTY, BTreeSet::new());
            steps.into_iter().all(|(adds, number)| {
                // Up to the greatest shard.
                let shard = ShardId(u32::from(number % 16) * 4369);
                let changed = if adds {
                    list.insert(shard) == set.insert(shard)
                } else {
                    list.remove(shard) == set.remove(&shard)
                };
                changed
                    && list.contains(shard) == adds
                    && list.iter().eq(set.iter().copied())
                    && list.above(Some(shard)).eq(set.iter().copied().filter(|other| *other > shard))
            })
        }
        QuickCheck::new().rng(Gen::from_size_and_seed(100, 29)).quickcheck(agrees as fn(_) -> _);
    }
}
