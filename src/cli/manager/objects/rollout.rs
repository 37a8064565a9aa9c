//! Detects that `objects migrate` is running during a rollout, while executors have different code.
//!
//! An owner with the older code would report its objects as unchanged, although they still need the new migration. No
//! process knows which code is newer. So the stored states are sent to every owner, and each reports which of them its
//! own code would change. Different answers reveal different code.

use crate::cli::{Exit, Failure};
use crate::operator::change::MAX_REASON;
use crate::operator::namespace::{Namespace, unread};
use crate::operator::text::line;
use leasehold_model::message::RoutingTable;
use leasehold_model::{ExecutorId, ShardId};
use leasehold_objects_calls::Client;
use leasehold_objects_storage::Error;
use leasehold_persistence::objects::inspect::Selection;
use std::collections::BTreeSet;

/// How many states are read at a time.
const PAGE: u32 = 32;
/// The most bytes of states in one request. A single state that is larger is left out.
const MAX_BYTES: usize = 1 << 20;

/// When the objects of a page are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Before they are migrated. A state that cannot be decoded is passed over, since its migration will report it.
    Before,
    /// After their owners have migrated them. An executor that cannot decode such a state has other code.
    After,
}

/// The check of one page of objects. It begins before they are migrated.
pub(super) struct RolloutCheck<'a> {
    namespace: &'a Namespace,
    client: &'a Client,
    kind: &'a str,
    /// The executors that owned shards when the check began.
    first_owners: BTreeSet<ExecutorId>,
}

fn owners(table: &RoutingTable) -> BTreeSet<ExecutorId> {
    (0..).take(table.routes.len()).filter_map(|shard| Some(table.owner(ShardId(shard))?.0.executor)).collect()
}

impl<'a> RolloutCheck<'a> {
    pub async fn begin(namespace: &'a Namespace, client: &'a Client, kind: &'a str) -> Result<Self, Failure> {
        let table = namespace.routing_table().await?;
        Ok(Self { namespace, client, kind, first_owners: owners(&table) })
    }

    /// Whether some executor would migrate the objects of `keys` differently from their owners. All keys sort after
    /// `after`.
    pub async fn finds_other_code(&self, after: &str, keys: &BTreeSet<String>, stage: Stage) -> Result<bool, Failure> {
        let Namespace { name, inspector, .. } = self.namespace;
        let table = self.namespace.routing_table().await?;
        if self.first_owners.union(&owners(&table)).count() < 2 {
            return Ok(false);
        }

        let mut after = after.to_owned();
        let mut batch = Vec::new();
        while keys.last().is_some_and(|last| after < *last) {
            let selection = Selection { after: &after, limit: PAGE, ..Selection::default() };
            let page = inspector.states(name, self.kind, selection, MAX_BYTES).await.map_err(unread)?;
            let Some(last) = page.last() else { break };
            after.clone_from(&last.key);
            for state in page.into_iter().filter(|it| keys.contains(&it.key)).filter_map(|it| it.json) {
                let is_full = batch.iter().chain([&state]).map(String::len).sum::<usize>() > MAX_BYTES;
                if is_full && self.owners_differ(&table, &std::mem::take(&mut batch), stage).await? {
                    return Ok(true);
                }
                batch.push(state);
            }
        }
        Ok(!batch.is_empty() && self.owners_differ(&table, &batch, stage).await?)
    }

    /// Whether the owners disagree about which of `states` they would change.
    ///
    /// If all owners would change a state, that alone does not prove a rollout: the application may have written that
    /// state after it was migrated. But if an owner has also left since the check began, it may have run older code, so
    /// this returns `true`.
    async fn owners_differ(&self, table: &RoutingTable, states: &[String], stage: Stage) -> Result<bool, Failure> {
        let has_lost_owner = !self.first_owners.is_subset(&owners(table));

        let mut parts = vec![states];
        while let Some(part) = parts.pop() {
            match self.client.would_migrate(table, self.kind, part.into(), self.namespace.ask.timeout).await {
                Ok(answers) => {
                    let answers = BTreeSet::from_iter(answers);
                    let would_change = answers.iter().flatten().any(|changes| changes.contains(&true));
                    if answers.len() > 1 || (would_change && has_lost_owner) {
                        return Ok(true);
                    }
                }
                // One state that cannot be decoded fails the whole request, so ask for each half.
                Err(Error::InvalidState(_)) if part.len() > 1 => parts.extend(part.chunks(part.len().div_ceil(2))),
                Err(Error::InvalidState(_)) if stage == Stage::After => return Ok(true),
                Err(Error::InvalidState(_)) => {}
                Err(error) => {
                    let why = line(&error.to_string(), MAX_REASON);
                    return Err(Failure::new(Exit::TryAgain, format!("an executor has not checked the states: {why}")));
                }
            }
        }
        Ok(false)
    }
}
