//! Memos in memory.

use super::effects::Tables;
use super::{MemoryObjectStore, store_time};
use crate::objects::Error;
use crate::objects::memos::{Action, Memo, MemoChange, MemoRead, MemoStore, Sort};
use async_trait::async_trait;
use std::sync::Arc;

impl Tables {
    /// Whether one of the memos that `changes` take is missing.
    pub(super) fn lacks_taken_memo(&self, shard: u32, changes: &[MemoChange]) -> bool {
        let mut taken = changes.iter().filter(|it| it.action == Action::Take);
        taken.any(|it| !self.outcomes.contains_key(&(it.sort.in_shard(shard), it.id.clone())))
    }

    pub(super) fn change_memos(&mut self, shard: u32, changes: &[MemoChange]) {
        for MemoChange { sort, id, action } in changes {
            let place = (sort.in_shard(shard), id.clone());
            match action.kept_ms() {
                Some(kept_ms) => {
                    let json = action.json().map_or_else(|| store_time().to_string().into(), Arc::from);
                    self.outcomes.insert(place, (json, kept_ms));
                }
                None => drop(self.outcomes.remove(&place)),
            }
        }
    }

    fn memos(&self, MemoRead { sort, shard, from, limit }: &MemoRead) -> Vec<Memo> {
        let place = sort.in_shard(*shard);
        let later = self.outcomes.range((place.clone(), from.clone())..);
        let meant = later.take_while(|((object, _), _)| *object == place).take(*limit as usize);
        meant.map(|((_, id), (json, _))| Memo { shard: *shard, id: id.clone(), json: json.clone() }).collect()
    }
}

impl MemoryObjectStore {
    /// The values of all memos of `sort`.
    pub fn memo_values(&self, sort: Sort) -> Vec<Arc<str>> {
        let state = self.state();
        let outcomes = state.namespaces.values().flat_map(|it| &it.effects.outcomes);
        outcomes.filter(|((object, _), _)| *object.kind == *sort.kind()).map(|(_, (json, _))| json.clone()).collect()
    }
}

#[async_trait]
impl MemoStore for MemoryObjectStore {
    async fn memos(&self, namespace: &str, reads: &[&MemoRead]) -> Result<Vec<Vec<Memo>>, Error> {
        self.state().messages_and_memos_read += reads.len();
        self.within(namespace, |it| reads.iter().map(|read| it.effects.memos(read)).collect())
    }

    async fn remove_memos(&self, namespace: &str, sort: Sort, memos: &[Memo]) -> Result<(), Error> {
        self.within(namespace, |it| {
            for Memo { shard, id, json } in memos {
                let place = (sort.in_shard(*shard), id.clone());
                if it.effects.outcomes.get(&place).is_some_and(|(stored, _)| stored == json) {
                    it.effects.outcomes.remove(&place);
                }
            }
        })
    }
}
