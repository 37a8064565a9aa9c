//! Answers a follower of a log with the entries after its cursor, or tells it that it has missed some.
//!
//! A number alone would not be a safe cursor: an object that is deleted and created again starts a new log, and a
//! database that is restored may reuse numbers. So a cursor also names the object's *life*, an id that changes with
//! each deletion, and the *receipt*, the id of the commit that added the entry.

use super::Owner;
use crate::wire::{Appended, Follow};
use leasehold_objects_storage::entries::{self, Entry, Page, Place, Span};
use leasehold_objects_storage::error::CursorLoss;
use leasehold_objects_storage::limits::MAX_PAGE_ENTRIES;
use leasehold_objects_storage::{Error, ObjectId};
use leasehold_shards::Lease;
use std::fmt;

/// The most entries in one answer.
pub(super) const PAGE: u32 = 256;

/// The last entry that a follower has seen. Users store the text of a cursor, so later releases must still parse it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    /// The entry's number.
    number: u64,
    /// The object's life. 0 if the object had none yet.
    life: i64,
    /// The receipt of the commit that added the entry. 0 if the follower has not seen the entry itself.
    receipt: i64,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}-{:x}", self.number, self.life, self.receipt)
    }
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let [number, life, receipt] = Vec::from_iter(text.splitn(3, '-')).try_into().ok()?;
        let life = i64::from_str_radix(life, 16).ok()?;
        let receipt = i64::from_str_radix(receipt, 16).ok()?;
        Some(Self { number: number.parse::<i64>().ok()?.try_into().ok()?, life, receipt })
    }

    fn at(page: &Page, entry: &Entry) -> Self {
        Self { number: entry.place.as_number().unwrap_or(0), life: page.life, receipt: entry.receipt }
    }

    /// Why the follower cannot continue from this cursor, or `None` if it can. `page` must have been read starting at
    /// the cursor's own entry.
    fn loss(self, page: &Page) -> Option<(CursorLoss, &'static str)> {
        let first = page.entries.first().map(|entry| Self::at(page, entry));
        let own = first.filter(|it| it.number == self.number);
        if self.life != 0 && self.life != page.life {
            Some((CursorLoss::ObjectDeleted, "the object was deleted, or replaced by an import"))
        } else if self.number > page.last || own.is_some_and(|it| self.receipt != 0 && it.receipt != self.receipt) {
            Some((CursorLoss::LogRewound, "the database has gone back, and lost the cursor's entry"))
        } else if self.number < page.last && first.is_none_or(|it| it.number > self.number + 1) {
            Some((CursorLoss::LogTrimmed, "the entries after the cursor were removed"))
        } else {
            None
        }
    }
}

impl Owner {
    /// Reads the next entries for a follower, or fails if its cursor is lost (M7).
    pub(super) async fn appended(&self, lease: &Lease, object: &ObjectId, follow: &Follow) -> Result<Appended, Error> {
        let of = entries::collection(Some(follow.log.clone()), None)?;
        let malformed = || Error::InvalidField("after: expected a cursor that `follow` has given".to_owned());
        let cursor = follow.cursor.as_deref().map(|text| Cursor::parse(text).ok_or_else(malformed)).transpose()?;

        // Find where to begin.
        let mut span = Span { places: of.all(), of, reverse: false, limit: PAGE };
        match (cursor, follow.last) {
            (Some(cursor), _) => span.places.start = Place::number(cursor.number),
            (None, Some(last)) if last > MAX_PAGE_ENTRIES => {
                return Err(Error::InvalidField(format!("last: {last}; expected 0 to {MAX_PAGE_ENTRIES}")));
            }
            (None, Some(last)) => {
                let tail = Span { reverse: true, limit: last.max(1), ..span.clone() };
                let tail = self.storage.page(lease, object, &tail, false).await?;
                match tail.entries.last() {
                    Some(oldest) if last > 0 => span.places.start = oldest.place.clone(),
                    // No earlier entries are wanted, or there are none. The follower only gets a cursor at the end of
                    // the log.
                    Some(_) | None => {
                        let newest = tail.entries.first().map(|it| Cursor::at(&tail, it));
                        let end = newest.filter(|it| it.number == tail.last).unwrap_or(end_of(&tail));
                        return Ok(Appended { cursor: end.to_string(), entries: Vec::new() });
                    }
                }
            }
            (None, None) => {}
        }

        let page = self.storage.page(lease, object, &span, true).await?;
        if let Some((loss, why)) = cursor.and_then(|cursor| cursor.loss(&page)) {
            let advice = "read what is there, and follow from there";
            return Err(Error::CursorLost(
                loss,
                format!("{} {:?}, log {}: {why}; {advice}", object.kind, object.key, follow.log),
            ));
        }

        // The page includes the cursor's own entry, which the follower has seen.
        let later = page.entries.iter().map(|it| (Cursor::at(&page, it), it.value.clone().unwrap_or_default()));
        let later = later.filter(|(it, _)| it.number > cursor.map_or(0, |cursor| cursor.number));
        let entries = Vec::from_iter(later.map(|(cursor, value)| (cursor.to_string(), cursor.number, value)));
        let next_cursor = match (entries.last(), cursor) {
            (Some((text, ..)), _) => text.clone(),
            (None, Some(cursor)) => Cursor { life: page.life, ..cursor }.to_string(),
            (None, None) => end_of(&page).to_string(),
        };
        Ok(Appended { cursor: next_cursor, entries })
    }
}

const fn end_of(page: &Page) -> Cursor {
    Cursor { number: page.last, life: page.life, receipt: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Life 7, whose entries came with commit 9.
    fn page(last: u64, numbers: &[u64]) -> Page {
        let entry = |number: &u64| Entry { place: Place::number(*number), receipt: 9, bytes: 1, value: None };
        Page { life: 7, last, entries: numbers.iter().map(entry).collect() }
    }

    #[test]
    fn m7_a_cursor_is_lost_with_its_life_its_commit_or_what_it_has_missed() {
        use CursorLoss::{LogRewound, LogTrimmed, ObjectDeleted};
        for (cursor, page, loss) in [
            ("5-7-9", page(6, &[5, 6]), None),
            ("5-7-9", page(9, &[5, 9]), None),
            ("5-7-9", page(6, &[6]), None),
            ("5-7-9", page(5, &[]), None),
            ("0-0-0", page(1, &[1]), None),
            ("5-6-9", page(6, &[5, 6]), Some(ObjectDeleted)),
            ("5-7-9", Page::default(), Some(ObjectDeleted)),
            ("5-7-8", page(6, &[5, 6]), Some(LogRewound)),
            ("5-7-9", page(4, &[]), Some(LogRewound)),
            ("5-7-9", page(7, &[7]), Some(LogTrimmed)),
            ("5-7-9", page(7, &[]), Some(LogTrimmed)),
        ] {
            assert_eq!(Cursor::parse(cursor).unwrap().loss(&page).map(|(loss, _)| loss), loss, "{cursor} in {page:?}");
        }
        assert_eq!(["", "5", "5-7", "-5-7-9", "5-7-9-1", "x-7-9"].map(Cursor::parse), [None; 6]);
    }
}
