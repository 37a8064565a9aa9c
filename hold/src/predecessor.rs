//! Records which application may still be serving under an earlier holder.
//!
//! The identity file proves that the last holder has ended. But its application may still be serving, until the time
//! that it was promised is over. So a second file, beside the identity file, names that application for as long as it
//! may hold shards. The next holder reads it, and waits before it frees those shards.

use crate::Error;
use crate::lock::locked;
use leasehold_actors::succession::Wait;
use leasehold_rpc::platform::Platform;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Every record is padded to this many bytes, so that one write replaces it.
const RECORD_BYTES: usize = 1024;

/// An application that was told that it owns shards.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) application: String,
    /// The longest `valid_ms` that it can have been given.
    pub(crate) stall_timeout: Duration,
    /// The machine's boot id. A record from before a reboot is void.
    boot: Option<String>,
    /// Its PID namespace and its PID, if the kernel has confirmed them.
    process: Option<(String, i32)>,
    /// Whether the holder is leaving the cluster. If so, a successor should wait for the lock on this file.
    #[serde(default)]
    pub(crate) leaving: bool,
}

impl Record {
    pub(crate) fn new(application: String, process: Option<Pid>, stall_timeout: Duration) -> Self {
        let platform = Platform::current();
        let process = platform.pid_namespace().zip(process.map(|pid| pid.as_raw_nonzero().get()));
        Self { application, stall_timeout, boot: platform.boot_id(), process, leaving: false }
    }

    /// Resolves when the application's process has ended. Never resolves if that cannot be seen from here.
    pub(crate) async fn ended(&self) {
        let platform = Platform::current();
        if let Some((namespace, pid)) = &self.process
            && *pid > 0
            && Some(namespace) == platform.pid_namespace().as_ref()
            && self.boot.is_some()
            && let Some(pid) = Pid::from_raw(*pid)
        {
            platform.process_ended(pid).await;
        } else {
            std::future::pending::<()>().await;
        }
    }
}

/// The file with the [`Record`], locked by this holder.
pub(crate) struct ApplicationFile {
    file: File,
    path: PathBuf,
}

pub(crate) fn path(identity_file: &Path) -> PathBuf {
    identity_file.with_added_extension("application")
}

impl ApplicationFile {
    /// Locks the file beside `identity_file`. Returns it with the application that may still hold shards.
    pub(crate) async fn lock(identity_file: &Path, join_timeout: Duration) -> Result<(Self, Option<Record>), Error> {
        let path = path(identity_file);
        match open(&path, join_timeout).await {
            Ok((file, record)) => Ok((Self { file, path }, record)),
            Err(error) => Err(Error::IdentityFile { path, why: error.to_string() }),
        }
    }

    /// Names the application that may hold shards from now on. The write is not synced, because a reboot voids the
    /// record.
    pub(crate) fn write(&self, record: Option<&Record>) -> Result<(), Error> {
        let text = serde_json::to_string(&record).expect("a record has only strings and numbers");
        let written = self.file.write_all_at(format!("{text:RECORD_BYTES$}").as_bytes(), 0);
        written.map_err(|error| Error::IdentityFile { path: self.path.clone(), why: error.to_string() })
    }
}

async fn open(path: &Path, join_timeout: Duration) -> io::Result<(File, Option<Record>)> {
    let is_leaving = |file: &File| matches!(read(file), Ok(Some(Record { leaving: true, .. })));
    let file = locked(path, Wait::new(path.display(), join_timeout), is_leaving).await?.map_err(|state| {
        io::Error::other(format!("a running process has locked it, and {state}; give each process its own file"))
    })?;
    let record = read(&file)?;
    Ok((file, record))
}

fn read(file: &File) -> io::Result<Option<Record>> {
    let mut bytes = Vec::new();
    file.take(2 * RECORD_BYTES as u64).read_to_end(&mut bytes)?;
    // A power failure can leave zeros in place of a record.
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let foreign = |_| io::Error::other("no holder has written it; remove it or choose another path");
    let record = serde_json::from_slice::<Option<Record>>(&bytes).map_err(foreign)?;
    Ok(record.filter(|record| record.boot == Platform::current().boot_id()))
}
