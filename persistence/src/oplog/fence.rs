//! The fencing rules: whether an oplog's record lets a writer claim, read, write or delete it.
//!
//! The memory store applies these rules itself. The SQL stores use them to fence reads and to explain a refused write.
//! The conditions of the writes must run inside the server, in SQL or Lua; the conformance suite holds them to the same
//! rules.

use super::{Error, Writer};

/// The part of an oplog's record that the fence looks at.
#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub writer: Writer,
    pub deleted: bool,
}

/// The error for an oplog that has no record, or that this writer has deleted.
pub(super) const fn absent(offered: Writer) -> Error {
    Error::Fenced { recorded: None, offered }
}

impl Record {
    /// A claim needs a higher epoch, or the recorded writer.
    pub fn admit_claim(self, offered: Writer) -> Result<(), Error> {
        self.refuse_unless(offered.may_claim(Some(self.writer)), offered)
    }

    /// A deletion needs the recorded writer, and may be repeated.
    pub fn admit_delete(self, offered: Writer) -> Result<(), Error> {
        self.refuse_unless(offered.may_write(Some(self.writer)), offered)
    }

    /// Every other read or write needs the recorded writer and an oplog that is not deleted.
    pub fn admit(self, offered: Writer) -> Result<(), Error> {
        self.admit_delete(offered)?;
        if self.deleted { Err(absent(offered)) } else { Ok(()) }
    }

    fn refuse_unless(self, allowed: bool, offered: Writer) -> Result<(), Error> {
        if allowed { Ok(()) } else { Err(Error::Fenced { recorded: Some(self.writer), offered }) }
    }
}

/// Whether appends are checked against the record. Only builds for benchmarks can turn that off.
#[cfg(any(feature = "sqlite", feature = "postgres", feature = "redis"))]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Fencing {
    /// Appends are checked.
    #[default]
    On,
    /// The baseline for measuring what the fence costs.
    #[cfg(feature = "unfenced")]
    Off,
}
