//! Reads of logs and maps (M6), which also see what the reader's turn has changed.

use crate::batches::{Answers, Call};
use crate::limits::{self, MAX_ENTRY_CHANGES, MAX_KEY_BYTES, MAX_PAGE_ENTRIES};
use crate::request::Request;
use crate::{Error, ObjectId, Storage};
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_persistence::objects::ObjectStore;
use leasehold_persistence::objects::entries::PageRead;
pub use leasehold_persistence::objects::entries::{Collection, Entry, EntryChanges, Logs, Page, Place};
use leasehold_persistence::queue::KeyHash;
use leasehold_shards::Lease;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// JSON text for each place that a turn has put, and `None` for each that it has deleted.
pub type Changes = BTreeMap<Place, Option<Arc<str>>>;
/// Entries in order. Each has its JSON text, unless only the keys were asked for.
pub type Listing = Vec<(Position, Option<Arc<str>>)>;

impl Call for PageRead {
    type Answer = Option<Page>;

    /// Reads need not take turns.
    fn key(&self) -> KeyHash {
        rand::random()
    }

    fn bytes(&self) -> usize {
        self.max_bytes
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.pages(namespace, calls)
    }
}

/// Names an entry, as users do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "the number of an entry in a log, or its key in a map")]
pub enum Position {
    /// In a log.
    Number(u64),
    /// In a map.
    Key(Arc<str>),
}

impl Position {
    /// Its place in `of`.
    ///
    /// # Errors
    /// It cannot be there. The text names `field`.
    pub fn place(&self, field: &str, of: &Collection) -> Result<Place, Error> {
        match self {
            Self::Number(number) if of.is_log && i64::try_from(*number).is_ok() => Ok(Place::number(*number)),
            Self::Key(key) if !of.is_log => limits::check_text(field, key, MAX_KEY_BYTES).map(|()| Place::key(key)),
            Self::Number(_) | Self::Key(_) => {
                let expected = if of.is_log { "a number of the log" } else { "a string, as a key of the map" };
                Err(Error::InvalidField(format!("{field}: expected {expected} {}", of.name)))
            }
        }
    }

    fn of(place: &Place) -> Self {
        place.as_number().map_or_else(|| Self::Key(place.as_key().unwrap_or_default().into()), Self::Number)
    }
}

/// The log or the map that a request names.
///
/// # Errors
/// It names neither or both, or the name is invalid.
pub fn collection(log: Option<Arc<str>>, map: Option<Arc<str>>) -> Result<Collection, Error> {
    match (log, map) {
        (Some(name), None) => limits::check_name("log", &name).map(|()| Collection { is_log: true, name }),
        (None, Some(name)) => limits::check_name("map", &name).map(|()| Collection { is_log: false, name }),
        (None, None) | (Some(_), Some(_)) => Err(Error::InvalidField("log: expected either this or map".to_owned())),
    }
}

/// Which entries a reader wants.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Range {
    /// The name of the log, if it is one.
    pub log: Option<Arc<str>>,
    /// Or else the name of the map.
    pub map: Option<Arc<str>>,
    /// One entry. The other bounds do not count then.
    pub only: Option<Position>,
    /// An exclusive bound.
    pub after: Option<Position>,
    /// The same at the other end.
    pub before: Option<Position>,
    /// Whether the last comes first.
    pub reverse: bool,
    /// The most entries.
    pub limit: u32,
    /// Leaves the values out, and allows a higher limit.
    pub keys_only: bool,
}

/// A range that was checked.
#[derive(Debug, Clone)]
pub struct Span {
    /// The log or map.
    pub of: Collection,
    /// The places.
    pub places: std::ops::Range<Place>,
    /// Whether the last comes first.
    pub reverse: bool,
    /// The most entries, from 1.
    pub limit: u32,
}

impl Range {
    /// # Errors
    /// Which field is wrong.
    pub fn checked(&self) -> Result<Span, Error> {
        let of = collection(self.log.clone(), self.map.clone())?;
        if let Some(only) = &self.only {
            let place = only.place(if of.is_log { "number" } else { "key" }, &of)?;
            return Ok(Span { of, places: place.clone()..place.next(), reverse: false, limit: 1 });
        }
        let most = if self.keys_only { MAX_ENTRY_CHANGES as u32 } else { MAX_PAGE_ENTRIES };
        if !(1..=most).contains(&self.limit) {
            return Err(Error::InvalidField(format!("limit: {}; expected 1 to {most}", self.limit)));
        }
        let all = of.all();
        let start = self.after.as_ref().map_or(Ok(all.start), |it| it.place("after", &of).map(|place| place.next()))?;
        let end = self.before.as_ref().map_or(Ok(all.end), |it| it.place("before", &of))?;
        Ok(Span { of, places: start.clone()..end.max(start), reverse: self.reverse, limit: self.limit })
    }
}

impl Span {
    /// Splits off the places up to `last`, in the order of reading.
    fn take_through(&mut self, last: &Place) -> std::ops::Range<Place> {
        match self.reverse {
            false => std::mem::replace(&mut self.places.start, last.next())..last.next(),
            true => last.clone()..std::mem::replace(&mut self.places.end, last.clone()),
        }
    }
}

impl Storage {
    /// The committed entries of `span`, with their values or without. It may be short, and is empty only at the end.
    pub async fn page(
        self: &Arc<Self>,
        lease: &Lease,
        id: &ObjectId,
        span: &Span,
        values: bool,
    ) -> Result<Page, Error> {
        limits::check_keys(id, None)?;
        Ok(Request::new(self, lease, id, 0, self.deadline())?.page(span, values).await?.0)
    }

    /// The entries of `range`, as they are after `changes`. It may be short, and is empty only at the end.
    pub async fn entries(
        self: &Arc<Self>,
        (lease, id): (&Lease, &ObjectId),
        range: &Range,
        changes: &Changes,
        deadline: Instant,
    ) -> Result<Listing, Error> {
        limits::check_keys(id, None)?;
        let _pause = Stopwatch::current().map(|it| it.pause());
        let (mut span, mut request) = (range.checked()?, Request::new(self, lease, id, 0, deadline)?);
        crate::lock(&self.shard(lease).kinds_with_entries).insert(id.kind.clone());
        let wanted = span.limit as usize;
        // Entries that the turn has deleted must not shorten the page.
        let deleted = changes.range(span.places.clone()).filter(|(_, value)| value.is_none());
        span.limit += deleted.take(MAX_PAGE_ENTRIES as usize).count() as u32;
        // Each further round has passed an entry that the turn has deleted.
        loop {
            let (page, has_more) = request.page(&span, !range.keys_only).await?;
            let covered = match page.entries.last().filter(|_| has_more) {
                Some(last) => span.take_through(&last.place),
                None => span.places.clone(),
            };
            let mut found = Changes::from_iter(page.entries.into_iter().map(|it| (it.place, it.value)));
            for (place, value) in changes.range(covered) {
                match value {
                    Some(value) => found.insert(place.clone(), (!range.keys_only).then(|| value.clone())),
                    None => found.remove(place),
                };
            }
            if !found.is_empty() || !has_more {
                let next = || if span.reverse { found.pop_last() } else { found.pop_first() };
                let listed = std::iter::from_fn(next).take(wanted);
                return Ok(listed.map(|(place, value)| (Position::of(&place), value)).collect());
            }
            span.limit = span.limit.max(MAX_PAGE_ENTRIES);
        }
    }
}
