//! Where configuration values come from. `Sources` is the input of loading, and a `Source` is the origin of one value.

use crate::kind::bare;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

/// What every environment variable of the configuration begins with; `__` separates section and name.
pub const ENV_PREFIX: &str = "LEASEHOLD__";

/// The environment variables that set no configuration key, but an option of a command or of a client package.
pub(crate) const OF_COMMAND_LINE: &[&str] = &[
    "LEASEHOLD_CONFIG",
    "LEASEHOLD_LOG",
    "LEASEHOLD_LOG_FORMAT",
    "LEASEHOLD_MANAGER",
    "LEASEHOLD_GATEWAY",
    "LEASEHOLD_EXECUTOR",
    "LEASEHOLD_PLATFORM",
    "LEASEHOLD_JOIN",
    "LEASEHOLD_NAME",
    "LEASEHOLD_STORE",
    "LEASEHOLD_KEY",
    "LEASEHOLD_BIND",
    "LEASEHOLD_ADDRESS",
    "LEASEHOLD_CLUSTER_PORT",
    "LEASEHOLD_PEERS",
    "LEASEHOLD_STATE_DIR",
    "LEASEHOLD_SECRET",
    "LEASEHOLD_STOP_WITHIN",
    "LEASEHOLD_HEALTH_PATH",
    "LEASEHOLD_WORKER",
    "LEASEHOLD_ALLOW_SERVICE_CHANGE",
    "LEASEHOLD_SIGNAL_GROUP",
    "LEASEHOLD_COPIES",
    "LEASEHOLD_HUNG_AFTER",
    "LEASEHOLD_EXIT_ON_REFUSED_PASSWORD",
    "LEASEHOLD_ONCE",
    "LEASEHOLD_IGNORE_BROKEN_LINKS",
    "LEASEHOLD_MAX_SESSIONS",
];

/// The variables of `up` that have no prefix, because platforms set them.
pub(crate) const OF_PLATFORMS: &[&str] = &["PORT", "DATABASE_URL"];

/// The sources to load. Each field overrides the fields before it, and all override the built-in defaults.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// A TOML file.
    pub file: Option<PathBuf>,
    /// The environment. Variables that do not begin with [`ENV_PREFIX`] set nothing.
    pub env: Vec<(OsString, OsString)>,
    /// Flags, each `key=value`. If a key is given twice, the last value wins.
    pub overrides: Vec<String>,
}

impl Sources {
    /// The sources `file` and `overrides`, together with this process's environment.
    #[must_use]
    pub fn of_process(file: Option<PathBuf>, overrides: Vec<String>) -> Self {
        Self { file, env: std::env::vars_os().collect(), overrides }
    }
}

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The built-in default.
    Default,
    /// `lease.profile`, or a command with defaults of its own.
    Profile(&'static str),
    /// A file and the line in it.
    File {
        /// As it was given.
        path: PathBuf,
        /// From 1.
        line: usize,
    },
    /// This environment variable.
    Environment(String),
    /// A flag.
    Flag,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Profile(name) => write!(f, "profile {name}"),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Environment(variable) => f.write_str(&bare(variable)),
            Self::Flag => f.write_str("flag"),
        }
    }
}
