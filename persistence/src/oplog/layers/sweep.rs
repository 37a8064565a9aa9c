//! Deletes objects from blob storage that are in no oplog's list of chunks. Interrupted moves, fenced writers and
//! deleted agents leave them behind.
//!
//! An object is deleted only if no list can ever name it (see [`ObjectPath::is_garbage`]), which needs no clock. A
//! sweep first finds the objects in blob storage, and only then reads the oplog's list of chunks. So it does not miss a
//! chunk that was added to the list in between.
//!
//! If an agent has no record, its objects are kept, because the oplog store may have been wiped or restored.

use super::names::ObjectPath;
use super::{Layered, blobs::Blobs};
use crate::oplog::Error;
use futures::StreamExt;
use leasehold_model::AgentId;
use std::collections::BTreeMap;

/// How many objects are checked at a time.
const BATCH: usize = 512;

/// The most objects that one sweep looks at. It logs a warning if it stops there.
const MAX_OBJECTS: u64 = 100_000;

/// What a sweep did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Swept {
    /// Objects that it saw.
    pub seen: u64,
    /// Those that it deleted.
    pub deleted: u64,
}

impl Layered {
    pub(super) async fn sweep(&self, folder: &str) -> Result<Swept, Error> {
        let mut swept = Swept::default();
        let Some(blobs) = &self.blobs else { return Ok(swept) };
        let mut objects = blobs.list(folder).chunks(BATCH);
        while let Some(batch) = objects.next().await {
            let mut by_agent = BTreeMap::<AgentId, Vec<ObjectPath>>::new();
            for text in batch {
                swept.seen += 1;
                // A path that is not one of ours is left alone.
                if let Some(path) = ObjectPath::parse(&text?) {
                    by_agent.entry(path.agent.clone()).or_default().push(path);
                }
            }

            for (agent, paths) in by_agent {
                swept.deleted += self.delete_garbage(&**blobs, &agent, &paths).await?;
            }

            if swept.seen >= MAX_OBJECTS {
                tracing::warn!(
                    folder,
                    seen = swept.seen,
                    "the archive has more objects than a sweep looks at: leftovers beyond stay"
                );
                break;
            }
        }
        Ok(swept)
    }

    /// Deletes the garbage among an agent's objects, and returns how many that were.
    async fn delete_garbage(&self, blobs: &dyn Blobs, agent: &AgentId, paths: &[ObjectPath]) -> Result<u64, Error> {
        let firsts = || paths.iter().map(|path| path.name.first);
        let Some((least, greatest)) = firsts().min().zip(firsts().max()) else { return Ok(0) };
        let Some(listing) = self.store.listing(agent, least, greatest).await? else { return Ok(0) };
        let mut deleted = 0;
        for path in paths.iter().filter(|path| path.is_garbage(&listing)) {
            blobs.delete(&path.to_string()).await?;
            tracing::debug!(%agent, object = %path, "an object that no list names is deleted");
            deleted += 1;
        }
        Ok(deleted)
    }
}
