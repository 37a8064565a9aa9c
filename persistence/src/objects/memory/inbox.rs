//! An inbox in memory.

use super::MemoryObjectStore;
use crate::objects::inbox::{InboxStore, Received};
use crate::objects::messages::MessageId;
use crate::objects::{Error, Fence, Write};
use async_trait::async_trait;
use std::sync::Arc;

/// A copy of `write` that shares no `Arc<Received>` with it.
///
/// An owner keeps an id in the inbox while a commit holds its `Arc`. A write that is delayed on a real network holds no
/// `Arc`, so a write that this store delays must not hold one either.
pub(super) fn detached(write: &Write) -> Write {
    let (fence, mut commit) = write.clone();
    if let Some(effects) = &mut commit.effects {
        for received in &mut Arc::make_mut(effects).receives {
            *received = Arc::new(**received);
        }
    }
    (fence, commit)
}

impl MemoryObjectStore {
    /// All that is in its inbox.
    pub fn received(&self) -> Vec<Received> {
        self.state().namespaces.values().flat_map(|it| &it.effects.inbox).copied().collect()
    }
}

#[async_trait]
impl InboxStore for MemoryObjectStore {
    async fn contains(&self, namespace: &str, messages: &[&Received]) -> Result<Vec<bool>, Error> {
        self.within(namespace, |it| messages.iter().map(|message| it.effects.inbox.contains(message)).collect())
    }

    async fn list(&self, namespace: &str, shards: &[u32], after: Received, limit: u32) -> Result<Vec<Received>, Error> {
        let is_meant = |it: &Received| *it > after && shards.contains(&it.shard);
        self.within(namespace, |it| it.effects.inbox.iter().copied().filter(is_meant).take(limit as usize).collect())
    }

    async fn confirm_gone(&self, namespace: &str, ids: &[MessageId]) -> Result<Vec<bool>, Error> {
        self.within(namespace, |it| ids.iter().map(|id| !it.effects.messages.contains(*id)).collect())
    }

    async fn forget(&self, namespace: &str, ids: &[&(Fence, MessageId)]) -> Result<(), Error> {
        self.within(namespace, |stored| {
            for (fence, id) in ids {
                if fence.is_confirmed_by(stored.fences.get(&fence.shard)) {
                    stored.effects.inbox.retain(|it| (it.shard, it.id) != (fence.shard, *id));
                }
            }
        })
    }
}
