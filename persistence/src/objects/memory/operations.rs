//! The calls behind erasures and an operator's commands, in memory.

use super::{MemoryObjectStore, Namespace};
use crate::objects::memos::Sort;
use crate::objects::operations::{
    ARGUMENTS_PREFIX, AlarmStatus, CALL_PREFIX, ERASED_OUTCOME, Erasure, KEYED_PREFIX, OperationStore, Wiped,
};
use crate::objects::outputs::STATUS_PREFIX;
use crate::objects::{Error, ObjectId};
use async_trait::async_trait;

impl Namespace {
    fn erase(&mut self, Erasure { shard, id, memo, receiver, .. }: &Erasure) {
        let outcomes = &mut self.effects.outcomes;
        if outcomes.remove(&(Sort::Erasure.in_shard(*shard), memo.clone())).is_none() {
            return;
        }

        let kept = [Sort::KeptMessage, Sort::KeptArguments].map(|sort| sort.in_shard(*shard));
        let kept_prefix = format!("{receiver}:");
        outcomes.retain(|(object, name), _| {
            if object == id {
                !name.starts_with(ARGUMENTS_PREFIX) && !name.starts_with(STATUS_PREFIX)
            } else {
                !kept.contains(object) || !name.starts_with(&kept_prefix)
            }
        });

        for ((object, name), (outcome, _)) in outcomes {
            if object == id && (name.starts_with(CALL_PREFIX) || name.starts_with(KEYED_PREFIX)) {
                *outcome = ERASED_OUTCOME.into();
            }
        }
        for ((object, _), (result, _)) in &mut self.results {
            if object == id {
                *result = ERASED_OUTCOME.into();
            }
        }
    }
}

#[async_trait]
impl OperationStore for MemoryObjectStore {
    /// Erases everything in one step.
    async fn erase(&self, namespace: &str, erasure: &Erasure) -> Result<Option<Wiped>, Error> {
        self.within(namespace, |stored| stored.erase(erasure))?;
        Ok(None)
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
