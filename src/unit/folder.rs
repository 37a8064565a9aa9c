//! Restores a unit's temporary folders and sockets, which a cleaner of `TMPDIR` may remove at any time.
//!
//! A running application has their paths in its environment, so they are made again at the same paths.

use crate::cli::{Exit, Failure};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

/// Makes `folder` again if it is missing. Fails if another user has taken its name meanwhile, because that user could
/// replace the files in it.
pub(crate) fn restore_folder(folder: &Path) -> Result<(), Failure> {
    let restore = || {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let found = folder.symlink_metadata()?;
        if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other("something else has taken its name"));
        }
        Ok(())
    };
    restore().map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot restore the temporary folder {}: {error}", folder.display()))
    })
}

/// A listening Unix socket whose file can be restored. Clones share it.
#[derive(Clone)]
pub(super) struct Socket {
    path: PathBuf,
    listener: watch::Sender<Arc<UnixListener>>,
}

impl Socket {
    pub fn listen(path: PathBuf) -> Result<Self, Failure> {
        let listener = watch::Sender::new(bind(&path)?);
        Ok(Self { path, listener })
    }

    /// Listens anew if the socket's file is missing. Open connections are not affected.
    pub fn restore(&self) -> Result<(), Failure> {
        if !self.path.exists() {
            self.listener.send_replace(bind(&self.path)?);
        }
        Ok(())
    }

    pub async fn accept(&self) -> io::Result<UnixStream> {
        let mut listeners = self.listener.subscribe();
        loop {
            let listener = Arc::clone(&listeners.borrow_and_update());
            tokio::select! {
                accepted = listener.accept() => return accepted.map(|(stream, _)| stream),
                _ = listeners.changed() => {}
            }
        }
    }
}

fn bind(path: &Path) -> Result<Arc<UnixListener>, Failure> {
    UnixListener::bind(path).map(Arc::new).map_err(|error| {
        let why = format!("cannot listen at {}: {error}; set TMPDIR to a short path", path.display());
        Failure::new(Exit::Failed, why)
    })
}
