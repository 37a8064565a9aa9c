//! Selects a page of a log or a map, and decodes its entries. Turns and readers in other processes both use this
//! module.

use crate::kind_options::Migration;
use crate::limits::MAX_PAGE_ENTRIES;
use crate::{Error, KindOptions};
use futures::{Stream, TryFutureExt, TryStreamExt, stream};
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::entries::{Collection, Listing, Position, Range};
use serde::de::DeserializeOwned;
use std::fmt::Display;

/// A part of a log, by numbers (`P` is `u64`), or of a map, by keys (`&str`). Keys are in the order of their bytes.
///
/// A page holds about 4 MiB at most, so it may have fewer entries than its limit. It is empty only if no entries are
/// left.
///
/// ```
/// # use leasehold_objects::Page;
/// let newest: Page<u64> = Page::last(50);
/// let older = Page::last(50).before(951);
/// let names = Page::first(100).after("ann");
/// ```
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Page<P> {
    after: Option<P>,
    before: Option<P>,
    limit: u32,
    reverse: bool,
}

impl<P> Page<P> {
    pub(crate) const LARGEST: Self = Self::first(MAX_PAGE_ENTRIES);

    /// Up to `limit` entries from the start. The limit is 1 to 1,000, or up to 10,000 for `delete_range`.
    pub const fn first(limit: u32) -> Self {
        Self { after: None, before: None, limit, reverse: false }
    }

    /// Up to `limit` entries from the end. The last comes first.
    pub const fn last(limit: u32) -> Self {
        Self { after: None, before: None, limit, reverse: true }
    }

    /// Only entries above this number or key. `None` is no bound.
    pub fn after(self, bound: impl Into<Option<P>>) -> Self {
        Self { after: bound.into(), ..self }
    }

    /// Only entries below this number or key. `None` is no bound.
    pub fn before(self, bound: impl Into<Option<P>>) -> Self {
        Self { before: bound.into(), ..self }
    }

    /// Lets a test make a page shorter.
    #[cfg(test)]
    pub(crate) fn at_most(self, limit: u32) -> Self {
        Self { limit: self.limit.min(limit), ..self }
    }

    fn range_by(self, position: impl Fn(P) -> Position) -> Range {
        let Self { after, before, limit, reverse } = self;
        Range { after: after.map(&position), before: before.map(&position), limit, reverse, ..Range::default() }
    }
}

impl Page<u64> {
    pub(crate) fn range(self) -> Range {
        // A `Range` refuses a bound above `i64::MAX`. No entry has such a number, so the bound can be lowered to
        // `i64::MAX`.
        self.range_by(|number| Position::Number(number.min(i64::MAX.cast_unsigned())))
    }
}

impl Page<&str> {
    pub(crate) fn range(self) -> Range {
        self.range_by(|key| Position::Key(key.into()))
    }
}

/// The range of one entry.
pub(crate) fn only(position: Position) -> Range {
    Range { only: Some(position), limit: 1, ..Range::default() }
}

/// Streams the entries of `first` and of each range after it, until a listing is empty. A short listing does not show
/// the end, because a page is also limited in bytes.
pub(crate) fn entries<E, Reading>(
    first: Range,
    read: impl Fn(Range) -> Reading,
    decode: impl Fn(&Listing) -> Result<Vec<E>, Error>,
) -> impl Stream<Item = Result<E, Error>> + Unpin
where
    Reading: Future<Output = Result<Listing, Error>>,
{
    let listings = stream::try_unfold(first, move |range| {
        read(range.clone()).map_ok(move |listing| {
            let last = Some(listing.last()?.0.clone());
            let next = if range.reverse { Range { before: last, ..range } } else { Range { after: last, ..range } };
            Some((listing, next))
        })
    });
    let pages = listings.and_then(move |listing| std::future::ready(decode(&listing)));
    Box::pin(pages.map_ok(|page| stream::iter(page.into_iter().map(Ok))).try_flatten())
}

/// One log or map of one object.
#[derive(Debug, Clone)]
pub(crate) struct Named {
    pub object: ObjectId,
    pub of: Collection,
    pub migration: Migration,
}

impl Named {
    pub fn new(object: &ObjectId, options: &KindOptions, is_log: bool, name: &str) -> Self {
        let of = Collection { is_log, name: name.into() };
        Self { object: object.clone(), migration: options.migration(&of), of }
    }

    /// `range` in this log or map.
    pub fn within(&self, range: Range) -> Range {
        let Collection { is_log, name } = &self.of;
        Range { log: is_log.then(|| name.clone()), map: (!is_log).then(|| name.clone()), ..range }
    }

    pub fn invalid(&self, position: &Position, why: impl Display) -> Error {
        let ObjectId { kind, key } = &self.object;
        let name = &self.of.name;
        Error::InvalidState(match position {
            Position::Number(number) => format!("{kind} {key:?}: log {name}[{number}]: {why}"),
            Position::Key(entry) => format!("{kind} {key:?}: map {name}[{entry:.64?}]: {why}"),
        })
    }

    pub fn decode<V: DeserializeOwned>(&self, position: &Position, text: Option<&str>) -> Result<V, Error> {
        let text = text.unwrap_or_default();
        let decoded = self.migration.apply(text).and_then(|new| serde_json::from_str(new.as_deref().unwrap_or(text)));
        decoded.map_err(|why| self.invalid(position, format!("it cannot be decoded: {why}")))
    }

    pub fn first<V: DeserializeOwned>(&self, listing: &Listing) -> Result<Option<V>, Error> {
        listing.first().map(|(position, text)| self.decode(position, text.as_deref())).transpose()
    }

    pub fn numbered<V: DeserializeOwned>(&self, listing: &Listing) -> Result<Vec<(u64, V)>, Error> {
        self.decode_all(listing, |position| if let Position::Number(number) = position { Some(*number) } else { None })
    }

    pub fn keyed<V: DeserializeOwned>(&self, listing: &Listing) -> Result<Vec<(String, V)>, Error> {
        self.decode_all(
            listing,
            |position| if let Position::Key(key) = position { Some(key.to_string()) } else { None },
        )
    }

    fn decode_all<P, V: DeserializeOwned>(
        &self,
        listing: &Listing,
        plain: impl Fn(&Position) -> Option<P>,
    ) -> Result<Vec<(P, V)>, Error> {
        let decoded = listing.iter().map(|(position, text)| {
            let plain =
                plain(position).ok_or_else(|| self.invalid(position, "the owner has answered another request"))?;
            Ok((plain, self.decode(position, text.as_deref())?))
        });
        decoded.collect()
    }
}
