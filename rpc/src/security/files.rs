//! Reloads credentials from their files while the process runs. If a changed file is invalid, the
//! last valid value stays.

use super::Error;
use leasehold_credentials::{Content, File};
use leasehold_model::poison::abort_or_recover;
use std::sync::{Arc, Mutex, RwLock};

type Parse<T> = Box<dyn Fn(&[Content]) -> Result<T, Error> + Send + Sync>;

/// A value that is parsed from some files, in its last valid version.
pub(super) struct Watched<T> {
    files: Vec<File>,
    parse: Parse<T>,
    /// The contents that were last accepted, or why the last ones were refused. Changes are found by comparing
    /// contents, because a swapped symbolic link or a restored file may keep its modification time. Refused contents
    /// are tried again at each reload, because a certificate that is not valid yet becomes valid later.
    last_read: Mutex<Result<Vec<Content>, Error>>,
    current: RwLock<Arc<T>>,
}

fn read(files: &[File]) -> Result<Vec<Content>, Error> {
    files.iter().map(|file| Ok(file.read()?)).collect()
}

impl<T> Watched<T> {
    pub(super) fn new(files: Vec<File>, parse: Parse<T>) -> Result<Self, Error> {
        let contents = read(&files)?;
        let current = RwLock::new(Arc::new(parse(&contents)?));
        Ok(Self { files, parse, last_read: Mutex::new(Ok(contents)), current })
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read().unwrap_or_else(abort_or_recover))
    }

    /// Reads the files, and uses their value if it has changed and passes `check`. Returns whether the value was
    /// replaced. Logs one line for each change.
    pub(super) fn reload(&self, check: impl FnOnce(&T) -> Result<(), Error>) -> bool {
        let mut last_read = self.last_read.lock().unwrap_or_else(abort_or_recover);
        let read = read(&self.files);
        if read == *last_read {
            return false;
        }

        let taken = read.and_then(|contents| {
            let value = (self.parse)(&contents)?;
            check(&value)?;
            *self.current.write().unwrap_or_else(abort_or_recover) = Arc::new(value);
            Ok(contents)
        });

        match &taken {
            Ok(_) => {
                let keys: Vec<_> = self.files.iter().map(|file| file.key).collect();
                tracing::info!(keys = keys.join(", "), "credentials reloaded");
            }
            Err(_) if taken == *last_read => {}
            Err(error) => tracing::warn!(%error, "credentials not reloaded; the last valid ones stay in use"),
        }
        *last_read = taken;
        last_read.is_ok()
    }
}
