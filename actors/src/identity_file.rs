//! A locked file with the process's id and lease key, for quick restarts.
//!
//! Whoever gets the lock knows that the previous process has ended, and can deregister it instead of waiting for its
//! lease. That proof holds only for the same file under the same kernel, so the record names both. A copy is ignored.
//!
//! An application can outlive its holder, and a process its membership. So a unit makes a second file, the *alive file*, on
//! which the application keeps a shared lock until it ends. Children that it forks inherit that lock.

use crate::succession::Wait;
use leasehold_model::ExecutorId;
use leasehold_model::holder::Life;
use leasehold_model::message::LeaseKey;
use leasehold_model::protocol::{Deregistration, Ending};
use leasehold_rpc::platform::Platform;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::fs::{File, Metadata, TryLockError};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Every record is padded to this many bytes, so that one write replaces it.
const RECORD_BYTES: usize = 512;

#[derive(Serialize, Deserialize)]
struct Record {
    /// Boot id, device and inode of the file that this was written to.
    place: String,
    executor: ExecutorId,
    lease_key: [u8; 32],
    /// Whether a successor should wait for the lock.
    #[serde(default)]
    leaving: bool,
    /// The place of the alive file, if the application has locked it. Releases before 0.1.5 do not.
    alive_place: Option<String>,
}

impl Record {
    fn into_crash(self) -> Deregistration {
        let (lease_key, ending) = (LeaseKey(self.lease_key), Ending::Crash { interrupted: None });
        Deregistration { executor: self.executor, lease_key, quotas: None, ending }
    }
}

/// What the process is that locks an identity file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It serves the shards itself.
    Application,
    /// Another process does. That one keeps the alive file open, and has made it the standard input of this one.
    Holder,
}

/// What the locks say of the executor in an identity file.
#[derive(Debug, PartialEq, Eq)]
pub enum Proof {
    /// All its processes have ended.
    Ended(Deregistration),
    /// One of them still exists.
    Locked,
    /// The locks were not taken, or not on these files under this kernel.
    Missing,
}

/// The locked file.
pub struct IdentityFile {
    path: PathBuf,
    file: File,
    place: String,
    alive_place: Option<String>,
    /// The process that held the lock before.
    pub predecessor: Option<Deregistration>,
}

impl IdentityFile {
    /// Opens or creates the file, and locks it until this value is dropped.
    ///
    /// # Errors
    /// It cannot be opened, is not private, has other content, or stays locked.
    pub async fn lock(path: &Path, role: Role, join_timeout: Duration) -> io::Result<Self> {
        let mut wait = Wait::new(path.display(), join_timeout);
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
        let metadata = file.metadata()?;
        // Group access is accepted: Kubernetes adds it to the files of a volume with `fsGroup`.
        if !metadata.is_file() || metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o007 != 0
        {
            return Err(io::Error::other("it holds a secret, so it must be a regular file of this user with mode 600"));
        }
        while !try_lock(&file)? {
            wait.pause(matches!(read(&file), Ok(Some(Record { leaving: true, .. })))).await.map_err(|state| {
                io::Error::other(format!(
                    "a running process has locked it, and {state}; give each process its own file"
                ))
            })?;
        }
        let place = place_of(&metadata);
        let predecessor = read(&file)?.filter(|record| record.place == place).map(Record::into_crash);
        let alive_place = lock_alive_file(path, role).unwrap_or_else(|error| {
            tracing::warn!(path = %alive_file(path).display(), %error, "cannot lock it; a restart of the unit will wait for the lease");
            None
        });
        Ok(Self { path: path.to_owned(), file, place, alive_place, predecessor })
    }

    /// Records `life`. There is no sync, because the record is void after a reboot.
    pub fn record(&self, life: &Life) {
        let Life { executor, lease_key, .. } = life;
        let (place, alive_place) = (self.place.clone(), self.alive_place.clone());
        self.write(&Record { place, alive_place, executor: *executor, lease_key: lease_key.0, leaving: false });
    }

    /// Tells a successor to wait.
    pub fn mark_leaving(&self) {
        match read(&self.file) {
            Ok(record) => record.into_iter().for_each(|record| self.write(&Record { leaving: true, ..record })),
            Err(error) => tracing::warn!(path = %self.path.display(), %error, "cannot tell a successor to wait"),
        }
    }

    fn write(&self, record: &Record) {
        let text = serde_json::to_string(record).expect("a record has only strings and numbers");
        if let Err(error) = self.file.write_all_at(format!("{text:RECORD_BYTES$}").as_bytes(), 0) {
            let path = self.path.display();
            tracing::warn!(%path, %error, "cannot write the identity file; a restart after a crash will wait for the lease");
        }
    }
}

/// Where the alive file of `identity_file` is. The Python and TypeScript packages know this name too.
#[must_use]
pub fn alive_file(identity_file: &Path) -> PathBuf {
    identity_file.with_added_extension("alive")
}

/// U16: looks whether the executor in `identity_file` has ended, without waiting and without process ids.
///
/// # Errors
/// One of the two files is missing or cannot be read.
pub fn prove_end(identity_file: &Path) -> io::Result<Proof> {
    let open = |path: &Path| File::options().read(true).write(true).open(path);
    let (identity, alive) = (open(identity_file)?, open(&alive_file(identity_file))?);
    if !try_lock(&identity)? || !try_lock(&alive)? {
        return Ok(Proof::Locked);
    }
    let (place, alive_place) = (place_of(&identity.metadata()?), Some(place_of(&alive.metadata()?)));
    let record = read(&identity)?.filter(|record| record.place == place && record.alive_place == alive_place);
    Ok(record.map_or(Proof::Missing, |record| Proof::Ended(record.into_crash())))
}

/// Returns the place of the alive file, if there is one and the application has it open.
fn lock_alive_file(identity_file: &Path, role: Role) -> io::Result<Option<String>> {
    let opened = match File::open(alive_file(identity_file)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let place = place_of(&opened.metadata()?);
    let file = match role {
        Role::Application => opened,
        // A lock belongs to the open file, so it lasts until both processes have ended.
        Role::Holder => io::stdin().as_fd().try_clone_to_owned()?.into(),
    };
    if place_of(&file.metadata()?) != place {
        return Ok(None);
    }
    file.try_lock_shared()?;
    std::mem::forget(file);
    Ok(Some(place))
}

/// Where the boot is not known, no two places match, and a restart after a crash waits for the lease.
fn place_of(file: &Metadata) -> String {
    let boot = Platform::current().boot_id().unwrap_or_else(|| rand::random::<u128>().to_string());
    format!("{boot}/{}/{}", file.dev(), file.ino())
}

fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn read(mut file: &File) -> io::Result<Option<Record>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(RECORD_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    // A power failure can leave zeros in place of a record.
    if bytes.len() <= RECORD_BYTES && bytes.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let foreign = |_| io::Error::other("it is not an identity file; remove it or choose another path");
    serde_json::from_slice(&bytes).map(Some).map_err(foreign)
}
