//! What a check found, and what the store holds.

use crate::oplog::Writer;
use std::collections::BTreeMap;
use std::fmt;

/// The most findings that a report lists. Further ones are only counted.
pub const MAX_FINDINGS: usize = 100;

/// A rule that holds in every store whose fencing has worked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// Indexes have no gaps, from the first of the oplog's life to the record's next index. The list of chunks ends
    /// exactly where the primary layer begins.
    Contiguous,
    /// Along an oplog epochs never fall: nobody wrote after a later owner had.
    EpochsNeverFall,
    /// In an oplog, each epoch has one writer.
    OneWriterPerEpoch,
    /// No entry has a higher epoch than the record. An entry with the record's epoch also has the record's executor.
    RecordNotBelow,
    /// An idempotency key appears only once in an oplog.
    KeysUnique,
    /// The newest snapshot, where a recovery begins, is the one that the record names.
    NewestSnapshot,
    /// The idempotency key of an archived entry still leads to it.
    KeysFound,
    /// Everything stored can be read.
    Readable,
}

impl Rule {
    /// Its name for programs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Contiguous => "contiguous",
            Self::EpochsNeverFall => "epochs-never-fall",
            Self::OneWriterPerEpoch => "one-writer-per-epoch",
            Self::RecordNotBelow => "record-not-below",
            Self::KeysUnique => "keys-unique",
            Self::NewestSnapshot => "newest-snapshot",
            Self::KeysFound => "keys-found",
            Self::Readable => "readable",
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Which promise is broken.
    pub rule: Rule,
    /// The oplog, or `None` for the store as a whole.
    pub agent: Option<String>,
    /// The entry's index, or `None` for the record.
    pub index: Option<u64>,
    /// Who wrote that entry, or holds that record, if it can be read.
    pub writer: Option<Writer>,
    /// What is wrong there.
    pub what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.agent, self.index) {
            (None, _) => f.write_str("the store: ")?,
            (Some(agent), None) => write!(f, "oplog {agent:?}: ")?,
            (Some(agent), Some(index)) => write!(f, "oplog {agent:?}, entry {index}: ")?,
        }
        f.write_str(&self.what)?;
        self.writer.map_or(Ok(()), |writer| write!(f, " (epoch {}, executor {})", writer.epoch, writer.executor))
    }
}

/// A group of oplogs whose usage is added up.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// The oplogs of all agents of one type.
    Type(String),
    /// The oplogs of one shard.
    Shard(u32),
}

/// How much some oplogs hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Oplogs, deleted ones not included.
    pub oplogs: u64,
    /// Running ones among them.
    pub running: u64,
    /// Deleted ones, of which only the record is left.
    pub deleted: u64,
    /// Entries of the oplogs that are not deleted.
    pub entries: u64,
    /// Snapshots among the entries.
    pub snapshots: u64,
    /// Bytes of the entries' bodies.
    pub bytes: u64,
    /// How many of the entries are in the archive layer, including those whose chunks cannot be read.
    pub archived: u64,
    /// Chunks that they are in.
    pub chunks: u64,
    /// Bytes of those chunks, as they are stored.
    pub stored: u64,
}

impl Usage {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.oplogs += other.oplogs;
        self.running += other.running;
        self.deleted += other.deleted;
        self.entries += other.entries;
        self.snapshots += other.snapshots;
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.archived += other.archived;
        self.chunks += other.chunks;
        self.stored = self.stored.saturating_add(other.stored);
    }
}

/// What a store holds, and whether it is as the fence promises.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The usage of all oplogs.
    pub total: Usage,
    /// The usage by type and by shard.
    pub by: BTreeMap<Kind, Usage>,
    /// The oplog with the most bytes, and how many.
    pub largest: Option<(String, u64)>,
    /// The greatest epoch in any record or entry. The manager's next epochs must be higher.
    pub greatest_epoch: u64,
    /// Oplogs that could not be checked, because they kept changing while they were read.
    pub unsettled: Vec<String>,
    /// The first hundred oplogs with chunks that could not be checked because blob storage was unavailable, each with
    /// the reason.
    pub unread: Vec<(String, String)>,
    /// The number of all such oplogs.
    pub left_unread: u64,
    /// The first hundred findings.
    pub findings: Vec<Finding>,
    /// The number of all findings.
    pub found: u64,
}

impl Report {
    /// Whether every oplog was read and nothing was found.
    #[must_use]
    pub const fn proven(&self) -> bool {
        self.found == 0 && self.unsettled.is_empty() && self.left_unread == 0
    }

    /// Oplogs looked at, deleted ones included.
    #[must_use]
    pub const fn seen(&self) -> u64 {
        self.total.oplogs + self.total.deleted
    }

    pub(super) fn find(&mut self, finding: Finding) {
        self.found += 1;
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(finding);
        }
    }
}
