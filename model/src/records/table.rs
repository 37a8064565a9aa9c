//! An ordered map whose copies share what did not change, so that copying and comparing cost little.

use super::Record;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// A chunk with more records is split in two.
const MAX_CHUNK: usize = 128;

type Entry<R> = Arc<(<R as Record>::Key, R)>;
type Chunk<R> = Arc<Vec<Entry<R>>>;

/// Records in the order of their keys. A clone is one reference count; a change copies the pointers of one chunk.
#[derive(Clone)]
pub struct Table<R: Record> {
    /// None of them is empty.
    chunks: Arc<Vec<Chunk<R>>>,
    len: usize,
}

impl<R: Record> Table<R> {
    /// How many records there are.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no record.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The chunk for `key`, and where in it the key is or would be.
    fn find(&self, key: &R::Key) -> (usize, Result<usize, usize>) {
        let chunk = self.chunks.partition_point(|chunk| chunk[0].0 <= *key).saturating_sub(1);
        (chunk, self.chunks.get(chunk).map_or(Err(0), |entries| entries.binary_search_by(|entry| entry.0.cmp(key))))
    }

    /// The record at `key`.
    #[must_use]
    pub fn get(&self, key: &R::Key) -> Option<&R> {
        let (chunk, at) = self.find(key);
        at.ok().map(|at| &self.chunks[chunk][at].1)
    }

    /// Whether there is a record at `key`.
    #[must_use]
    pub fn contains_key(&self, key: &R::Key) -> bool {
        self.get(key).is_some()
    }

    /// The record at `key`, to change it. One that stays equal is not written.
    pub fn get_mut(&mut self, key: &R::Key) -> Option<&mut R> {
        let (chunk, Ok(at)) = self.find(key) else { return None };
        let entries = Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk]);
        Some(&mut Arc::make_mut(&mut entries[at]).1)
    }

    /// Puts `record` at `key`. Returns whether that changed the table.
    pub fn insert(&mut self, key: R::Key, record: R) -> bool {
        let (chunk, at) = self.find(&key);
        if at.is_ok_and(|at| self.chunks[chunk][at].1 == record) {
            return false;
        }
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Arc::default());
        }
        let (entries, entry) = (Arc::make_mut(&mut chunks[chunk]), Arc::new((key, record)));
        match at {
            Ok(at) => entries[at] = entry,
            Err(at) => {
                entries.insert(at, entry);
                self.len += 1;
            }
        }
        if entries.len() > MAX_CHUNK {
            let upper = entries.split_off(MAX_CHUNK / 2);
            chunks.insert(chunk + 1, Arc::new(upper));
        }
        true
    }

    /// Removes the record at `key` and returns it.
    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        let (chunk, Ok(at)) = self.find(key) else { return None };
        let chunks = Arc::make_mut(&mut self.chunks);
        let entry = Arc::make_mut(&mut chunks[chunk]).remove(at);
        if chunks[chunk].is_empty() {
            chunks.remove(chunk);
        }
        self.len -= 1;
        Some(Arc::unwrap_or_clone(entry).1)
    }

    /// Every record, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (&R::Key, &R)> + Clone {
        Cursor { chunks: &self.chunks, at: 0 }
    }

    /// The records at `key` and above, ascending.
    pub fn iter_from<'a>(&'a self, key: &R::Key) -> impl Iterator<Item = (&'a R::Key, &'a R)> + Clone + use<'a, R> {
        let (chunk, Ok(at) | Err(at)) = self.find(key);
        let mut cursor = Cursor { chunks: &self.chunks[chunk..], at: 0 };
        cursor.advance(at);
        cursor
    }

    /// Each key whose record differs, ascending, with the record in `before` and the record here. Shared chunks are skipped.
    pub fn changes_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (&'a R::Key, Option<&'a R>, Option<&'a R>)> {
        let skipped = if Arc::ptr_eq(&self.chunks, &before.chunks) { self.chunks.len() } else { 0 };
        let [mut old, mut new] = [before, self].map(|table| Cursor { chunks: &table.chunks[skipped..], at: 0 });
        std::iter::from_fn(move || {
            loop {
                let order = match (old.peek(), new.peek()) {
                    (Some(was), Some(is)) if Arc::ptr_eq(was, is) || was == is => {
                        let shared = Arc::ptr_eq(&old.chunks[0], &new.chunks[0]);
                        let equal = if shared { MAX_CHUNK } else { 1 };
                        old.advance(equal);
                        new.advance(equal);
                        continue;
                    }
                    (Some(was), Some(is)) => was.0.cmp(&is.0),
                    (Some(_), None) => Ordering::Less,
                    (None, _) => Ordering::Greater,
                };
                let was = if order.is_le() { old.next() } else { None };
                let is = if order.is_ge() { new.next() } else { None };
                return Some((was.or(is)?.0, was.map(|entry| entry.1), is.map(|entry| entry.1)));
            }
        })
    }
}

/// A position in the first of `chunks`.
#[derive(Clone)]
struct Cursor<'a, R: Record> {
    chunks: &'a [Chunk<R>],
    at: usize,
}

impl<'a, R: Record> Cursor<'a, R> {
    fn peek(&self) -> Option<&'a Entry<R>> {
        self.chunks.first().map(|chunk| &chunk[self.at])
    }

    /// Moves on by `entries`, but no further than the start of the next chunk.
    fn advance(&mut self, entries: usize) {
        self.at += entries;
        if self.chunks.first().is_some_and(|chunk| self.at >= chunk.len()) {
            (self.chunks, self.at) = (&self.chunks[1..], 0);
        }
    }
}

impl<'a, R: Record> Iterator for Cursor<'a, R> {
    type Item = (&'a R::Key, &'a R);

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.peek()?;
        self.advance(1);
        Some((&entry.0, &entry.1))
    }
}

impl<R: Record> Default for Table<R> {
    fn default() -> Self {
        Self { chunks: Arc::default(), len: 0 }
    }
}

impl<R: Record> PartialEq for Table<R> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.changes_since(other).next().is_none()
    }
}

impl<R: Record> Eq for Table<R> {}

impl<R: Record> Hash for Table<R> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl<R: Record> fmt::Debug for Table<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
