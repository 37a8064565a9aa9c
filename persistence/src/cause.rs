//! The usual reasons why a running database does not serve requests, each with a name and a cure.
//!
//! Errors and `status` both take these texts from here, so that an operator sees the same words in each.

use std::fmt;

/// A reason why a running database does not serve requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Cause {
    /// The database refuses all writes.
    ReadOnly,
    /// The database's disk or quota is used up.
    DiskFull,
    /// Another transaction locks our tables.
    Locked,
    /// The server, the database or the role has no free connection.
    NoConnection,
    /// A pooler has no free session.
    PoolerFull,
    /// A pooler gives one session to several clients.
    TransactionMode,
    /// Row-level security could hide rows of our tables.
    RowSecurity,
}

impl Cause {
    /// The name that errors and `status` show.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadOnly => "database read-only",
            Self::DiskFull => "database full",
            Self::Locked => "database locked",
            Self::NoConnection => "too many connections",
            Self::PoolerFull => "pooler full",
            Self::TransactionMode => "pooler in transaction mode",
            Self::RowSecurity => "row-level security",
        }
    }

    /// What an operator should do about the cause. The text is short enough to be the advice of a reported problem.
    #[must_use]
    pub const fn cure(self) -> &'static str {
        match self {
            Self::ReadOnly => {
                "check its disk and quota, turn default_transaction_read_only off, or name the primary in the URL"
            }
            Self::DiskFull => "free space on its disk, or raise its size limit",
            Self::Locked => "end the transaction that locks Leasehold's tables; pg_locks shows it",
            Self::NoConnection => "raise max_connections or the role's limit, or set --max-sessions of `up`",
            Self::PoolerFull => {
                "raise its pool size, or set --max-sessions of `up`; if it has room, check that it reaches the database"
            }
            Self::TransactionMode => {
                "connect to PostgreSQL itself, or use session mode (pgbouncer: pool_mode = session). Under `up`, \
                 LEASEHOLD_STORE can have another URL than DATABASE_URL"
            }
            Self::RowSecurity => {
                "give Leasehold's role BYPASSRLS, or let it own its tables and run ALTER TABLE … NO FORCE ROW LEVEL SECURITY"
            }
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name(), self.cure())
    }
}
