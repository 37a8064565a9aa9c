//! Where a child keeps its identity file by default: a private folder that the next process of the same name finds.
//!
//! The folder is locked while it is in use. Removing an identity file is always safe: the shards then wait for the lease.

use crate::{lock, predecessor};
use rustix::fs::{Mode, OFlags};
use std::convert::Infallible;
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::net::UnixStream;

/// Folders for one name. A process that replaces a running one needs another.
const MAX_FOLDERS: usize = 4;
const TOUCH_EVERY: Duration = Duration::from_secs(600);
/// What no holder has used for this long is removed.
const STALE_AFTER: Duration = Duration::from_secs(3600);
/// Entries of the temporary folder that one start looks at.
const MAX_SCANNED: usize = 50_000;
/// A link to the holder's socket, which a killed holder leaves behind.
const SOCKET_LINK: &str = "socket";

pub(crate) struct IdentityFolder {
    path: PathBuf,
    lock: File,
}

impl IdentityFolder {
    /// Takes a folder of the member `key`, if possible one that a killed process has left.
    pub(crate) async fn take(key: &str, socket: &Path) -> io::Result<Self> {
        let mut paths = Vec::from_iter((0..MAX_FOLDERS).map(|number| lock::temporary(key, &number.to_string())));
        paths.sort_by_cached_key(|path| !path.exists());
        for path in paths {
            ignoring(ErrorKind::AlreadyExists, DirBuilder::new().mode(0o700).create(&path))?;
            let Some(folder) = Self::lock(&path) else { continue };
            // S1: without this file, nothing says which application may still serve under that identity.
            if !predecessor::path(&folder.identity_file()).exists() {
                folder.forget_identity()?;
            }
            remove_dead_socket(&folder.path).await;
            ignoring(ErrorKind::NotFound, fs::remove_file(folder.path.join(SOCKET_LINK)))?;
            symlink(std::path::absolute(socket)?, folder.path.join(SOCKET_LINK))?;
            return Ok(folder);
        }
        Err(io::Error::other("each of its folders is in use or not private"))
    }

    /// `None` if it is in use or not private.
    pub(crate) fn lock(path: &Path) -> Option<Self> {
        Some(Self { lock: lock_private(path)?, path: path.to_owned() })
    }

    pub(crate) fn identity_file(&self) -> PathBuf {
        self.path.join("identity")
    }

    /// Gives up the means to free the last process's shards early.
    pub(crate) fn forget_identity(&self) -> io::Result<()> {
        ignoring(ErrorKind::NotFound, fs::remove_file(self.identity_file()))
    }

    /// Keeps the folder's time recent, so that it does not look stale just after a kill.
    pub(crate) async fn keep_fresh(&self) -> Infallible {
        loop {
            if let Err(error) = self.lock.set_modified(SystemTime::now()) {
                tracing::debug!(path = %self.path.display(), %error, "cannot touch the identity folder");
            }
            tokio::time::sleep(TOUCH_EVERY).await;
        }
    }

    /// Removes the folder, unless it has an identity that a successor can use.
    pub(crate) fn release(&self, has_joined: bool) {
        // A cleaner may have removed this folder, and then the path may be another holder's.
        if (has_joined || !self.identity_file().exists()) && lock::try_lock(&self.lock, &self.path).unwrap_or(false) {
            remove(&self.path);
        }
    }
}

/// As much of `parent` as one start looks at. A folder that cannot be read counts as empty.
pub(crate) fn entries(parent: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(parent).into_iter().flatten().take(MAX_SCANNED).flatten()
}

/// Removes the folders and address locks of killed processes that never came back.
pub(crate) async fn remove_stale(parent: &Path) {
    let prefix = lock::prefix();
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

/// Whether a holder can have made a name that ends like this.
fn is_ours(ending: &str) -> bool {
    ending.split_once('.').is_some_and(|(hash, extension)| {
        let is_hash = hash.len() == 16 && u64::from_str_radix(hash, 16).is_ok();
        is_hash && (extension == "lock" || extension.parse::<usize>().is_ok())
    })
}

/// `None` if it is in use or not this user's alone. Anybody can take a name in the temporary folder.
fn lock_private(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let metadata = file.metadata().ok()?;
    let is_private = metadata.uid() == rustix::process::geteuid().as_raw() && metadata.mode() & 0o077 == 0;
    (is_private && lock::try_lock(&file, path).ok()?).then_some(file)
}

/// Does for a killed holder what it would have done at its end.
async fn remove_dead_socket(folder: &Path) {
    if let Ok(socket) = fs::read_link(folder.join(SOCKET_LINK))
        && fs::symlink_metadata(&socket).is_ok_and(|it| it.file_type().is_socket())
        && UnixStream::connect(&socket).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        remove(&socket);
        // A folder with other files stays.
        drop(socket.parent().map(fs::remove_dir));
    }
}

fn remove(path: &Path) {
    if let Err(error) = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        tracing::debug!(path = %path.display(), %error, "cannot remove a temporary file");
    }
}

fn ignoring(kind: ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}
