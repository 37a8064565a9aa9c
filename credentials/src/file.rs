//! A file that a setting names.

use leasehold_model::secret;
use std::fmt;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// The largest file that is read: 1 MiB.
const MAX_BYTES: u64 = 1024 * 1024;

/// A file that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct Error {
    /// The setting that names the file.
    pub key: &'static str,
    /// The file, and what is wrong with it.
    pub why: String,
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.to_string()
    }
}

/// A file and the setting that names it. It is displayed as its path. But a value that neither looks like a path nor
/// exists is hidden, because it may be a secret that was put there by mistake.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    /// The setting.
    pub key: &'static str,
    path: PathBuf,
}

/// What a file held when it was read. It has no `Debug`, so it cannot be logged.
#[derive(PartialEq, Eq)]
pub struct Content {
    /// Where it is from.
    pub file: File,
    /// The content, without byte order marks.
    pub text: String,
}

impl fmt::Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.path.to_string_lossy();
        f.write_str(if secret::looks_like_path(&name) || self.path.exists() { &name } else { secret::NOT_A_FILE })
    }
}

impl File {
    /// The file at `path`. Nothing is read yet.
    pub fn new(key: &'static str, path: impl Into<PathBuf>) -> Self {
        Self { key, path: path.into() }
    }

    /// An error whose subject is this file.
    pub fn error(&self, why: impl fmt::Display) -> Error {
        Error { key: self.key, why: format!("{self} {why}") }
    }

    /// Its permission bits, if it exists.
    #[must_use]
    pub fn mode(&self) -> Option<u32> {
        Some(std::fs::metadata(&self.path).ok()?.permissions().mode() & 0o777)
    }

    /// Reads all of it.
    ///
    /// # Errors
    /// It is unreadable, not a regular file, too large, or not text.
    pub fn read(&self) -> Result<Content, Error> {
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

        // Malformed bytes are no error here, because comments may be in any encoding.
        let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
        if text.contains('\0') {
            return Err(self.error("is not UTF-8, or UTF-16 with a byte order mark; save it as UTF-8 text"));
        }
        // Concatenated files have byte order marks in the middle.
        Ok(Content { file: self.clone(), text: text.replace('\u{feff}', "") })
    }
}
