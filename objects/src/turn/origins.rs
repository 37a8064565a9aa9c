//! The entries with unknown fields that a turn has read, so that putting one back keeps those fields (K11).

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
    /// What was stored, and what that was decoded to.
    read: BTreeMap<Location, BTreeMap<TypeName, (Encoded, Encoding)>>,
    /// By the fingerprint of the known fields: where such a value was read, and what a copy of it lacks.
    contents: BTreeMap<(TypeName, u64), (Location, Lost)>,
    /// What is put here is a new entry, even if it looks like another.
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
        let (format, stored) = (Format::of_json(&named.migration), Encoded::Json(Arc::clone(text)));
        // A value that cannot be encoded may still be read. Putting it back fails.
        let Ok(before) = format.encode(value) else { return Ok(()) };
        let location = (named.of.clone(), place);
        if let Some(unknown) = format.with_unknown((&stored, &before), |unknown| Some(unknown.all()))? {
            self.contents.insert(content::<V>(&before), (location.clone(), unknown));
            self.read.entry(location).or_default().insert(type_name::<V>(), (stored, before));
        } else if let Some(types) = self.read.get_mut(&location) {
            types.remove(type_name::<V>());
        }
        Ok(())
    }

    /// The entry is deleted, and its unknown fields with it.
    pub fn forget(&mut self, of: &Collection, place: &Place) {
        let location = (of.clone(), place.clone());
        self.read.remove(&location);
        self.deleted.insert(location);
    }

    /// What to store for `value` at `place`, and which fields that loses.
    pub fn next<V: Serialize + DeserializeOwned>(
        &mut self,
        named: &Named,
        place: Place,
        value: &V,
    ) -> Result<(Encoded, Lost), CodecError> {
        let (format, location) = (Format::of_json(&named.migration), (named.of.clone(), place));
        let after = format.encode(value)?;
        let origin = self.read.get(&location).and_then(|types| types.get(type_name::<V>()));
        let is_other = origin.is_some_and(|(_, before)| before.has_other_id(&after));
        let origin = origin.filter(|_| !is_other);
        // It may be a new value that only looks the same, so the fields cannot go with it.
        let may_be_copy = origin.is_none() && !self.contents.is_empty() && !self.deleted.contains(&location);
        let original = may_be_copy.then(|| self.contents.get(&content::<V>(&after)));
        let left_behind = original.flatten().filter(|(from, _)| *from != location).map(|(_, lost)| lost.clone());
        let (encoded, lost) = format.next(origin.map(|(stored, before)| (stored, before)), after)?;
        if is_other {
            self.read.remove(&location);
        }
        Ok((encoded, left_behind.unwrap_or(lost)))
    }
}
