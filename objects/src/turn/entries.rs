//! The logs and maps of an object, as a turn sees them.
//!
//! A write goes into the turn's draft. A read asks the database, and lays the draft's changes over the answer.

use super::draft::Draft;
use super::origins::Origins;
use super::{Base, DELETED, Effects};
use crate::codec::refuse_loss;
use crate::limits::{self, MAX_LOGS};
use crate::page::{self, Named, only};
use crate::{Error, Page, format, lock};
use futures::{Stream, TryStreamExt};
use leasehold_objects_storage::entries::{Changes, Listing, Place, Position, Range};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};

/// What logs and maps have in common.
struct Entries<'a> {
    base: &'a Base,
    draft: &'a mut Draft,
    origins: &'a Mutex<Origins>,
    is_deleted: bool,
    named: Named,
}

impl<'a> Entries<'a> {
    fn new<T>(turn: &'a mut Effects<T>, is_log: bool, name: &str) -> Self {
        let Effects { base, draft, origins, is_deleted, opened, .. } = turn;
        let named = Named::new(&base.object.id, &base.kind.codec.options, is_log, name);
        if let Some(opened) = opened {
            opened.insert(named.of.clone());
        }
        Self { base, draft, origins, is_deleted: *is_deleted, named }
    }

    /// The last number that a log has used, including this turn's entries. 0 for a map.
    fn last(&self) -> u64 {
        let of = &self.named.of;
        match self.draft.entries(of) {
            Some(changed) => changed.last,
            None if of.is_log => self.base.row.logs.get(&of.name).copied().unwrap_or(0),
            None => 0,
        }
    }

    fn place(&self, position: &Position) -> Result<Place, Error> {
        let of = &self.named.of;
        let (form, field) = if of.is_log { ("log", "number") } else { ("map", "key") };
        limits::check_name(form, &of.name)?;
        position.place(field, of)
    }

    /// What this turn has put at `place`. `Some(None)` if it has deleted the entry.
    fn own_change(&self, place: &Place) -> Option<&Option<Arc<str>>> {
        self.draft.entries(&self.named.of)?.changes.get(place)
    }

    fn put<V: Serialize + DeserializeOwned>(&mut self, position: &Position, value: &V) -> Result<(), Error> {
        let named = &self.named;
        let place = self.place(position)?;
        if self.is_deleted {
            return Err(named.invalid(position, DELETED));
        }

        let next = lock(self.origins).next(named, place, value);
        let text = next.and_then(|(encoded, lost)| {
            refuse_loss(format_args!("{}[*]", named.of.name), &lost)?;
            format::value_text(encoded)
        });
        let text = text.map_err(|why| named.invalid(position, why))?;
        self.change(position, Some(text))
    }

    /// Deletes an entry. If it cannot exist, no change is recorded, so that the turn does not create the object's row.
    fn delete(&mut self, position: &Position) -> Result<(), Error> {
        let place = self.place(position)?;
        let may_be_there = match position {
            Position::Number(number) => (1..=self.last()).contains(number),
            Position::Key(_) => self.base.row.version > 0 || self.own_change(&place).is_some(),
        };
        if may_be_there { self.change(position, None) } else { Ok(()) }
    }

    fn change(&mut self, position: &Position, text: Option<Arc<str>>) -> Result<(), Error> {
        let place = self.place(position)?;
        let last = self.last().max(place.as_number().unwrap_or(0));
        if text.is_none() {
            lock(self.origins).forget(&self.named.of, &place);
        }
        self.draft.change(&self.named.of, last, place, text).map_err(|why| self.named.invalid(position, why))
    }

    async fn get<V: Serialize + DeserializeOwned>(&self, position: Position) -> Result<Option<V>, Error> {
        let listing = match self.own_change(&self.place(&position)?) {
            Some(None) => return Ok(None),
            Some(own) => vec![(position, own.clone())],
            None => self.read(only(position)).await?,
        };
        let value = self.named.first(&listing)?;
        self.note(&listing, value.iter())?;
        Ok(value)
    }

    /// Remembers the unknown fields of `listing`, which was decoded to `values`.
    fn note<'v, V>(&self, listing: &Listing, values: impl Iterator<Item = &'v V>) -> Result<(), Error>
    where
        V: Serialize + DeserializeOwned + 'v,
    {
        for ((position, text), value) in listing.iter().zip(values) {
            let Some(text) = text else { continue };
            let noted = lock(self.origins).note(&self.named, self.place(position)?, text, value);
            noted.map_err(|why| self.named.invalid(position, why))?;
        }
        Ok(())
    }

    async fn read(&self, range: Range) -> Result<Listing, Error> {
        let object = &self.base.object;
        let unchanged = Changes::new();
        let changes = self.draft.entries(&self.named.of).map_or(&unchanged, |it| &it.changes);
        object.entries(&self.named.within(range), changes).await
    }

    async fn delete_range(&mut self, range: Range) -> Result<usize, Error> {
        let found = self.read(Range { keys_only: true, ..range }).await?;
        for (position, _) in &found {
            self.change(position, None)?;
        }
        Ok(found.len())
    }
}

/// Entries that are numbered from 1. No number is used twice while the object lives. See [`Effects::log`].
///
/// Changes are committed with the turn, and its own reads see them. A read waits for the database. An entry that the
/// turn reads and puts back in its place keeps the fields that `V` does not know.
///
/// # Errors
/// [`Error::InvalidField`] for a bad name, number, key or limit. [`Error::InvalidState`] for an entry that is over 1 MiB or
/// does not fit `V`, for a turn that would change over 10,000 entries or 4 MiB, and for a write after [`Effects::delete`].
pub struct Log<'a, V>(Entries<'a>, PhantomData<fn(V) -> V>);

impl<'a, V> Log<'a, V> {
    pub(super) fn new<T>(turn: &'a mut Effects<T>, name: &str) -> Self {
        Self(Entries::new(turn, true, name), PhantomData)
    }

    /// The number of the last entry that was appended, also if it was deleted since. 0 before the first.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.0.last()
    }

    /// Removes the entry with this number, if there is one.
    pub fn delete(&mut self, number: u64) -> Result<(), Error> {
        self.0.delete(&Position::Number(number))
    }

    /// Removes the entries of `page`, and returns how many. Repeat it, in further turns, until that is 0.
    pub async fn delete_range(&mut self, page: Page<u64>) -> Result<usize, Error> {
        self.0.delete_range(page.range()).await
    }
}

impl<V: Serialize + DeserializeOwned> Log<'_, V> {
    /// Adds `value`, and returns its number. An object may have 100 logs.
    pub fn append(&mut self, value: &V) -> Result<u64, Error> {
        let number = self.last() + 1;
        if number == 1 {
            let Entries { base, draft, named, .. } = &self.0;
            let stored_logs = &base.row.logs;
            let new_logs = draft.logs().filter(|(name, _)| !stored_logs.contains_key(name)).count();
            if stored_logs.len() + new_logs >= MAX_LOGS {
                return Err(named.invalid(&Position::Number(1), format!("an object may have {MAX_LOGS} logs at most")));
            }
        }

        self.0.put(&Position::Number(number), value)?;
        Ok(number)
    }

    /// Replaces the entry with this number, which [`append`](Self::append) must have returned earlier. Followers of the
    /// log are not notified of the change.
    pub fn put(&mut self, number: u64, value: &V) -> Result<(), Error> {
        if !(1..=self.last()).contains(&number) {
            return Err(Error::InvalidField(format!("number: {number}; expected 1 to the last, {}", self.last())));
        }
        self.0.put(&Position::Number(number), value)
    }

    /// The entry with this number.
    pub async fn get(&self, number: u64) -> Result<Option<V>, Error> {
        self.0.get(Position::Number(number)).await
    }

    /// Some entries, each with its number.
    pub async fn page(&self, page: Page<u64>) -> Result<Vec<(u64, V)>, Error> {
        self.decode(&self.0.read(page.range()).await?)
    }
}

impl<'a, V: Serialize + DeserializeOwned> Log<'a, V> {
    /// Streams the entries of `page` and of all pages after it, in its direction and within its bounds.
    ///
    /// The stream borrows the log. If your loop appends or deletes entries, iterate over the result of `all` instead.
    pub fn entries(&self, page: Page<u64>) -> impl Stream<Item = Result<(u64, V), Error>> + Unpin + use<'_, 'a, V> {
        page::entries(page.range(), |range| self.0.read(range), |listing| self.decode(listing))
    }

    /// All entries, the oldest first. They must fit into memory.
    pub async fn all(&self) -> Result<Vec<(u64, V)>, Error> {
        self.entries(Page::LARGEST).try_collect().await
    }

    fn decode(&self, listing: &Listing) -> Result<Vec<(u64, V)>, Error> {
        let entries = self.0.named.numbered(listing)?;
        self.0.note(listing, entries.iter().map(|(_, value)| value))?;
        Ok(entries)
    }
}

/// Entries by key. A key has 1 to 1,024 bytes and no NUL character. All else is as in a [`Log`].
pub struct Map<'a, V>(Entries<'a>, PhantomData<fn(V) -> V>);

impl<'a, V> Map<'a, V> {
    pub(super) fn new<T>(turn: &'a mut Effects<T>, name: &str) -> Self {
        Self(Entries::new(turn, false, name), PhantomData)
    }

    /// Removes the entry with this key, if there is one.
    pub fn delete(&mut self, key: &str) -> Result<(), Error> {
        self.0.delete(&Position::Key(key.into()))
    }

    /// Removes the entries of `page`, and returns how many. Repeat it, in further turns, until that is 0.
    pub async fn delete_range(&mut self, page: Page<&str>) -> Result<usize, Error> {
        self.0.delete_range(page.range()).await
    }
}

impl<V: Serialize + DeserializeOwned> Map<'_, V> {
    /// Stores `value` under `key`.
    pub fn put(&mut self, key: &str, value: &V) -> Result<(), Error> {
        self.0.put(&Position::Key(key.into()), value)
    }

    /// The entry with this key.
    pub async fn get(&self, key: &str) -> Result<Option<V>, Error> {
        self.0.get(Position::Key(key.into())).await
    }

    /// Some entries, each with its key.
    pub async fn page(&self, page: Page<&str>) -> Result<Vec<(String, V)>, Error> {
        self.decode(&self.0.read(page.range()).await?)
    }
}

impl<'a, V: Serialize + DeserializeOwned> Map<'a, V> {
    /// Streams the entries of `page` and of all pages after it, in its direction and within its bounds.
    ///
    /// The stream borrows the map. If your loop puts or deletes entries, iterate over the result of `all` instead.
    pub fn entries(&self, page: Page<&str>) -> impl Stream<Item = Result<(String, V), Error>> + Unpin + use<'_, 'a, V> {
        page::entries(page.range(), |range| self.0.read(range), |listing| self.decode(listing))
    }

    /// All entries, in the order of their keys. They must fit into memory.
    pub async fn all(&self) -> Result<Vec<(String, V)>, Error> {
        self.entries(Page::LARGEST).try_collect().await
    }

    fn decode(&self, listing: &Listing) -> Result<Vec<(String, V)>, Error> {
        let entries = self.0.named.keyed(listing)?;
        self.0.note(listing, entries.iter().map(|(_, value)| value))?;
        Ok(entries)
    }
}

impl<V> fmt::Debug for Log<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Log").field(&self.0.named.of.name).finish()
    }
}

impl<V> fmt::Debug for Map<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Map").field(&self.0.named.of.name).finish()
    }
}
