//! Ties a folder of oplogs to one cluster, whose name is in the file `cluster`. Two clusters in one folder would share
//! their agents.

use super::generation::io;
use crate::oplog::Error;
use leasehold_model::ClusterName;
use std::fs;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::ErrorKind;
use std::path::Path;

const FILE: &str = "cluster";

/// Records that `folder` belongs to `cluster`, unless it already belongs to a cluster.
///
/// # Errors
/// As [`check`]; [`Error::Unavailable`] when it cannot be written.
pub fn note(folder: &Path, cluster: &ClusterName) -> Result<(), Error> {
    // The draft's name is random. A process id would not be unique: executors share a process in `dev`, and containers
    // reuse ids.
    let draw = RandomState::new().build_hasher().finish();
    let file = folder.join(FILE);
    let draft = folder.join(format!("{FILE}-{draw:016x}"));
    if !file.exists() {
        // A hard link makes the file appear complete, and fails if another process was first.
        let noted = fs::write(&draft, cluster.as_str()).and_then(|()| fs::hard_link(&draft, &file));
        let _ = fs::remove_file(&draft);
        match noted {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(io(&file, "cannot be written", &error));
            }
            Ok(()) | Err(_) => {}
        }
    }
    check(folder, cluster)
}

/// Removes the cluster's name from `folder`, which must have no oplogs.
///
/// # Errors
/// [`Error::Unavailable`] when it cannot be removed.
pub fn forget(folder: &Path) -> Result<(), Error> {
    let file = folder.join(FILE);
    fs::remove_file(&file).map_err(|error| io(&file, "cannot be removed", &error))
}

/// Refuses a `folder` that belongs to another cluster.
///
/// # Errors
/// [`Error::Invalid`], with the names of both clusters. [`Error::Unavailable`] if the file `cluster` cannot be read.
pub fn check(folder: &Path, cluster: &ClusterName) -> Result<(), Error> {
    let file = folder.join(FILE);
    match fs::read_to_string(&file) {
        Ok(owner) if owner == cluster.as_str() => Ok(()),
        Ok(owner) => Err(Error::Invalid(format!(
            "{}: these are the oplogs of cluster {owner:?}, not of {:?}; name a folder of its own, or correct cluster.name",
            folder.display(),
            cluster.as_str(),
        ))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io(&file, "cannot be read", &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::thread::scope;

    #[test]
    fn executors_that_start_at_once_all_note_their_cluster_and_leave_no_draft() {
        let cluster = ClusterName::new("c").unwrap();
        for _ in 0..200 {
            let (folder, start) = (tempfile::tempdir().unwrap(), Barrier::new(4));
            scope(|scope| {
                let note = || {
                    start.wait();
                    note(folder.path(), &cluster)
                };
                let noted = [(); 4].map(|()| scope.spawn(note));
                assert!(noted.into_iter().all(|noted| noted.join().unwrap().is_ok()));
            });
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        }
    }
}
