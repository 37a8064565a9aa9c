//! What can be wrong with a configuration.

use crate::kind::{bare, quoted};
use crate::source::Source;
use leasehold_model::secret::without_password;
use std::fmt;
use std::path::PathBuf;

/// Why a configuration was refused. It has at least one problem, and displays one per line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// In the order of the sources, then of the keys.
    pub problems: Vec<Problem>,
}

impl std::error::Error for ConfigError {}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<_> = self.problems.iter().map(Problem::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The file cannot be read, or is not TOML.
    #[error("{}{}: {message}", path.display(), line.map(|line| format!(":{line}")).unwrap_or_default())]
    File {
        /// The file's path, as it was given.
        path: PathBuf,
        /// The line of the problem, from 1, if it has one.
        line: Option<usize>,
        /// What the trouble is.
        message: String,
    },
    /// A `LEASEHOLD__` variable whose value is not UTF-8.
    #[error("{}: the value is not UTF-8", bare(variable))]
    Environment {
        /// Its name.
        variable: String,
    },
    /// A flag that is not `key=value`.
    #[error("flag {} is not accepted; expected key=value, such as lease.duration=60s", quoted(&without_password(flag)))]
    Flag {
        /// As it was given.
        flag: String,
    },
    /// A key that this binary does not have.
    #[error("{}: unknown key ({found_in}); {hint}", bare(&without_password(key)))]
    UnknownKey {
        /// As it was given.
        key: String,
        /// The source that has it.
        found_in: Source,
        /// The most similar known key, or the binary that has this key.
        hint: String,
    },
    /// A value outside its range.
    #[error("{key}: {} ({source_of}) is not accepted; expected {accepted}", quoted(value))]
    Invalid {
        /// The key.
        key: &'static str,
        /// As it was given.
        value: String,
        /// Where it came from.
        source_of: Source,
        /// The accepted range, in words.
        accepted: String,
    },
    /// Values that are each valid, but contradict each other.
    #[error("{key}: {arithmetic}")]
    Contradiction {
        /// The key to change first.
        key: &'static str,
        /// The explanation for the user: which values conflict, the calculation that shows it, and how to fix it.
        arithmetic: String,
    },
}
