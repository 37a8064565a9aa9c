//! Why a process could not join, or could not stay.

use leasehold_model::InvalidValue;
use leasehold_model::holder::Exit;
use std::path::PathBuf;

/// Why a process could not join the cluster, or could not stay in it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An option of the [`Builder`](crate::Builder) is wrong. The text names it.
    #[error("{0}")]
    InvalidOption(String),
    /// The identity file cannot be used.
    #[error("identity_file {}: {why}", path.display())]
    IdentityFile {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        why: String,
    },
    /// No manager accepted the registration in time. Trying again may help.
    #[error("{0}")]
    Unreachable(String),
    /// The manager refused this process, and trying again will not help. The manager belongs to another cluster, the
    /// token or certificate is wrong, or a newer process has taken this name.
    #[error("{0}")]
    Rejected(String),
    /// Any other failure. For example, the lease thread could not start, it stopped without handing over, or the signal
    /// handlers could not be installed.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn invalid(value: InvalidValue) -> Self {
        Self::InvalidOption(value.to_string())
    }

    /// Turns the lease holder's exit into a result. Its code is the one that `shard-executor` would exit with, as in
    /// `sysexits.h`: 69 is "unavailable", 77 "no permission" and 78 "configuration error".
    pub(crate) fn check(Exit { code, why }: Exit) -> Result<(), Self> {
        match code {
            0 => Ok(()),
            69 => Err(Self::Unreachable(why)),
            77 | 78 => Err(Self::Rejected(why)),
            _ => Err(Self::Failed(why)),
        }
    }
}
