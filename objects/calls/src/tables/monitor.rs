//! Checks a table at the start, and shows its faults in `status` (X4).
//!
//! A release that cannot write one of its tables must not replace one that works. So it takes no shards while another
//! release serves. If none does, it starts, because its other commits are better than no service.

use super::KindTable;
use crate::owner::Owner;
use leasehold_model::ShardId;
use leasehold_model::problem::Problem;
use leasehold_objects_storage::tables::{TableFault, Trouble, Usable};
use leasehold_objects_storage::{Error, Refusal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const FAILING: &str = "table failing";
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A fault is shown once it has lasted this long. Short locks are usual, and commits wait through them.
const SHOWN_AFTER: Duration = Duration::from_secs(1);

const BEING_CHECKED: &str = "it is starting, and is checking its tables";
const UNUSABLE: &str = "this release cannot write one of its tables, and another release serves; \
     `shard-manager status` and the log name the table and the cure";

pub(super) struct Monitor {
    owner: Arc<Owner>,
    table: Arc<KindTable>,
    /// Set while this process must take no shards.
    refusal: Option<Refusal>,
    /// The fault that is shown, and the handle that keeps it in `status`.
    shown: Option<(TableFault, Box<dyn Send>)>,
    missing_index: Option<Box<dyn Send>>,
}

impl Monitor {
    /// A process that its unit has yet to admit does not turn ready before the first check.
    pub fn new(owner: Arc<Owner>, table: Arc<KindTable>) -> Self {
        let refusal = owner.shards.awaiting_admission().map(|_| owner.storage.refuse_shards(BEING_CHECKED));
        Self { owner, table, refusal, shown: None, missing_index: None }
    }

    /// It does not return.
    pub async fn run(mut self) {
        let mut has_warned = false;
        loop {
            match self.must_wait().await {
                Ok(false) => break,
                Ok(true) => self.refusal = Some(self.owner.storage.refuse_shards(UNUSABLE)),
                Err(_) if has_warned => {}
                Err(error) => {
                    tracing::warn!(table = %self.table.table.name, %error, "a table cannot be checked; trying again");
                    has_warned = true;
                }
            }
            sleep(LOOK_EVERY).await;
        }
        self.refusal = None;

        loop {
            sleep(LOOK_EVERY).await;
            // The regular checks of the shards report an outage.
            if (self.missing_index.is_some() || self.owner.is_unwritable(&self.table))
                && let Err(error) = self.check().await
            {
                tracing::debug!(%error, "a table cannot be checked; trying again");
            }
            let fault = self.owner.storage.table_fault(&self.table.table);
            self.show(fault.filter(|(_, age)| *age >= SHOWN_AFTER).map(|(fault, _)| fault));
        }
    }

    async fn must_wait(&mut self) -> Result<bool, Error> {
        let fault = self.check().await?.filter(|fault| fault.trouble == Trouble::Unusable);
        let is_unusable = fault.is_some();
        self.show(fault);
        Ok(is_unusable && other_release_serves(&self.owner, &self.table).await?)
    }

    async fn check(&mut self) -> Result<Option<TableFault>, Error> {
        let Usable { lacks_key_index } = match self.owner.storage.check_table(&self.table.table).await? {
            Ok(usable) => usable,
            Err(fault) => return Ok(Some(fault)),
        };

        if !lacks_key_index {
            self.missing_index = None;
        } else if self.missing_index.is_none() {
            let name = &self.table.table.name;
            let advice = format!("each commit reads all of {name}; create an index that begins with its key column");
            tracing::warn!("{advice}");
            self.missing_index =
                Some(self.owner.shards.reporter()(Problem::note("table without an index", None, &advice)));
        }
        Ok(None)
    }

    fn show(&mut self, fault: Option<TableFault>) {
        if self.shown.as_ref().map(|(shown, _)| shown) == fault.as_ref() {
            return;
        }

        let kind = &*self.table.kind;
        let Some(fault) = fault else {
            tracing::info!(kind, table = %self.table.table.name, "a table can be written again");
            self.shown = None;
            return;
        };
        tracing::error!(kind, "commits that need it fail: {fault}");
        let handle = self.owner.shards.reporter()(Problem::new(FAILING, None, &fault.to_string(), false));
        self.shown = Some((fault, handle));
    }
}

/// Whether another executor has shards, and does not declare `table` as this one does. An owner's notes show what it
/// declares.
async fn other_release_serves(owner: &Owner, table: &KindTable) -> Result<bool, Error> {
    let unknown = || Error::Unreachable("no leader has named the owners yet".to_owned());
    let routing = owner.shards.routing_table().ok_or_else(unknown)?;

    // One shard of each other executor, with its epoch.
    let mut samples = BTreeMap::new();
    for shard in 0..owner.shards.shard_count() {
        if let Some((other, epoch)) = routing.owner(ShardId(shard)) {
            samples.insert(other.executor, (shard, epoch.get()));
        }
    }
    samples.remove(&owner.shards.executor());

    let shards = Vec::from_iter(samples.values().map(|(shard, _)| *shard));
    let notes = owner.storage.notes(&table.table.name, &shards).await?;
    let is_same_release = |&(shard, epoch): &(u32, u64)| {
        notes.iter().any(|(of_shard, note)| *of_shard == shard && note.epoch == epoch && note.table == table.table)
    };
    Ok(!samples.values().all(is_same_release))
}
