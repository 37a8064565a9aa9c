//! The identity folders of a unit of `shard-manager up`, which outlast a kill of that unit.
//!
//! Each copy of the application gets a new folder, so no start waits for a lock. Its name tells the next unit to look at it.

use crate::identity_folder::{self, IdentityFolder};
use crate::{lock, predecessor};
use futures::future::join_all;
use leasehold_actors::identity_file::{Proof, alive_file, prove_end};
use leasehold_model::error::CallError;
use leasehold_model::refusal::Class;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::platform::Platform;
use std::convert::Infallible;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How often and how long a unit tries to deregister a predecessor, which may still be ending, or may have been the leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(120);

/// Where the folders of one unit and of its predecessors are.
pub struct UnitFolders {
    /// The first that can be used gets the new folders.
    parents: Vec<PathBuf>,
    key: String,
}

/// The folder of one copy. Dropping it removes it.
pub struct UnitFolder(IdentityFolder);

impl UnitFolders {
    /// `key` is what a restart of the unit has in common with it.
    #[must_use]
    pub fn new(state_folder: Option<PathBuf>, key: String) -> Self {
        let mut parents = Vec::from_iter(state_folder.into_iter().chain([std::env::temp_dir()]));
        parents.dedup();
        Self { parents, key }
    }

    /// Makes a folder. `None` if that is possible nowhere.
    #[must_use]
    pub fn create(&self) -> Option<UnitFolder> {
        let name = lock::name(&self.key, &uuid::Uuid::new_v4().as_fields().0.to_string());
        self.parents.iter().find_map(|parent| {
            let created = UnitFolder::create(&parent.join(&name));
            if let Err(error) = &created {
                tracing::info!(folder = %parent.display(), %error, "cannot keep an identity file there; see --state-dir");
            }
            created.ok()
        })
    }

    /// Deregisters each earlier executor as crashed, once its end is proved. Only the folders that exist at the call count.
    pub fn deregister_predecessors<M: Manager>(&self, leader: M) -> impl Future<Output = ()> + use<M> {
        let (prefix, parents) = (lock::name(&self.key, ""), self.parents.clone());
        let entries = parents.iter().flat_map(|parent| identity_folder::entries(parent));
        let own = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
        let paths = Vec::from_iter(own.map(|entry| entry.path()));
        async move {
            let leader = &leader;
            let each = paths.into_iter().map(|path| async move {
                while path.exists() && !try_deregister(&path, leader).await {
                    sleep(RETRY_PAUSE).await;
                }
            });
            // What is left belongs to a unit that runs, or waits for its lease.
            timeout(PATIENCE, join_all(each)).await.ok();
            for parent in parents {
                identity_folder::remove_stale(&parent).await;
            }
        }
    }
}

/// Returns whether nothing more can be done for the folder at `path`.
async fn try_deregister(path: &Path, leader: &impl Manager) -> bool {
    let Some(folder) = IdentityFolder::lock(path) else { return false };
    let crash = match prove_end(&folder.identity_file()) {
        Ok(Proof::Ended(crash)) => crash,
        Ok(Proof::Alive) => return false,
        unproved @ (Ok(Proof::Missing) | Err(_)) => {
            let (folder, error) = (path.display(), unproved.err().map(tracing::field::display));
            tracing::info!(%folder, error, "nothing proves that an earlier executor has ended, so its lease applies");
            return true;
        }
    };
    let executor = crash.executor;
    match leader.deregister(crash).await {
        Ok(()) => tracing::info!(%executor, "an earlier executor has ended, and is deregistered"),
        Err(error) => {
            tracing::debug!(%executor, %error, "an earlier executor was not deregistered");
            // After a final refusal, it is usually gone already.
            if !matches!(error, CallError::Refused(refusal) if refusal.class() != Class::Retry) {
                return false;
            }
        }
    }
    folder.release(true);
    true
}

impl UnitFolder {
    fn create(path: &Path) -> io::Result<Self> {
        // The application gets the path in JSON, and may change its own folder.
        let path = std::path::absolute(path)?;
        path.to_str().ok_or_else(|| io::Error::other("its path is not UTF-8"))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let Some(folder) = IdentityFolder::lock(&path).map(Self) else {
            return fs::remove_dir(path).and(Err(io::Error::other("a folder there cannot be locked or made private")));
        };
        if Platform::current().is_local(&File::open(&path)?) == Some(false) {
            return Err(io::Error::other("its file system is not known to be local"));
        }
        folder.prepare().map(|_| folder)
    }

    /// Makes the files that an executor needs, and returns the path of its identity file.
    ///
    /// # Errors
    /// An executor could not use the folder now.
    pub fn prepare(&self) -> io::Result<PathBuf> {
        let identity_file = self.0.identity_file();
        for path in [&identity_file, &predecessor::path(&identity_file), &alive_file(&identity_file)] {
            let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
            // A zero reads as no record. It takes a block now, so that a full disk fails no join.
            if file.metadata()?.len() == 0 {
                file.write_all(&[0])?;
            }
        }
        Ok(identity_file)
    }

    /// Keeps the folder from looking stale just after a kill.
    pub async fn keep_fresh(&self) -> Infallible {
        self.0.keep_fresh().await
    }
}

impl Drop for UnitFolder {
    fn drop(&mut self) {
        self.0.release(true);
    }
}
