//! The identity folders of a unit of `shard-manager up`. They let a restarted unit free the shards of a killed one at
//! once.
//!
//! Each copy of the application gets a new folder, so no start waits for a lock. The folder's name has a hash of the
//! unit's key, by which the next unit finds it. If the identity file in the folder proves that its executor has ended,
//! the next unit deregisters that executor.

use crate::predecessor;
use futures::future::join_all;
use leasehold_actors::identity_file::{Proof, alive_file, prove_end};
use leasehold_actors::identity_folder::{self, IdentityFolder};
use leasehold_actors::temporary;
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

/// The pause between attempts to deregister a predecessor. They go on for up to `PATIENCE`. An attempt can fail because
/// the predecessor is still exiting, or because it was the leader and no new one has been elected yet.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(120);

/// Where the folders of one unit and of its predecessors are.
pub struct UnitFolders {
    /// The directories that may contain the folders. A new folder is created in the first one that is usable.
    parents: Vec<PathBuf>,
    key: String,
}

/// The folder of one copy. Dropping it removes it.
pub struct UnitFolder(IdentityFolder);

impl UnitFolders {
    /// `key` identifies the unit, and must be the same after a restart.
    #[must_use]
    pub fn new(state_folder: Option<PathBuf>, key: String) -> Self {
        let mut parents = Vec::from_iter(state_folder.into_iter().chain([std::env::temp_dir()]));
        parents.dedup();
        Self { parents, key }
    }

    /// Makes a folder. `None` if that is possible nowhere.
    #[must_use]
    pub fn create(&self) -> Option<UnitFolder> {
        let name = temporary::name(&self.key, &uuid::Uuid::new_v4().as_fields().0.to_string());
        for parent in &self.parents {
            match UnitFolder::create(&parent.join(&name)) {
                Ok(folder) => return Some(folder),
                Err(error) => {
                    tracing::info!(folder = %parent.display(), %error, "cannot keep an identity file there; see --state-dir");
                }
            }
        }
        None
    }

    /// Deregisters each earlier executor as crashed, once it is proven to have ended. Folders that are created after
    /// this call are left alone.
    pub fn deregister_predecessors<M: Manager>(&self, leader: M) -> impl Future<Output = ()> + use<M> {
        let prefix = temporary::name(&self.key, "");
        let parents = self.parents.clone();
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
            // A folder that is left after this belongs to a unit that still runs, or its executor's lease will lapse.
            timeout(PATIENCE, join_all(each)).await.ok();

            for parent in parents {
                identity_folder::remove_stale(&parent).await;
            }
        }
    }
}

/// Makes one attempt to deregister the executor of the folder at `path`. Returns `false` if it should be tried again.
async fn try_deregister(path: &Path, leader: &impl Manager) -> bool {
    let Some(folder) = IdentityFolder::lock(path) else { return false };
    let crash = match prove_end(&folder.identity_file()) {
        Ok(Proof::Ended(crash)) => crash,
        Ok(Proof::Alive) => return false,
        unproved @ (Ok(Proof::Missing) | Err(_)) => {
            let folder = path.display();
            let error = unproved.err().map(tracing::field::display);
            tracing::info!(%folder, error, "nothing proves that an earlier executor has ended, so its lease applies");
            return true;
        }
    };

    let executor = crash.executor;
    match leader.deregister(crash).await {
        Ok(()) => tracing::info!(%executor, "an earlier executor has ended, and is deregistered"),
        Err(error) => {
            tracing::debug!(%executor, %error, "an earlier executor was not deregistered");
            // A final refusal usually means that the executor is gone already.
            let is_final = matches!(error, CallError::Refused(refusal) if refusal.class() != Class::Retry);
            if !is_final {
                return false;
            }
        }
    }
    folder.release(true);
    true
}

impl UnitFolder {
    fn create(path: &Path) -> io::Result<Self> {
        // The path must be absolute and UTF-8: the application gets it in JSON, and may change its working directory.
        let path = std::path::absolute(path)?;
        path.to_str().ok_or_else(|| io::Error::other("its path is not UTF-8"))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let Some(folder) = IdentityFolder::lock(&path).map(Self) else {
            return fs::remove_dir(path).and(Err(io::Error::other("a folder there cannot be locked or made private")));
        };

        if Platform::current().is_local(&File::open(&path)?) == Some(false) {
            return Err(io::Error::other("its file system is not known to be local"));
        }
        folder.prepare()?;
        Ok(folder)
    }

    /// Makes the files that an executor needs, and returns the path of its identity file.
    ///
    /// # Errors
    /// An executor could not use the folder now.
    pub fn prepare(&self) -> io::Result<PathBuf> {
        let identity_file = self.0.identity_file();
        for path in [&identity_file, &predecessor::path(&identity_file), &alive_file(&identity_file)] {
            let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
            // A zero byte reads as "no record". Writing it allocates a block now, so that a full disk cannot fail a
            // join.
            if file.metadata()?.len() == 0 {
                file.write_all(&[0])?;
            }
        }
        Ok(identity_file)
    }

    /// Updates the folder's modification time regularly, so that it is not removed as stale just after a kill.
    pub async fn keep_fresh(&self) -> Infallible {
        self.0.keep_fresh().await
    }
}

impl Drop for UnitFolder {
    fn drop(&mut self) {
        self.0.release(true);
    }
}
