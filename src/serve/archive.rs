//! Sets up the archive of an executor's oplogs from its configuration.
//!
//! Old oplog entries can move to an archive: either a list in the oplog store, or blobs in a folder or in S3. A wrong
//! setting stops the start. An archive that is only unavailable does not.

use crate::cli::{Exit, Failure};
use leasehold_agents::agent_event::ArchivePolicy;
use leasehold_agents::archiver::Archiver;
use leasehold_config::{Archive, ArchiveTo, BlobStorage, ExecutorConfig};
use leasehold_model::ClusterName;
use leasehold_model::archive::ArchiveUrl;
use leasehold_persistence::oplog::layers::objects::{Begin, Credentials, ObjectBlobs, Settings};
use leasehold_persistence::oplog::layers::{ChunkStore, Layered};
use leasehold_persistence::oplog::{Error, OplogStore};
use std::sync::Arc;

/// The store that agents read and write, and the archiver that moves their old entries, if archiving is on.
pub(crate) struct Layers {
    pub store: Arc<dyn OplogStore>,
    pub archiver: Option<Archiver>,
}

/// Combines `store` with the archive that `config` names. Entries that were archived earlier stay readable, even if
/// `oplog.archive.to` has changed since.
///
/// # Errors
/// Exit code 78 if the archive can never be used as it is configured.
pub(crate) async fn layered(config: &ExecutorConfig, store: Arc<dyn ChunkStore>) -> Result<Layers, Failure> {
    let archive = &config.oplog.archive;
    let blobs = match &archive.blobs {
        Some(storage) => {
            let begin = may_begin(&*store, storage).await?;
            let blobs = open_blobs(&config.cluster, storage, begin).await?;
            Some((blobs, storage))
        }
        None => None,
    };

    let layered = match (archive.to, blobs) {
        (ArchiveTo::Blobs, Some((blobs, storage))) => {
            check(&blobs, storage).await?;
            Layered::in_blobs(store, Arc::new(blobs))
        }
        // The configuration refuses `to = blobs` without a URL, so that case does not occur here.
        (ArchiveTo::None | ArchiveTo::List | ArchiveTo::Blobs, blobs) => match blobs {
            Some((blobs, _)) => Layered::in_list(store).reading(Arc::new(blobs)),
            None => Layered::in_list(store),
        },
    };

    let layered = Arc::new(layered);
    let archiver = (archive.to != ArchiveTo::None).then(|| Archiver::new(Arc::clone(&layered) as _));
    Ok(Layers { store: layered, archiver })
}

/// When entries move to the archive, or `None` if archiving is off.
pub(crate) fn policy(config: &ExecutorConfig) -> Option<ArchivePolicy> {
    let Archive { to, after_entries, after_age, .. } = config.oplog.archive;
    (to != ArchiveTo::None).then_some(ArchivePolicy { after_entries, after_age })
}

/// Whether a new archive may be created if none is found.
///
/// This is forbidden if the oplog store refers to archived objects. An archive must then exist already, and is probably
/// just not mounted.
async fn may_begin(store: &dyn ChunkStore, storage: &BlobStorage) -> Result<Begin, Failure> {
    // An error may come from a mount that hangs, and so does not show that there is no archive.
    if ObjectBlobs::is_begun(&storage.url, storage.request_timeout).await != Ok(false) {
        return Ok(Begin::Never);
    }
    let listed = store.has_objects().await.map_err(|error| refused(storage, &error))?;
    Ok(if listed { Begin::Never } else { Begin::IfNone })
}

/// Refuses invalid S3 settings, without calling S3.
pub(crate) async fn check_settings(config: &ExecutorConfig) -> Result<(), Failure> {
    match &config.oplog.archive.blobs {
        Some(storage @ BlobStorage { url: ArchiveUrl::S3 { .. }, .. }) => {
            open_blobs(&config.cluster, storage, Begin::Never).await.map(drop)
        }
        // A folder can only be checked by using it.
        Some(BlobStorage { url: ArchiveUrl::Files(_), .. }) | None => Ok(()),
    }
}

/// The blob storage of `cluster`. S3 is not called yet.
///
/// # Errors
/// Exit code 78 if it can never be used as it is configured, 75 if its folder may be usable later.
pub(crate) async fn open_blobs(
    cluster: &ClusterName,
    storage: &BlobStorage,
    begin: Begin,
) -> Result<ObjectBlobs, Failure> {
    let credentials = storage.credentials_file.clone().map_or(Credentials::Environment, Credentials::File);
    let settings = Settings {
        endpoint: storage.endpoint.clone(),
        region: storage.region.clone(),
        credentials,
        ca_file: storage.ca_file.clone(),
        allow_http: storage.allow_http,
        request_timeout: storage.request_timeout,
    };
    ObjectBlobs::open_or(begin, &storage.url, cluster, &settings).await.map_err(|error| refused(storage, &error))
}

fn refused(storage: &BlobStorage, error: &Error) -> Failure {
    let exit = match error {
        Error::Invalid(_) => Exit::BadConfiguration,
        Error::Corrupt { .. } => Exit::Failed,
        Error::Fenced { .. } | Error::IndexConflict { .. } | Error::Unavailable(_) | Error::Unknown(_) => {
            Exit::TryAgain
        }
    };
    Failure::new(exit, format!("oplog.archive.url = {}: {error}", storage.url))
}

/// Tries the blob storage out, so that a wrong key or bucket shows at the start and not when the first entry moves.
async fn check(blobs: &ObjectBlobs, storage: &BlobStorage) -> Result<(), Failure> {
    match blobs.check().await {
        Ok(()) => {
            tracing::info!(url = %storage.url, "entries are archived there");
            Ok(())
        }
        Err(error @ (Error::Invalid(_) | Error::Corrupt { .. })) => Err(refused(storage, &error)),
        Err(
            error @ (Error::Unavailable(_) | Error::Unknown(_) | Error::Fenced { .. } | Error::IndexConflict { .. }),
        ) => {
            let url = &storage.url;
            tracing::warn!(%url, %error, "the archive cannot be used now: entries stay where they are until it can be");
            Ok(())
        }
    }
}
