//! Values that are made from files, and made again when the files change.

use super::Error;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

/// The largest file that is read: 1 MiB.
const MAX_BYTES: u64 = 1024 * 1024;

/// A file and the setting that names it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct File {
    pub(super) key: &'static str,
    path: PathBuf,
}

/// What a file held when it was read.
#[derive(PartialEq, Eq)]
pub(super) struct Content {
    pub(super) file: File,
    pub(super) bytes: Vec<u8>,
}

impl File {
    pub(super) fn named(key: &'static str, path: Option<&Path>) -> Option<Self> {
        path.map(|path| Self { key, path: path.to_owned() })
    }

    pub(super) fn error(&self, why: impl std::fmt::Display) -> Error {
        Error::new(self.key, format!("{} {why}", self.path.display()))
    }

    pub(super) fn permission_warning(&self) -> Option<String> {
        let mode = std::fs::metadata(&self.path).ok()?.permissions().mode();
        (mode & 0o004 != 0).then(|| self.error("is readable by others; run chmod o-r on it").to_string())
    }

    fn read(&self) -> Result<Content, Error> {
        let unreadable = |error| self.error(format_args!("cannot be read: {error}"));
        // Opening a pipe would block, and it could not be read a second time.
        if !std::fs::metadata(&self.path).map_err(unreadable)?.is_file() {
            return Err(self.error("is not a regular file"));
        }
        let mut bytes = Vec::new();
        let file = std::fs::File::open(&self.path).map_err(unreadable)?;
        file.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if bytes.len() as u64 > MAX_BYTES {
            return Err(self.error(format_args!("is larger than {MAX_BYTES} bytes")));
        }
        Ok(Content { file: self.clone(), bytes })
    }
}

type Parse<T> = Box<dyn Fn(&[Content]) -> Result<T, Error> + Send + Sync>;

/// The last valid value of some files.
pub(super) struct Watched<T> {
    files: Vec<File>,
    parse: Parse<T>,
    /// Contents are compared, not times: a swapped symbolic link or a restored file may keep its time.
    last_read: Mutex<Result<Vec<Content>, Error>>,
    current: RwLock<Arc<T>>,
}

impl<T> Watched<T> {
    pub(super) fn new(files: Vec<File>, parse: Parse<T>) -> Result<Self, Error> {
        let contents = files.iter().map(File::read).collect::<Result<Vec<_>, _>>()?;
        let current = RwLock::new(Arc::new(parse(&contents)?));
        Ok(Self { files, parse, last_read: Mutex::new(Ok(contents)), current })
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Logs one line for each change.
    pub(super) fn reload(&self) {
        let mut last_read = self.last_read.lock().unwrap_or_else(PoisonError::into_inner);
        let read: Result<Vec<_>, _> = self.files.iter().map(File::read).collect();
        if read == *last_read {
            return;
        }
        match read.as_deref().map_err(Error::clone).and_then(&self.parse) {
            Ok(value) => {
                *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
                let keys: Vec<_> = self.files.iter().map(|file| file.key).collect();
                tracing::info!(keys = keys.join(", "), "credentials reloaded");
            }
            Err(error) => tracing::warn!(%error, "credentials not reloaded; the last valid ones stay in use"),
        }
        *last_read = read;
    }
}
