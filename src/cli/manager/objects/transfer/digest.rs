//! Compares objects of any size by hashes of their pieces.
//!
//! Versions, times of changes and the last numbers of logs do not count, because an import does not take them back.

use super::lines::on_one_line;
use crate::cli::Failure;
use crate::operator::namespace::{Namespace, unread};
use leasehold_objects_calls::Expected;
use leasehold_objects_storage::Encoded;
use leasehold_objects_storage::whole::{Content, Head, Piece, Timer};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// The hashes of timers, and those of entries, are added up, so that their order does not matter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Digest {
    state: u64,
    alarm: Option<i64>,
    timers: u64,
    entries: u64,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = Xxh3Default::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Digest {
    pub fn new(head: &Head) -> Self {
        let state = match &head.state {
            Encoded::Json(json) => hash(on_one_line(json)),
            Encoded::Bytes(bytes) => hash(bytes),
        };
        Self { state, alarm: head.alarm, timers: 0, entries: 0 }
    }

    pub fn add(&mut self, content: &Content) {
        match content {
            Content::Timer(timer) => {
                let timer = Timer { args: on_one_line(&timer.args).into(), ..timer.clone() };
                self.timers = self.timers.wrapping_add(hash(timer));
            }
            Content::Entry(entry) => {
                self.entries = self.entries.wrapping_add(hash((&entry.name, &entry.place, on_one_line(&entry.value))));
            }
        }
    }

    /// The names of the parts in which two objects differ.
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let parts = [
            ("state", self.state != other.state),
            ("alarm", self.alarm != other.alarm),
            ("entries", self.entries != other.entries),
            ("timers or tasks", self.timers != other.timers),
        ];
        parts.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part).collect()
    }
}

/// A stored object at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seen {
    pub key: Arc<str>,
    pub row: Expected,
    pub changed: Option<i64>,
    pub digest: Digest,
}

/// Reads the objects of `kind` that have one of `keys`.
pub(super) async fn look(namespace: &Namespace, kind: &str, keys: &[Arc<str>]) -> Result<Vec<Seen>, Failure> {
    let mut found = Vec::<Seen>::new();
    let add = |piece| {
        match piece {
            Piece::Head(head) => {
                let row = Expected::of(&head);
                found.push(Seen { row, changed: head.changed, digest: Digest::new(&head), key: head.id.key });
            }
            Piece::Content(content) => found.last_mut().expect("a head comes first").digest.add(&content),
        }
        Ok::<_, Infallible>(())
    };
    let Ok(()) = namespace.inspector.read_whole(&namespace.name, kind, keys, add).await.map_err(unread)?;
    Ok(found)
}
