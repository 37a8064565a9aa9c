//! File locks, by which holders on one machine notice each other.

use crate::Error;
use leasehold_actors::succession::Wait;
use leasehold_actors::temporary::{self, try_lock};
use rustix::fs::{Mode, OFlags};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Opens or creates a file, and locks it. While another process has the lock, `wait` decides how long to try.
///
/// If the wait is given up, the inner error describes the state of that other process, as a phrase for an error
/// message. `is_leaving` reads from the file whether that process is leaving.
pub(crate) async fn locked(
    path: &Path,
    mut wait: Wait,
    is_leaving: impl Fn(&File) -> bool,
) -> io::Result<Result<File, &'static str>> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    loop {
        // The file is opened anew each time, because the last process may have removed it.
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
        if try_lock(&file, path)? {
            return Ok(Ok(file));
        }
        if let Err(state) = wait.pause(is_leaving(&file)).await {
            return Ok(Err(state));
        }
    }
}

/// Keeps two processes on this machine from joining with one address, such as workers that share their server's port.
/// The file is empty until its process begins to leave.
pub(crate) struct AddressLock {
    path: PathBuf,
    file: File,
}

impl AddressLock {
    /// Takes the lock for `address`. `None` if the temporary folder cannot be used, which is harmless: the lock only
    /// reports a mistake, and safety does not rest on it.
    pub(crate) async fn take(managers: &str, address: &str, join_timeout: Duration) -> Result<Option<Self>, Error> {
        let path = temporary::path(&format!("{managers} {address}"), "lock");
        let is_leaving = |file: &File| file.metadata().is_ok_and(|it| it.len() > 0);
        let emptied = match locked(&path, Wait::new(address, join_timeout), is_leaving).await {
            Ok(Ok(file)) => file.set_len(0).map(|()| file),
            Ok(Err(state)) => {
                return Err(Error::Rejected(format!(
                    "address: another process on this machine has joined as {address}, and {state}; \
                     each copy, and each worker of a server, needs a port of its own. \
                     Under `shard-manager up`, run one worker and set --copies"
                )));
            }
            Err(error) => Err(error),
        };

        if let Err(error) = &emptied {
            tracing::debug!(path = %path.display(), %error, "a second copy with this address would not be noticed");
        }
        Ok(emptied.ok().map(|file| Self { path, file }))
    }

    /// Marks the file to show that this process is leaving, so that a successor waits for the lock.
    pub(crate) fn mark_leaving(&self) {
        if let Err(error) = self.file.write_all_at(b"leaving\n", 0) {
            tracing::warn!(path = %self.path.display(), %error, "cannot tell a successor to wait");
        }
    }
}

impl Drop for AddressLock {
    fn drop(&mut self) {
        // A file that cannot be removed does no harm, because its lock ends with this process.
        drop(fs::remove_file(&self.path));
    }
}
