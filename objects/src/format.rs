//! Encodes and decodes states, arguments, results and entries, all by the same rules.
//!
//! Before a value is decoded, the kind's migration is applied to its text. Before a value is stored, it is decoded
//! again as a check, and it gets back the stored fields that its type does not know. See `records` for those.

use crate::kind_options::Migration;
use crate::limits::{MAX_VALUE_BYTES, check_size};
use crate::records::{Lost, Outline, Snapshot, Unknown, fingerprint};
use crate::{CodecError, Encoded, State};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// An encoded value, with the outline that says which of its parts are records.
#[derive(PartialEq, Eq)]
pub(crate) struct Encoding {
    pub encoded: Encoded,
    outline: Option<Outline>,
}

impl Encoding {
    /// Whether both values are records with an id, and the ids differ.
    pub fn has_other_id(&self, other: &Self) -> bool {
        self.snapshot().zip(other.snapshot()).is_some_and(|(one, other)| one.has_other_id(other))
    }

    fn snapshot(&self) -> Option<Snapshot<'_>> {
        Some(Snapshot { text: json(&self.encoded)?, outline: self.outline.as_ref() })
    }
}

/// How the values of one type are stored.
pub(crate) struct Format<'a, T> {
    migration: &'a Migration,
    encode: fn(&T) -> Result<Encoded, CodecError>,
    outline: fn(&T) -> Option<Outline>,
    decode: fn(&Encoded) -> Result<T, CodecError>,
}

impl<'a, T: State> Format<'a, T> {
    pub fn of_state(migration: &'a Migration) -> Self {
        Self { migration, encode: T::encode, outline: T::outline, decode: T::decode }
    }
}

impl<'a, T: Serialize + DeserializeOwned> Format<'a, T> {
    pub fn of_json(migration: &'a Migration) -> Self {
        Self { migration, encode: to_json, outline: Outline::of, decode: from_json }
    }
}

impl<T> Format<'_, T> {
    pub fn encode(&self, value: &T) -> Result<Encoding, CodecError> {
        let encoded = (self.encode)(value).map_err(|why| format!("it cannot be encoded: {why}"))?;
        Ok(Encoding { encoded, outline: (self.outline)(value) })
    }

    pub fn decode(&self, stored: &Encoded) -> Result<T, CodecError> {
        (self.decode)(&self.migrated(stored)?)
    }

    pub fn migrated(&self, stored: &Encoded) -> Result<Encoded, CodecError> {
        if let Some(text) = json(stored)
            && let Some(changed) = self.migration.apply(text)?
        {
            return Ok(Encoded::Json(changed.into()));
        }
        Ok(stored.clone())
    }

    /// Refuses a value that its reader would not get back. A NaN, for example, would be stored as null.
    fn check(&self, value: &Encoding) -> Result<(), CodecError> {
        let read = self.decode(&value.encoded).map_err(|why| format!("it could not be decoded again: {why}"))?;
        let loss = value.outline.as_ref().and_then(|written| written.loss((self.outline)(&read).as_ref()));
        loss.map_or(Ok(()), |why| Err(why.into()))
    }

    /// Calls `then` with the fields of `stored` that `T` does not know, if there are any. `stored` was decoded to
    /// `before`.
    pub fn with_unknown<R>(
        &self,
        stored: &Encoded,
        before: &Encoding,
        then: impl FnOnce(Unknown) -> Option<R>,
    ) -> Result<Option<R>, CodecError> {
        if before.outline.is_none() || *stored == before.encoded {
            return Ok(None);
        }

        let stored = self.migrated(stored)?;
        let Some(stored) = json(&stored) else { return Ok(None) };
        let Some(before) = before.snapshot() else { return Ok(None) };
        let unknown = Unknown::find(stored, before, &|text| self.read_as(text, self.decode));
        Ok(unknown.and_then(then))
    }

    /// Returns the text to store for the value `after`, and the unknown fields that could not be carried into it.
    /// `origin` has the text that was stored before, and the value that was decoded from that text.
    pub fn next(&self, origin: Option<(&Encoded, &Encoding)>, after: Encoding) -> Result<(Encoded, Lost), CodecError> {
        self.check(&after)?;

        let carried = match origin {
            Some((stored, before)) => {
                let read = |text: &str| self.read_as(text, |stored| self.decode(stored));
                self.with_unknown(stored, before, |unknown| Some(unknown.carry(after.snapshot()?, &read)))?
            }
            None => None,
        };
        Ok(match carried {
            Some(carried) => (Encoded::Json(carried.text.into()), carried.lost),
            None => (after.encoded, Lost::new()),
        })
    }

    /// The fingerprint of the value that `text` decodes to, or `None` if `T` refuses the text.
    fn read_as(&self, text: &str, decode: impl Fn(&Encoded) -> Result<T, CodecError>) -> Option<u64> {
        let value = decode(&Encoded::Json(text.into())).ok()?;
        let encoded = (self.encode)(&value).ok()?;
        json(&encoded).map(fingerprint)
    }
}

/// An argument or a result as JSON text.
pub(crate) fn encode<V: Serialize + DeserializeOwned>(value: &V) -> Result<Arc<str>, CodecError> {
    let migration = Migration::default();
    let format = Format::of_json(&migration);
    let (encoded, _) = format.next(None, format.encode(value)?)?;
    value_text(encoded)
}

/// The JSON text of an argument, a result or an entry. Fails if it is too large.
pub(crate) fn value_text(encoded: Encoded) -> Result<Arc<str>, CodecError> {
    let Encoded::Json(text) = encoded else { return Err("only a state may be bytes".into()) };
    check_size("its JSON", text.len(), MAX_VALUE_BYTES)?;
    Ok(text)
}

pub(crate) fn to_json(value: &impl Serialize) -> Result<Encoded, CodecError> {
    Ok(Encoded::Json(serde_json::to_string(value)?.into()))
}

pub(crate) fn from_json<V: DeserializeOwned>(stored: &Encoded) -> Result<V, CodecError> {
    Ok(serde_json::from_str(json(stored).ok_or("the row has bytes, and JSON was expected")?)?)
}

pub(crate) fn json(encoded: &Encoded) -> Option<&str> {
    match encoded {
        Encoded::Json(text) => Some(text),
        Encoded::Bytes(_) => None,
    }
}
