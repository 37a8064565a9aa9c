//! Reads the entries of logs and maps. A turn's uncommitted changes are laid over what the database returns.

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

    /// The key is random, so that any two reads can share a batch.
    fn key(&self) -> KeyHash {
        rand::random()
    }

    /// A page seldom fills its room, and a small document's load uses almost none. Counting all of it would make their
    /// batches small. The price is that a batch of full pages has four times the usual bytes.
    fn bytes(&self) -> usize {
        self.max_bytes / 4
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        store.pages(namespace, calls)
    }
}

/// An entry's number or key, in the form that users give it.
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
    /// The position does not fit this log or map. The text names `field`.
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
    /// The name of the map, if it is one.
    pub map: Option<Arc<str>>,
    /// Asks for this entry alone. The other bounds are then ignored.
    pub only: Option<Position>,
    /// The lower bound, which is excluded.
    pub after: Option<Position>,
    /// The upper bound, which is excluded.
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
    /// The stored positions that it covers.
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
        let start = match &self.after {
            Some(after) => after.place("after", &of)?.next(),
            None => all.start,
        };
        let end = match &self.before {
            Some(before) => before.place("before", &of)?,
            None => all.end,
        };
        Ok(Span { of, places: start.clone()..end.max(start), reverse: self.reverse, limit: self.limit })
    }
}

impl Span {
    /// Removes the places up to and including `last`, in the order of reading, and returns them.
    fn take_through(&mut self, last: &Place) -> std::ops::Range<Place> {
        if self.reverse {
            let end = std::mem::replace(&mut self.places.end, last.clone());
            last.clone()..end
        } else {
            let start = std::mem::replace(&mut self.places.start, last.next());
            start..last.next()
        }
    }
}

impl Storage {
    /// A page of the committed entries of `span`. It may have fewer than the limit, but is empty only if none are left.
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

    /// A page of the entries of `range`, as they are after `changes`. It may have fewer than the limit, but is empty
    /// only if none are left.
    pub async fn entries(
        self: &Arc<Self>,
        object: (&Lease, &ObjectId),
        range: &Range,
        changes: &Changes,
        deadline: Instant,
    ) -> Result<Listing, Error> {
        let (lease, id) = object;
        limits::check_keys(id, None)?;
        let _pause = Stopwatch::current().map(|it| it.pause());
        let mut span = range.checked()?;
        let mut request = Request::new(self, lease, id, 0, deadline)?;
        crate::lock(&self.shard(lease).kinds_with_entries).insert(id.kind.clone());

        let wanted = span.limit as usize;
        // Entries that the turn has deleted must not shorten the page.
        let deleted = changes.range(span.places.clone()).filter(|(_, value)| value.is_none());
        span.limit += deleted.take(MAX_PAGE_ENTRIES as usize).count() as u32;

        // Another round is needed only if the turn has deleted every entry of the page.
        loop {
            let (page, has_more) = request.page(&span, !range.keys_only).await?;
            let covered = match page.entries.last() {
                Some(last) if has_more => span.take_through(&last.place),
                Some(_) | None => span.places.clone(),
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
