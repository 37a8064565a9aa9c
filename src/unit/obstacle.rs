//! Why an application is not started, or may hold no shards.
//!
//! Two kinds of readers ask for that reason. The operator reads it in the log, and needs addresses and the errors of
//! other programs. But anybody can read the health path, so that gets a fixed text, which cannot reveal either.

use leasehold_model::Address;

/// What the health path says of a unit that has a broken link. The log names the link.
pub(crate) const CUT_OFF: &str =
    "this unit steps aside, because it is cut off from other units or from the database; see its log";

/// Why an application is not started, or why its executor is not admitted or has to step aside.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("another unit has the address {address}; stop it, or give each unit an --address of its own")]
    AddressTaken { address: Address },
    #[error("{}", self.public_text())]
    NotProbed,
    #[error("the application listens on loopback only, and not at {address}; let it listen on HOST")]
    OnLoopback { address: Address },
    #[error("the application does not answer at {address} ({error}); let it listen on HOST and PORT")]
    NoAnswer { address: Address, error: String },
    #[error("{}", self.public_text())]
    Forks,
    /// The unit has not made contact with the others yet, or a link is broken.
    #[error("{why}")]
    NoClearance { why: String },
    #[error("the application's service cannot be checked: {error}")]
    ServiceUnchecked { error: String },
    #[error("{why}")]
    OtherService { why: String },
}

impl Obstacle {
    /// The reason and its cure, for the health path.
    pub(super) const fn public_text(&self) -> &'static str {
        match self {
            Self::AddressTaken { .. } => {
                "another unit has this one's address; stop it, or give each unit an --address of its own"
            }
            Self::NotProbed => "the application's port has not been reached yet",
            Self::OnLoopback { .. } => "the application listens on loopback only; let it listen on HOST",
            Self::NoAnswer { .. } => "the application does not answer; let it listen on HOST and PORT",
            Self::Forks => {
                "the application forks its own workers, and only one of them can join; let it run one worker, and set \
                 --copies to use more cores"
            }
            Self::NoClearance { .. } => {
                "the application waits for contact with the other units and the database; if this lasts, see the log"
            }
            Self::ServiceUnchecked { .. } => "the application's service cannot be checked; see the log",
            Self::OtherService { .. } => "the application is not this cluster's service; see the log",
        }
    }
}
