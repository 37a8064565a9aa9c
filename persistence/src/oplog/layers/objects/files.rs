//! A folder as blob storage.
//!
//! `object_store` writes a temporary file (`NAME#1`), syncs it, links it into place and syncs its folder. That is not
//! enough for durability: another put may have created a parent folder, or the object itself, and not synced it yet. So
//! this module also syncs the object and all folders above it.

use super::{Begin, Outcome};
use crate::oplog::Error;
use leasehold_model::ClusterName;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

/// The file that marks a folder as an archive. It distinguishes the archive from an empty mount point, or from a folder
/// that was deleted and created again.
const MARK: &str = "leasehold-archive";

/// The folder that the archive's URL names.
#[derive(Debug, Clone)]
pub(super) struct Folder {
    path: PathBuf,
    /// The client. If the folder was missing at the start, the first call that finds it creates the client.
    store: Arc<OnceCell<Arc<LocalFileSystem>>>,
}

impl Folder {
    fn new(path: PathBuf, store: Option<Arc<LocalFileSystem>>) -> Self {
        Self { path, store: Arc::new(OnceCell::new_with(store)) }
    }

    /// Checks that the archive's mark is still there, and returns the client.
    ///
    /// # Errors
    /// If the folder is missing, or is not marked as an archive.
    pub async fn ready(&self) -> Outcome<Arc<dyn ObjectStore>> {
        self.present().await?;
        let path = self.path.clone();
        let opened = async || tokio::task::spawn_blocking(move || opened(&path)).await?.map_err(failed);
        Ok(Arc::clone(self.store.get_or_try_init(opened).await?) as _)
    }

    async fn present(&self) -> Outcome<()> {
        let mark = self.path.join(MARK);
        let there = tokio::task::spawn_blocking(move || fs::symlink_metadata(mark)).await?;
        there.map(drop).map_err(|error| {
            let message = format!("its file {MARK} is not there");
            failed(if error.kind() == io::ErrorKind::NotFound { io::Error::new(error.kind(), message) } else { error })
        })
    }

    /// Syncs `object`, and every folder on the way to it from the archive's root. That includes folders that another
    /// put has created.
    pub async fn sync(&self, object: &Path) -> Outcome<()> {
        let root = self.path.clone();
        let parts: Vec<_> = object.parts().map(|part| part.as_ref().to_owned()).collect();
        let synced = tokio::task::spawn_blocking(move || {
            let mut path = root;
            sync(&path)?;
            for part in parts {
                path.push(part);
                sync(&path)?;
            }
            Ok(())
        });
        synced.await?.map_err(failed)
    }
}

fn failed(source: io::Error) -> object_store::Error {
    object_store::Error::Generic { store: "folder", source: source.into() }
}

fn sync(path: &std::path::Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Creates the folder if it is missing, marks it as an archive, and makes both durable. Returns its canonical path.
fn create_archive(path: &std::path::Path) -> io::Result<PathBuf> {
    let mut existing = path;
    while !existing.exists() {
        let Some(above) = existing.parent() else { break };
        existing = above;
    }

    fs::create_dir_all(path)?;
    for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(existing)) {
        sync(folder)?;
    }

    let path = path.canonicalize()?;
    File::options().create(true).append(true).open(path.join(MARK))?.sync_all()?;
    sync(&path)?;
    Ok(path)
}

/// Runs `ask` on a blocking thread, and waits at most `within`, because calls to a network mount can hang for ever.
async fn run_blocking<T: Send + 'static>(
    path: &std::path::Path,
    within: Duration,
    ask: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let away = |why: &dyn fmt::Display| Error::Unavailable(format!("the archive's folder {}: {why}", path.display()));
    let hangs = "the file system did not answer within";
    let advice = "if a mount hangs there, bring its server back or mount it anew";
    let answered = timeout(within, tokio::task::spawn_blocking(ask)).await;
    answered.map_err(|_| away(&format_args!("{hangs} {within:?}; {advice}")))?.map_err(|error| away(&error))
}

/// Whether the folder at `path` is marked as an archive.
pub(super) async fn is_begun(path: &std::path::Path, within: Duration) -> Result<bool, Error> {
    let mark = path.join(MARK);
    run_blocking(path, within, move || mark.symlink_metadata().is_ok()).await
}

/// Whether the file system at `path` ignores case, which is tested on the mark's name.
///
/// If so, `counter/a` and `counter/A` would share a folder, and the sweep for one would delete the other's objects.
fn folds_case(path: &std::path::Path) -> bool {
    let found = |name: &str| fs::symlink_metadata(path.join(name)).ok().map(|file| (file.dev(), file.ino()));
    found(MARK).is_some_and(|mark| found(&MARK.to_uppercase()) == Some(mark))
}

fn opened(path: &std::path::Path) -> io::Result<Arc<LocalFileSystem>> {
    if folds_case(path) {
        let what = "its file system does not tell upper case from lower case, so that agents like counter/a and counter/A would share \
                    their objects; name a folder on one that does";
        return Err(io::Error::new(io::ErrorKind::Unsupported, what));
    }
    let store = LocalFileSystem::new_with_prefix(path).map_err(io::Error::other)?;
    Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
}

/// Opens the folder at `path`. If it has no archive, `begin` says whether to create one. If none is created, every call
/// fails until the archive exists.
pub(super) async fn open(
    path: &std::path::Path,
    cluster: &ClusterName,
    begin: Begin,
    within: Duration,
) -> Result<Folder, Error> {
    let folder = path.to_owned();
    let found = run_blocking(path, within, move || {
        let found = match begin {
            Begin::IfNone => create_archive(&folder)?,
            Begin::Never => match folder.canonicalize() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Folder::new(folder, None)),
                found => found?,
            },
        };
        let store = opened(&found)?;
        Ok(Folder::new(found, Some(store)))
    });

    let found = match (begin, found.await) {
        (Begin::Never, Err(_)) => return Ok(Folder::new(path.to_owned(), None)),
        (Begin::Never | Begin::IfNone, found) => found?,
    };

    found.map_err(|error: io::Error| {
        let shown = format!("archive file://{} of {cluster}", path.display());
        let advice = "it must be one that the executor's user may write to, or one that can be made";
        let message = format!("{shown}: the folder cannot be used: {error}; {advice}");
        let temporary = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded, io::ErrorKind::ReadOnlyFilesystem];
        if temporary.contains(&error.kind()) { Error::Unavailable(message) } else { Error::Invalid(message) }
    })
}
