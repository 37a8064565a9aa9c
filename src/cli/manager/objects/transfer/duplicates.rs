//! Finds two lines that are about the same thing, in a file of any size and order.
//!
//! It writes a hash of each thing into one of many temporary files, and then looks through one of those at a time.

use std::collections::HashMap;
use std::fs::File;
use std::hash::Hash;
use std::io::{self, BufWriter, Read, Seek, Write};
use xxhash_rust::xxh3::Xxh3Default;

const BUCKETS: usize = 128;
/// A hash and the number of its line.
const RECORD_BYTES: usize = size_of::<u128>() + size_of::<u64>();

pub(super) struct Duplicates(Vec<BufWriter<File>>);

/// The numbers of two lines about the same thing.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Duplicate {
    pub second: u64,
    pub first: u64,
}

impl Duplicates {
    pub fn new() -> io::Result<Self> {
        (0..BUCKETS).map(|_| tempfile::tempfile().map(BufWriter::new)).collect::<io::Result<_>>().map(Self)
    }

    pub fn note(&mut self, thing: impl Hash, line: u64) -> io::Result<()> {
        let mut hasher = Xxh3Default::new();
        thing.hash(&mut hasher);
        let hash = hasher.digest128().to_le_bytes();

        let bucket = &mut self.0[usize::from(hash[0]) % BUCKETS];
        bucket.write_all(&hash)?;
        bucket.write_all(&line.to_le_bytes())
    }

    /// The earliest line that repeats another.
    pub fn earliest(self) -> io::Result<Option<Duplicate>> {
        let mut found = Vec::new();
        for bucket in self.0 {
            found.extend(earliest_in(bucket.into_inner()?)?);
        }
        Ok(found.into_iter().min())
    }
}

fn earliest_in(mut bucket: File) -> io::Result<Option<Duplicate>> {
    let mut records = Vec::new();
    bucket.rewind()?;
    bucket.read_to_end(&mut records)?;

    let mut lines = HashMap::new();
    for record in records.chunks_exact(RECORD_BYTES) {
        let (hash, line) = record.split_last_chunk().expect("a record ends with its line");
        let second = u64::from_le_bytes(*line);
        if let Some(first) = lines.insert(hash, second) {
            return Ok(Some(Duplicate { second, first }));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x8_the_earliest_repetition_is_found_among_many_lines() {
        let mut duplicates = Duplicates::new().unwrap();
        for (line, thing) in (1..).zip((0..5000).chain([4000, 7])) {
            duplicates.note(thing, line).unwrap();
        }
        assert_eq!(duplicates.earliest().unwrap(), Some(Duplicate { first: 4001, second: 5001 }));
    }
}
