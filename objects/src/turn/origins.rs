//! Keeps the unknown fields of an entry that a turn reads and puts back.
//!
//! A stored entry may have fields that the turn's type does not declare, as after a rollback. Decoding drops them. So
//! the turn remembers the *origin* of such an entry, its stored text, and adds the fields again when it is put in the
//! same place.

use crate::format::{Encoding, Format, json};
use crate::page::Named;
use crate::records::{Lost, fingerprint};
use crate::{CodecError, Encoded};
use leasehold_objects_storage::entries::{Collection, Place};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Rust's values have no identity, so an entry is known by where it was read, and as which type.
type Location = (Collection, Place);
type TypeName = &'static str;

#[derive(Default)]
pub(super) struct Origins {
    /// For each entry with unknown fields: its stored text, and the encoding of the value that this was decoded to.
    read: BTreeMap<Location, BTreeMap<TypeName, (Encoded, Encoding)>>,
    /// The same entries by the fingerprint of their known fields: where each was read, and which fields are unknown.
    /// This recognises a copy that is put elsewhere, so that its loss of those fields can be reported.
    contents: BTreeMap<(TypeName, u64), (Location, Lost)>,
    /// The places that the turn has deleted. What is put there afterwards is a new entry, even if it looks like a copy.
    deleted: BTreeSet<Location>,
}

fn content<V>(value: &Encoding) -> (TypeName, u64) {
    (type_name::<V>(), json(&value.encoded).map_or(0, fingerprint))
}

impl Origins {
    /// Notes that `text` was decoded to `value`.
    pub fn note<V: Serialize + DeserializeOwned>(
        &mut self,
        named: &Named,
        place: Place,
        text: &Arc<str>,
        value: &V,
    ) -> Result<(), CodecError> {
        let format = Format::of_json(&named.migration);
        let stored = Encoded::Json(Arc::clone(text));
        // A value that cannot be encoded may still be read. Putting it back fails.
        let Ok(before) = format.encode(value) else { return Ok(()) };

        let location = (named.of.clone(), place);
        if let Some(unknown) = format.with_unknown(&stored, &before, |unknown| Some(unknown.all()))? {
            self.contents.insert(content::<V>(&before), (location.clone(), unknown));
            self.read.entry(location).or_default().insert(type_name::<V>(), (stored, before));
        } else if let Some(types) = self.read.get_mut(&location) {
            types.remove(type_name::<V>());
        }
        Ok(())
    }

    /// Notes that an entry is deleted, so that its unknown fields are not kept.
    pub fn forget(&mut self, of: &Collection, place: &Place) {
        let location = (of.clone(), place.clone());
        self.read.remove(&location);
        self.deleted.insert(location);
    }

    /// Returns the text to store for `value` at `place`, and the unknown fields that are lost by storing it.
    pub fn next<V: Serialize + DeserializeOwned>(
        &mut self,
        named: &Named,
        place: Place,
        value: &V,
    ) -> Result<(Encoded, Lost), CodecError> {
        let format = Format::of_json(&named.migration);
        let location = (named.of.clone(), place);
        let after = format.encode(value)?;

        // A value with another id replaces the entry that was read here, and does not get its fields.
        let read_here = self.read.get(&location).and_then(|types| types.get(type_name::<V>()));
        let is_other = read_here.is_some_and(|(_, before)| before.has_other_id(&after));
        let origin = if is_other { None } else { read_here };

        // A value that equals an entry from elsewhere may be a copy, or may only look the same. So it does not get that
        // entry's unknown fields either, and they are reported as lost.
        let may_be_copy = origin.is_none() && !self.contents.is_empty() && !self.deleted.contains(&location);
        let mut left_behind = None;
        if may_be_copy
            && let Some((from, unknown)) = self.contents.get(&content::<V>(&after))
            && *from != location
        {
            left_behind = Some(unknown.clone());
        }

        let (encoded, lost) = format.next(origin.map(|(stored, before)| (stored, before)), after)?;
        if is_other {
            self.read.remove(&location);
        }
        Ok((encoded, left_behind.unwrap_or(lost)))
    }
}
