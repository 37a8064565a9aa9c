//! What a follower of a log gets next, and whether its cursor still holds (M7).

use super::Owner;
use crate::wire::{Appended, Follow};
use leasehold_objects_storage::entries::{self, Entry, Page, Place, Span};
use leasehold_objects_storage::error::CursorLoss;
use leasehold_objects_storage::limits::MAX_PAGE_ENTRIES;
use leasehold_objects_storage::{Error, ObjectId};
use leasehold_shards::Lease;
use std::fmt;

/// The entries of one answer.
pub(super) const PAGE: u32 = 256;

/// What a follower has seen. Users store its text, so that must stay readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    /// Of its last entry.
    number: u64,
    /// 0 if the object had none yet.
    life: i64,
    /// Of the commit that added that entry. 0 if it has not seen the entry.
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
        let (life, receipt) = (i64::from_str_radix(life, 16).ok()?, i64::from_str_radix(receipt, 16).ok()?);
        Some(Self { number: number.parse::<i64>().ok()?.try_into().ok()?, life, receipt })
    }

    fn at(page: &Page, entry: &Entry) -> Self {
        Self { number: entry.place.as_number().unwrap_or(0), life: page.life, receipt: entry.receipt }
    }

    /// Checks it against a page that begins at its own entry.
    fn loss(self, page: &Page) -> Option<(CursorLoss, &'static str)> {
        let first = page.entries.first().map(|entry| Self::at(page, entry));
        let own = first.filter(|it| it.number == self.number);
        if self.life != 0 && self.life != page.life {
            Some((CursorLoss::ObjectDeleted, "the object was deleted"))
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
    pub(super) async fn appended(&self, lease: &Lease, object: &ObjectId, follow: &Follow) -> Result<Appended, Error> {
        let of = entries::collection(Some(follow.log.clone()), None)?;
        let malformed = || Error::InvalidField("after: expected a cursor that `follow` has given".to_owned());
        let cursor = follow.cursor.as_deref().map(|text| Cursor::parse(text).ok_or_else(malformed)).transpose()?;
        let mut span = Span { places: of.all(), of, reverse: false, limit: PAGE };
        match (cursor, follow.last) {
            (Some(cursor), _) => span.places.start = Place::number(cursor.number),
            (None, Some(last)) if last > MAX_PAGE_ENTRIES => {
                return Err(Error::InvalidField(format!("last: {last}; expected 0 to {MAX_PAGE_ENTRIES}")));
            }
            (None, Some(last)) => {
                let tail = Span { reverse: true, limit: last.max(1), ..span.clone() };
                let tail = self.storage.page(lease, object, &tail, false).await?;
                let Some(first) = tail.entries.last().filter(|_| last > 0) else {
                    let seen = tail.entries.first().map(|it| Cursor::at(&tail, it)).filter(|it| it.number == tail.last);
                    return Ok(Appended { cursor: seen.unwrap_or(end_of(&tail)).to_string(), entries: Vec::new() });
                };
                span.places.start = first.place.clone();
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
        let later = page.entries.iter().map(|it| (Cursor::at(&page, it), it.value.clone().unwrap_or_default()));
        let later = later.filter(|(it, _)| it.number > cursor.map_or(0, |cursor| cursor.number));
        let entries = Vec::from_iter(later.map(|(cursor, value)| (cursor.to_string(), cursor.number, value)));
        let unmoved = || cursor.map_or(end_of(&page), |cursor| Cursor { life: page.life, ..cursor }).to_string();
        Ok(Appended { cursor: entries.last().map_or_else(unmoved, |(cursor, ..)| cursor.clone()), entries })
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
