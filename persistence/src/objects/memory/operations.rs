//! The calls behind an operator's commands, in memory.

use super::MemoryObjectStore;
use crate::objects::operations::{
    AlarmStatus, CALL_PREFIX, ERASED_OUTCOME, Erased, Erasure, KEYED_PREFIX, OperationStore,
};
use crate::objects::{Error, ObjectId};
use async_trait::async_trait;

#[async_trait]
impl OperationStore for MemoryObjectStore {
    /// Erases everything in one step.
    async fn erase(&self, namespace: &str, Erasure { fence, id, .. }: &Erasure) -> Result<Erased, Error> {
        self.within(namespace, |stored| {
            if !fence.is_confirmed_by(stored.fences.get(&fence.shard)) {
                return Erased::OtherFence;
            }

            stored.results.retain(|(object, _), _| object != id);
            stored.effects.outcomes.retain(|(object, call), (outcome, _)| {
                if object == id && call.starts_with(CALL_PREFIX) {
                    *outcome = ERASED_OUTCOME.into();
                }
                object != id || !call.starts_with(KEYED_PREFIX)
            });
            Erased::All
        })
    }

    async fn alarms_of(&self, namespace: &str, ids: &[&ObjectId]) -> Result<Vec<Option<AlarmStatus>>, Error> {
        self.within(namespace, |stored| {
            let status = |id: &&ObjectId| {
                let object = stored.objects.get(id)?;
                let evidence = object.retry.evidence.as_ref().map(|it| it.without_traceback());
                Some((object.alarm(id)?, evidence))
            };
            ids.iter().map(status).collect()
        })
    }

    async fn epochs(&self, namespace: &str) -> Result<Vec<(u32, u64)>, Error> {
        self.within(namespace, |it| it.fences.values().map(|fence| (fence.shard, fence.epoch)).collect())
    }
}
