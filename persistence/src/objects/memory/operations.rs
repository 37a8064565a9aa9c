//! What an owner asks of the store in memory for its operators.

use super::MemoryObjectStore;
use crate::objects::operations::{
    AlarmStatus, CALL_PREFIX, ERASED_OUTCOME, Erased, Erasure, KEYED_PREFIX, OperationStore,
};
use crate::objects::{Error, ObjectId};
use async_trait::async_trait;

#[async_trait]
impl OperationStore for MemoryObjectStore {
    /// It needs one step.
    async fn erase(&self, namespace: &str, Erasure { fence, id, .. }: &Erasure) -> Result<Erased, Error> {
        self.within(namespace, |it| {
            if !fence.is_confirmed_by(it.fences.get(&fence.shard)) {
                return Erased::OtherFence;
            }
            it.results.retain(|(object, _), _| object != id);
            it.effects.outcomes.retain(|(object, call), (outcome, _)| {
                if object == id && call.starts_with(CALL_PREFIX) {
                    *outcome = ERASED_OUTCOME.into();
                }
                object != id || !call.starts_with(KEYED_PREFIX)
            });
            Erased::All
        })
    }

    async fn alarms_of(&self, namespace: &str, ids: &[&ObjectId]) -> Result<Vec<Option<AlarmStatus>>, Error> {
        self.within(namespace, |it| {
            let status = |id: &&ObjectId| {
                let stored = it.objects.get(id)?;
                Some((stored.alarm(id)?, stored.retry.2.as_ref().map(|evidence| evidence.without_traceback())))
            };
            ids.iter().map(status).collect()
        })
    }

    async fn epochs(&self, namespace: &str) -> Result<Vec<(u32, u64)>, Error> {
        self.within(namespace, |it| it.fences.values().map(|fence| (fence.shard, fence.epoch)).collect())
    }
}
