//! Exclusive ownership of a database file for the life of a process.
//!
//! The lock is a `flock` on the database file itself, taken before SQLite opens it. It ends with the process, so there
//! is never a stale lock to clean up. It does not conflict with SQLite's own locks, which use `fcntl`.
//!
//! This process must never open and close the file a second time: closing any descriptor of a file silently drops all
//! `fcntl` locks that the process has on it, including SQLite's. So [`HELD`] lists the owned files, and a second
//! attempt is refused without opening the file.

use crate::cluster::Error;
use leasehold_model::poison::abort_or_recover;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::SystemTime;

/// Which file a name leads to: device and inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Identity(u64, u64);

impl From<&Metadata> for Identity {
    fn from(metadata: &Metadata) -> Self {
        Self(metadata.dev(), metadata.ino())
    }
}

/// The files that this process owns. The set is global because `fcntl` locks belong to the whole process.
static HELD: Mutex<BTreeSet<Identity>> = Mutex::new(BTreeSet::new());

fn held() -> MutexGuard<'static, BTreeSet<Identity>> {
    HELD.lock().unwrap_or_else(abort_or_recover)
}

/// Describes the process that owns a store. It is kept in the file `<database>.owner`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OwnerNote {
    pid: u32,
    host: String,
    /// RFC 3339, for people.
    since: String,
    address: Option<String>,
}

impl OwnerNote {
    fn this_process(address: Option<&str>) -> Self {
        Self {
            pid: std::process::id(),
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            since: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            address: address.map(str::to_owned),
        }
    }
}

/// Resolves the symbolic links in `path`. SQLite also keeps its own files beside the resolved path.
fn real(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

/// Resolves `path` and appends `suffix`. All processes get the same result, whichever symbolic link they use.
fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = real(path).into_os_string();
    name.push(suffix);
    PathBuf::from(name)
}

/// The error for a file that is owned already. It names the owner if its note can be read.
fn already_owned(path: &Path) -> Error {
    let note = fs::read(beside(path, ".owner")).ok().and_then(|text| serde_json::from_slice::<OwnerNote>(&text).ok());
    let who = note.map_or_else(
        || "another process, which left no readable note of itself".into(),
        |OwnerNote { pid, host, since, address }| {
            let address = address.map_or(String::new(), |address| format!(", gRPC {address}"));
            format!("process {pid} on {host} since {since}{address}")
        },
    );

    let named = path.display();
    let real = real(path);
    let also = if real == path { String::new() } else { format!(" (that is {})", real.display()) };
    Error::NotOwner(format!("{named}{also} is held by {who}"))
}

/// Converts an error of opening the file: `Incompatible` if the path must be corrected, or else `Unavailable`.
fn unopened(path: &Path, why: &io::Error) -> Error {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    match (why.kind(), folder) {
        (io::ErrorKind::NotFound, Some(folder)) if !folder.exists() => Error::Incompatible(format!(
            "cannot open {}: there is no folder {}; make it, or correct the path",
            path.display(),
            folder.display()
        )),
        (
            io::ErrorKind::NotFound
            | io::ErrorKind::NotADirectory
            | io::ErrorKind::IsADirectory
            | io::ErrorKind::PermissionDenied,
            _,
        ) => Error::Incompatible(format!("cannot open {}: {why}", path.display())),
        _ => Error::Unavailable(format!("cannot open {}: {why}", path.display())),
    }
}

/// Refuses a `path` that is a folder, or whose parent is not one. Other problems show only when the file is opened.
pub(super) fn check_folder(path: &Path) -> Result<(), Error> {
    if path.is_dir() {
        return Err(unopened(path, &io::ErrorKind::IsADirectory.into()));
    }
    let why = match path.parent().map(fs::metadata) {
        Some(Ok(metadata)) if !metadata.is_dir() => io::ErrorKind::NotADirectory,
        Some(Err(why)) if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&why.kind()) => why.kind(),
        Some(Ok(_) | Err(_)) | None => return Ok(()),
    };
    Err(unopened(path, &why.into()))
}

/// Identifies the locked file, so that any thread can check that it is still in place.
#[derive(Debug, Clone)]
pub(super) struct Title {
    path: PathBuf,
    identity: Identity,
}

impl Title {
    /// Checks that the path still leads to the file that is locked. Costs one `stat`.
    ///
    /// # Errors
    /// [`Error::NotOwner`] when it was deleted or replaced: what is written from now on would be lost.
    pub fn check(&self) -> Result<(), Error> {
        let path = self.path.display();
        match fs::metadata(&self.path) {
            Ok(metadata) if Identity::from(&metadata) == self.identity => Ok(()),
            Ok(_) => Err(Error::NotOwner(format!("{path} was replaced by another file"))),
            Err(why) if why.kind() == io::ErrorKind::NotFound => {
                Err(Error::NotOwner(format!("{path} was deleted or moved away")))
            }
            Err(why) => Err(Error::Unavailable(format!("{path}: {why}"))),
        }
    }
}

/// The ownership of a database file. Must outlive every connection of this process to it.
#[derive(Debug)]
pub(super) struct Ownership {
    title: Title,
    /// The file is kept open for its lock. It is `None` only during the drop.
    file: Option<File>,
}

impl Ownership {
    /// Takes the file at `path`, creating it if there is none. `path` is absolute.
    ///
    /// # Errors
    /// [`Error::NotOwner`], which names the owner, if the file is owned already. [`Error::Incompatible`] if the path is
    /// invalid, or this user may not write there. [`Error::Unavailable`] if the file cannot be opened for another
    /// reason.
    pub fn take(path: &Path, address: Option<&str>) -> Result<Self, Error> {
        let unavailable = |why: io::Error| unopened(path, &why);
        let mut held = held();
        if fs::metadata(path).is_ok_and(|metadata| held.contains(&Identity::from(&metadata))) {
            return Err(already_owned(path));
        }

        let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
        let file = file.map_err(unavailable)?;
        match file.try_lock() {
            Ok(()) => {}
            // Closing the file here is harmless: this process does not own it, so SQLite has no lock on it.
            Err(TryLockError::WouldBlock) => return Err(already_owned(path)),
            Err(TryLockError::Error(why)) => return Err(unavailable(why)),
        }

        let identity = Identity::from(&file.metadata().map_err(unavailable)?);
        let title = Title { path: path.to_owned(), identity };
        // The file may have been replaced between opening and locking it.
        title.check()?;
        held.insert(identity);
        drop(held);

        let ownership = Self { title, file: Some(file) };
        ownership.write_note(address);
        Ok(ownership)
    }

    pub const fn title(&self) -> &Title {
        &self.title
    }

    pub fn path(&self) -> &Path {
        &self.title.path
    }

    /// Writes the [`OwnerNote`]. It serves only error messages: the lock does not depend on it.
    fn write_note(&self, address: Option<&str>) {
        let note = serde_json::to_vec(&OwnerNote::this_process(address)).expect("texts and numbers serialize");
        let draft = beside(self.path(), ".owner.new");
        let target = beside(self.path(), ".owner");
        if let Err(error) = fs::write(&draft, note).and_then(|()| fs::rename(&draft, &target)) {
            tracing::warn!(path = %target.display(), %error, "cannot note who holds the store");
        }
    }
}

impl Drop for Ownership {
    fn drop(&mut self) {
        let mut held = held();
        // If the file was replaced, the note may belong to the new file's owner.
        if self.title.check().is_ok() {
            let _ = fs::remove_file(beside(self.path(), ".owner"));
        }
        self.file = None;
        held.remove(&self.title.identity);
    }
}
