//! Entries of the history as they are stored: JSON, compressed with zstd.

use leasehold_model::Revision;
use leasehold_model::history::Entry;
use std::io::{self, BufReader, Read};

/// The most entries in one read. The limit is small, because a write may be queued behind the read.
pub(super) const PAGE: i64 = 64;
/// The limit on a decompressed entry, far above the largest real one.
const MAX_BYTES: u64 = 4 << 20;

pub(super) fn encode(entry: &Entry) -> Vec<u8> {
    let json = serde_json::to_vec(entry).expect("an entry is texts and numbers");
    zstd::bulk::compress(&json, 1).expect("compressing in memory does not fail")
}

/// Decodes a stored entry.
///
/// A damaged entry must not stop a manager. It is logged and returned as an empty entry, which is later deleted like
/// any other.
pub(super) fn decode(revision: Revision, stored: &[u8]) -> Entry {
    let read = || -> io::Result<Entry> {
        let json = zstd::Decoder::with_buffer(stored)?.take(MAX_BYTES);
        Ok(serde_json::from_reader(BufReader::new(json))?)
    };
    read().map(|entry| Entry { revision, ..entry }).unwrap_or_else(|error| {
        tracing::warn!(revision = revision.0, %error, "an entry of the history cannot be read and is left out");
        Entry { revision, at_ms: 0, transfers: Vec::new(), left: Vec::new() }
    })
}

/// Decodes rows of the table `history`.
#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) fn decode_rows(rows: Vec<(i64, Vec<u8>)>) -> Vec<Entry> {
    rows.into_iter().map(|(revision, stored)| decode(Revision(revision.unsigned_abs()), &stored)).collect()
}
