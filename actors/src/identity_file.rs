//! A locked file with the process's id and lease key, for quick restarts.
//!
//! A process that gets the lock knows that the previous process has ended, and can deregister it instead of waiting for
//! its lease. That proof holds only for the same file under the same kernel, so the record names both. A copy of the
//! file is ignored. So is a file on a file system that is not known to be local.
//!
//! A free lock does not prove that the application has ended. The application can outlive its *holder*, the helper
//! process that keeps its lease, and a process can keep running after it has left the cluster. So a *unit*
//! (`shard-manager up` or `dev`) makes a second file, the *alive file*. The application keeps a shared lock on that
//! file until it ends.
//!
//! A process also loses a lock if it closes the descriptor. So the record names the processes too, and a free lock proves
//! nothing while its process still runs.

use crate::succession::Wait;
use leasehold_model::ExecutorId;
use leasehold_model::holder::Life;
use leasehold_model::message::LeaseKey;
use leasehold_model::protocol::{Deregistration, Ending};
use leasehold_rpc::platform::{Platform, ProcessId};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Every record is padded to this many bytes, so that one write replaces it. Released versions read no more than this.
const RECORD_BYTES: usize = 512;

#[derive(Serialize, Deserialize)]
struct Record {
    /// The *place* of the file that this record was written to: the boot id, and the file's device and inode.
    place: String,
    executor: ExecutorId,
    lease_key: [u8; 32],
    /// Whether a successor should wait for the lock.
    #[serde(default)]
    leaving: bool,
    /// The place of the alive file, if the application has locked it. Releases before 0.1.5 do not lock it.
    alive_place: Option<String>,
    /// The process that has locked this file. Releases before 0.1.6 name no process, so for their records a free lock
    /// is proof enough.
    writer: Option<ProcessId>,
    /// The process that serves the shards, if it is known. Without a holder, that is the writer.
    application: Option<ProcessId>,
}

impl Record {
    fn into_crash(self) -> Deregistration {
        let lease_key = LeaseKey(self.lease_key);
        let ending = Ending::Crash { interrupted: None };
        Deregistration { executor: self.executor, lease_key, quotas: None, ending }
    }
}

/// What is known of the executor in an identity file.
#[derive(Debug, PartialEq, Eq)]
pub enum Proof {
    /// All its processes have ended.
    Ended(Deregistration),
    /// One of them may still run.
    Alive,
    /// Nothing can be proved. Either the locks were never taken, or they were taken on other files or under another
    /// kernel, or the files are not local.
    Missing,
}

/// The locked file.
pub struct IdentityFile {
    path: PathBuf,
    file: File,
    place: String,
    alive_place: Option<String>,
    writer: ProcessId,
    application: Option<ProcessId>,
    /// The executor that held the lock before, if its end is proved.
    pub predecessor: Option<Deregistration>,
}

impl IdentityFile {
    /// Opens or creates the file, and locks it until this value is dropped.
    ///
    /// `application` is the PID of the process that serves the shards. If that is another process, this process is its
    /// holder.
    ///
    /// # Errors
    /// It cannot be opened, is not private, has other content, or stays locked.
    pub async fn lock(path: &Path, application: Option<u32>, join_timeout: Duration) -> io::Result<Self> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);

        let metadata = file.metadata()?;
        // Group access is accepted: Kubernetes adds it to the files of a volume with `fsGroup`.
        if !metadata.is_file() || metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o007 != 0
        {
            return Err(io::Error::other("it holds a secret, so it must be a regular file of this user with mode 600"));
        }

        let mut wait = Wait::new(path.display(), join_timeout);
        while !try_lock(&file)? {
            let is_leaving = matches!(read(&file), Ok(Some(Record { leaving: true, .. })));
            wait.pause(is_leaving).await.map_err(|state| {
                io::Error::other(format!(
                    "a running process has locked it, and {state}; give each process its own file"
                ))
            })?;
        }

        if Platform::current().is_local(&file) == Some(false) {
            tracing::warn!(path = %path.display(), "the identity file is not on a known local file system; a restart after a crash will wait for the lease");
        }
        let place = place_of(&file)?;
        let writer = ProcessId::of(std::process::id());
        let predecessor = find_predecessor(&file, &place, &writer)?;

        let is_holder = application != Some(std::process::id());
        let alive_place = lock_alive_file(path, is_holder).unwrap_or_else(|error| {
            tracing::warn!(path = %alive_file(path).display(), %error, "cannot lock it; a restart of the unit will wait for the lease");
            None
        });
        let application = application.map(ProcessId::of);
        Ok(Self { path: path.to_owned(), file, place, alive_place, writer, application, predecessor })
    }

    /// Records `life`. The file is not synced to disk, because the record is ignored after a reboot anyway.
    pub fn record(&self, life: &Life) {
        self.write(&Record {
            place: self.place.clone(),
            executor: life.executor,
            lease_key: life.lease_key.0,
            leaving: false,
            alive_place: self.alive_place.clone(),
            writer: Some(self.writer.clone()),
            application: self.application.clone(),
        });
    }

    /// Tells a successor to wait.
    pub fn mark_leaving(&self) {
        match read(&self.file) {
            Ok(Some(record)) => self.write(&Record { leaving: true, ..record }),
            Ok(None) => {}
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

/// Checks, without waiting, whether all processes of the executor in `identity_file` have ended.
///
/// # Errors
/// One of the two files is missing or cannot be read.
pub fn prove_end(identity_file: &Path) -> io::Result<Proof> {
    let open = |path: &Path| File::options().read(true).write(true).open(path);
    let identity = open(identity_file)?;
    let alive = open(&alive_file(identity_file))?;
    if !try_lock(&identity)? || !try_lock(&alive)? {
        return Ok(Proof::Alive);
    }

    let Some(record) = read(&identity)? else { return Ok(Proof::Missing) };
    if record.place != place_of(&identity)? || record.alive_place != Some(place_of(&alive)?) {
        return Ok(Proof::Missing);
    }

    if record.writer.iter().chain(&record.application).any(ProcessId::may_run_here) {
        return Ok(Proof::Alive);
    }
    Ok(Proof::Ended(record.into_crash()))
}

/// The executor in the `file` that this process has just locked, if the process that wrote it has ended.
///
/// The application in the record may still run, because it may be starting a replacement for its holder. That is not
/// checked here: the holder waits for the application separately.
fn find_predecessor(file: &File, place: &str, own: &ProcessId) -> io::Result<Option<Deregistration>> {
    let Some(record) = read(file)? else { return Ok(None) };
    if record.place != place {
        return Ok(None);
    }

    // If the writer is this very process, it is joining again. Its earlier executor has ended, because the process
    // unlocked the file only after that executor's last callback.
    if record.writer.as_ref().is_some_and(|writer| writer != own && writer.may_run_here()) {
        tracing::info!(executor = %record.executor, "an earlier executor's process still runs, so its lease applies");
        return Ok(None);
    }
    Ok(Some(record.into_crash()))
}

/// Takes a shared lock on the alive file for the rest of this process's life, and returns the file's place.
///
/// Returns `None` if there is no alive file, or if the application does not have it open.
fn lock_alive_file(identity_file: &Path, is_holder: bool) -> io::Result<Option<String>> {
    let opened = match File::open(alive_file(identity_file)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let place = place_of(&opened)?;

    // An application makes the alive file the standard input of its holder. A lock belongs to the open file, so it
    // lasts until both processes have closed the file.
    let file = if is_holder { io::stdin().as_fd().try_clone_to_owned()?.into() } else { opened };
    if place_of(&file)? != place {
        return Ok(None);
    }

    file.try_lock_shared()?;
    std::mem::forget(file);
    Ok(Some(place))
}

/// Identifies a file under this kernel. If a lock on the file would prove nothing, the result is random, so that it
/// matches no record.
fn place_of(file: &File) -> io::Result<String> {
    let platform = Platform::current();
    let metadata = file.metadata()?;
    match platform.boot_id() {
        Some(boot) if platform.is_local(file) == Some(true) => {
            Ok(format!("{boot}/{}/{}", metadata.dev(), metadata.ino()))
        }
        Some(_) | None => Ok(rand::random::<u128>().to_string()),
    }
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

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::os::unix::fs::OpenOptionsExt;
    use std::process::{Child, Command, Stdio};
    use tempfile::TempDir;

    const EXECUTOR: &str = "00000000-0000-0000-0000-000000000001";

    /// The two files of an executor, with free locks.
    struct Files {
        identity: PathBuf,
        _folder: TempDir,
    }

    impl Files {
        /// The record is that of 0.1.5, with the further fields in `processes`.
        fn naming(processes: Value) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let identity = folder.path().join("identity");
            let create = |path: &Path| File::options().write(true).create_new(true).mode(0o600).open(path).unwrap();
            let file = create(&identity);
            let alive = create(&alive_file(&identity));

            let mut record = processes;
            record["place"] = json!(place_of(&file).unwrap());
            record["alive_place"] = json!(place_of(&alive).unwrap());
            record["executor"] = json!(EXECUTOR);
            record["lease_key"] = json!(vec![7; 32]);
            serde_json::to_writer(file, &record).unwrap();
            Self { identity, _folder: folder }
        }

        fn prove_end(&self) -> Proof {
            prove_end(&self.identity).unwrap()
        }

        async fn has_predecessor(&self) -> bool {
            IdentityFile::lock(&self.identity, None, Duration::ZERO).await.unwrap().predecessor.is_some()
        }
    }

    fn start() -> Child {
        Command::new("cat").stdin(Stdio::piped()).spawn().unwrap()
    }

    #[test]
    fn u16_free_locks_prove_no_end_while_a_recorded_process_lives() {
        for field in ["writer", "application"] {
            let mut child = start();
            let files = Files::naming(json!({field: ProcessId::of(child.id())}));
            assert_eq!(files.prove_end(), Proof::Alive, "{field}");

            child.wait().unwrap();
            assert!(matches!(files.prove_end(), Proof::Ended(_)), "{field}");
        }
    }

    #[tokio::test]
    async fn u16_whoever_gets_the_lock_has_no_predecessor_while_another_writer_lives() {
        let mut child = start();
        let files = Files::naming(json!({"writer": ProcessId::of(child.id())}));
        assert!(!files.has_predecessor().await);

        child.wait().unwrap();
        assert!(files.has_predecessor().await);
    }

    #[tokio::test]
    async fn u16_a_process_that_joins_again_is_its_own_predecessor() {
        let own = ProcessId::of(std::process::id());
        assert!(Files::naming(json!({"writer": own, "application": own})).has_predecessor().await);
    }

    #[tokio::test]
    async fn u16_the_locks_alone_count_for_a_record_that_names_no_process() {
        let files = Files::naming(json!({}));
        assert!(matches!(files.prove_end(), Proof::Ended(_)));
        assert!(files.has_predecessor().await);
    }

    #[test]
    fn u16_no_record_matches_a_file_that_is_not_known_to_be_local() {
        let file = File::open("/proc/self/stat").unwrap();
        assert_ne!(place_of(&file).unwrap(), place_of(&file).unwrap());
    }

    #[test]
    fn the_longest_record_fits_into_what_released_versions_read() {
        let place = format!("{EXECUTOR}/{}/{}", u64::MAX, u64::MAX);
        // The largest PID of Linux, a century after the boot.
        let process = json!([format!("pid:[{}]", u32::MAX), 4_194_304, 315_576_000_000_u64]);
        let record = json!({
            "place": place, "alive_place": place, "executor": EXECUTOR, "lease_key": vec![255; 32],
            "writer": process, "application": process,
        });
        let record: Record = serde_json::from_value(record).unwrap();
        assert!(serde_json::to_string(&record).unwrap().len() <= RECORD_BYTES);
    }
}
