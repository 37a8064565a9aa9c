//! Locked files.

use crate::Error;
use rustix::fs::{Mode, OFlags};
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for a holder that is still leaving for an application that has ended.
const PATIENCE: Duration = Duration::from_secs(7);
const POLL: Duration = Duration::from_millis(10);

/// Opens or creates a file, and locks it until it is dropped. `None` if another process keeps it locked.
pub(crate) async fn locked(path: &Path) -> io::Result<Option<File>> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        // Opened anew each time: the last process may have removed it.
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) => sleep(POLL).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(None)
}

/// Keeps a second copy on this machine from joining with the same address. It would replace the first in the cluster, and
/// then fail to open its port.
pub(crate) struct AddressLock {
    path: PathBuf,
    _file: File,
}

impl AddressLock {
    /// `None` without a usable temporary folder. The lock prevents a mistake, and safety does not rest on it.
    pub(crate) async fn take(managers: &str, address: &str) -> Result<Option<Self>, Error> {
        let user = rustix::process::geteuid().as_raw();
        let hash = xxhash_rust::xxh3::xxh3_64(format!("{managers} {address}").as_bytes());
        let path = std::env::temp_dir().join(format!("leasehold-{user}-{hash:016x}.lock"));
        match locked(&path).await {
            Ok(Some(file)) => Ok(Some(Self { path, _file: file })),
            Ok(None) => Err(Error::Rejected(format!(
                "address: another process on this machine has joined as {address}; \
                 each copy, and each worker of a server, needs a port of its own"
            ))),
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "a second copy with this address would not be noticed");
                Ok(None)
            }
        }
    }
}

impl Drop for AddressLock {
    fn drop(&mut self) {
        // One that stays does no harm.
        drop(std::fs::remove_file(&self.path));
    }
}
