//! Deletes objects from blob storage that are in no oplog's list of chunks. Interrupted moves, fenced writers and
//! deleted agents leave them behind.
//!
//! An object is deleted only if no list can ever name it (see [`ObjectPath::is_garbage`]), which needs no clock. A
//! sweep first finds the objects in blob storage, and only then reads the oplog's list of chunks. So it does not miss a
//! chunk that was added to the list in between.
//!
//! If an agent has no record, its objects are kept, because the oplog store may have been wiped or restored.
//!
//! A sweep has no limit of objects or time, because a folder's list has no order in which a later sweep could go on. It
//! needs memory for only one batch, and each of its calls has a deadline.

use super::names::ObjectPath;
use super::{Layered, Listing, blobs::Blobs};
use crate::oplog::Error;
use futures::StreamExt;
use leasehold_model::AgentId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// How many objects are checked at a time.
const BATCH: usize = 512;

/// How long the oplog store may take to list an agent's chunks.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

/// What a sweep did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Swept {
    /// Objects that it saw.
    pub seen: u64,
    /// Those that it deleted.
    pub deleted: u64,
}

impl Layered {
    /// Sweeps all of `folder`. A damaged record or an object that cannot be deleted does not hide the objects behind
    /// it: the sweep goes on, and returns the first such error at its end.
    pub(super) async fn sweep(&self, folder: &str) -> Result<Swept, Error> {
        let mut swept = Swept::default();
        let Some(blobs) = &self.blobs else { return Ok(swept) };
        let mut first_error = None;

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
                let deleted = match self.listing_of(&agent, &paths).await {
                    Ok(Some(listing)) => delete_garbage(&**blobs, &paths, &listing).await,
                    Ok(None) => Ok(0),
                    Err(error @ Error::Corrupt { .. }) => Err(error),
                    Err(error) => return Err(error),
                };
                match deleted {
                    Ok(deleted) => swept.deleted += deleted,
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
        }
        first_error.map_or(Ok(swept), Err)
    }

    /// The part of an agent's list of chunks that could name these objects.
    async fn listing_of(&self, agent: &AgentId, paths: &[ObjectPath]) -> Result<Option<Listing>, Error> {
        let firsts = || paths.iter().map(|path| path.name.first);
        let Some((least, greatest)) = firsts().min().zip(firsts().max()) else { return Ok(None) };

        let listing = timeout(LISTING_TIMEOUT, self.store.listing(agent, least, greatest)).await;
        listing
            .map_err(|_| Error::Unavailable(format!("no list of the chunks of {agent} within {LISTING_TIMEOUT:?}")))?
    }
}

/// Deletes the garbage among an agent's objects, and returns how many that were.
async fn delete_garbage(blobs: &dyn Blobs, paths: &[ObjectPath], listing: &Listing) -> Result<u64, Error> {
    let mut deleted = 0;
    for path in paths.iter().filter(|path| path.is_garbage(listing)) {
        blobs.delete(&path.to_string()).await?;
        tracing::debug!(agent = %path.agent, object = %path, "an object that no list names is deleted");
        deleted += 1;
    }
    Ok(deleted)
}
