//! The default place of the identity file, for a Rust executor and for a holder that its application has started.
//!
//! The identity file lets a new process free the shards of a killed one at once. So it lives in a private temporary
//! folder, whose name the next process of the same member can compute. The folder is locked while it is in use.
//!
//! Removing an identity file is always safe: the shards then stay unserved until the lease lapses.

use crate::temporary;
use rustix::fs::{Mode, OFlags};
use std::convert::Infallible;
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::net::UnixStream;

/// The most folders for one member. A process that starts while its predecessor still runs needs a second one.
const MAX_FOLDERS: usize = 4;
const TOUCH_EVERY: Duration = Duration::from_secs(600);
/// A folder or an address lock that no process has used for this long is removed.
const STALE_AFTER: Duration = Duration::from_secs(3600);
/// The name of a symlink in the folder that points to the holder's socket. It lets a later holder find and remove the
/// socket that a killed holder has left behind.
const SOCKET_LINK: &str = "socket";

/// A folder for one identity file, locked until this value is dropped.
pub struct IdentityFolder {
    path: PathBuf,
    lock: File,
}

impl IdentityFolder {
    /// Takes a folder of the member `key`, if possible one that a killed process has left.
    ///
    /// # Errors
    /// The temporary folder cannot be written, or none of the member's folders is free.
    pub fn take(key: &str) -> io::Result<Self> {
        let mut paths = Vec::from_iter((0..MAX_FOLDERS).map(|number| temporary::path(key, &number.to_string())));
        paths.sort_by_cached_key(|path| !path.exists());

        for path in paths {
            ignoring(ErrorKind::AlreadyExists, DirBuilder::new().mode(0o700).create(&path))?;
            if let Some(folder) = Self::lock(&path) {
                return Ok(folder);
            }
        }
        Err(io::Error::other("each of its folders is in use or not private"))
    }

    /// Records where a holder's `socket` is, and removes the socket of a killed holder that had this folder.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub async fn link_socket(&self, socket: &Path) -> io::Result<()> {
        remove_dead_socket(&self.path).await;
        ignoring(ErrorKind::NotFound, fs::remove_file(self.path.join(SOCKET_LINK)))?;
        symlink(std::path::absolute(socket)?, self.path.join(SOCKET_LINK))
    }

    /// Locks an existing folder. `None` if it is in use or not private.
    #[must_use]
    pub fn lock(path: &Path) -> Option<Self> {
        Some(Self { lock: lock_private(path)?, path: path.to_owned() })
    }

    /// Where the identity file is.
    #[must_use]
    pub fn identity_file(&self) -> PathBuf {
        self.path.join("identity")
    }

    /// Removes the identity file. The last process's shards can then not be freed before its lease lapses.
    ///
    /// # Errors
    /// The file exists, and cannot be removed.
    pub fn forget_identity(&self) -> io::Result<()> {
        ignoring(ErrorKind::NotFound, fs::remove_file(self.identity_file()))
    }

    /// Updates the folder's modification time regularly. Otherwise, if the process is killed, its folder could be
    /// removed as stale before a successor has used it.
    pub async fn keep_fresh(&self) -> Infallible {
        loop {
            if let Err(error) = self.lock.set_modified(SystemTime::now()) {
                tracing::debug!(path = %self.path.display(), %error, "cannot touch the identity folder");
            }
            tokio::time::sleep(TOUCH_EVERY).await;
        }
    }

    /// Removes the folder. If this process has never joined, a predecessor's identity stays for the next one to use.
    pub fn release(&self, has_joined: bool) {
        let is_needed = !has_joined && self.identity_file().exists();
        // The lock is checked again, because a cleaner may have removed the folder. The path may then be another
        // process's.
        if !is_needed && temporary::try_lock(&self.lock, &self.path).unwrap_or(false) {
            remove(&self.path);
        }
    }
}

/// All entries of `parent`, since a limit would hide the same ones at each start. A folder that cannot be read counts
/// as empty.
pub fn entries(parent: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(parent).into_iter().flatten().flatten()
}

/// Removes the folders and address locks of killed processes that never came back.
pub async fn remove_stale(parent: &Path) {
    let prefix = temporary::prefix();
    for entry in entries(parent) {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_str().and_then(|name| name.strip_prefix(&prefix)).is_some_and(is_ours)
            && age() > Some(STALE_AFTER)
            && let Some(_lock) = lock_private(&entry.path())
        {
            remove_dead_socket(&entry.path()).await;
            remove(&entry.path());
        }
    }
}

/// Whether the rest of a name, after [`temporary::prefix`], has the form that we give it.
fn is_ours(ending: &str) -> bool {
    ending.split_once('.').is_some_and(|(hash, extension)| {
        let is_hash = hash.len() == 16 && u64::from_str_radix(hash, 16).is_ok();
        is_hash && (extension == "lock" || extension.parse::<usize>().is_ok())
    })
}

/// Opens and locks `path`. `None` if it is in use, or not this user's alone: anybody can take a name in the temporary
/// folder.
fn lock_private(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let metadata = file.metadata().ok()?;
    let is_private = metadata.uid() == rustix::process::geteuid().as_raw() && metadata.mode() & 0o077 == 0;
    if is_private && temporary::try_lock(&file, path).ok()? { Some(file) } else { None }
}

/// Removes the socket that a killed holder has left behind, and the socket's folder.
async fn remove_dead_socket(folder: &Path) {
    if let Ok(socket) = fs::read_link(folder.join(SOCKET_LINK))
        && fs::symlink_metadata(&socket).is_ok_and(|it| it.file_type().is_socket())
        && UnixStream::connect(&socket).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        remove(&socket);
        if let Some(parent) = socket.parent() {
            // This fails if the folder has other files, and then it should stay.
            drop(fs::remove_dir(parent));
        }
    }
}

fn remove(path: &Path) {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    if let Err(error) = removed {
        tracing::debug!(path = %path.display(), %error, "cannot remove a temporary file");
    }
}

fn ignoring(kind: ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}
