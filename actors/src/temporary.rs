//! The names of this user's entries in the temporary folder, and how one is locked although a cleaner may remove it.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How the names of this user's entries begin.
pub(crate) fn prefix() -> String {
    format!("leasehold-{}-", rustix::process::geteuid().as_raw())
}

/// The name of this user's entry for `key`.
#[must_use]
pub fn name(key: &str, extension: &str) -> String {
    format!("{}{:016x}.{extension}", prefix(), xxhash_rust::xxh3::xxh3_64(key.as_bytes()))
}

/// This user's entry for `key` in the temporary folder.
#[must_use]
pub fn path(key: &str, extension: &str) -> PathBuf {
    std::env::temp_dir().join(name(key, extension))
}

/// Locks `file` until it is closed. `false` if another process has locked it, or has removed it since it was opened.
///
/// # Errors
/// The file system has no locks.
pub fn try_lock(file: &File, path: &Path) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => {
            let locked = file.metadata()?;
            Ok(fs::symlink_metadata(path).is_ok_and(|it| it.ino() == locked.ino()))
        }
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
