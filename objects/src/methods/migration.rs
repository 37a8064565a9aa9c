//! The two built-in methods that every kind has for `shard-manager objects migrate`.
//!
//! A migration stores a state as this code reads it: after the kind's `migrate`, and with the defaults of its type.

use super::{Bound, Returned, Served};
use crate::codec::Codec;
use crate::format::json;
use crate::objects::Declared;
use crate::records::fingerprint;
use crate::turn::{Base, Changes};
use crate::{CodecError, Encoded, Error, State};
use leasehold_objects_storage::Change;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The method that migrates one object: see [`store`].
pub(crate) fn served(kind: &Arc<Declared>) -> Arc<Served> {
    let method = kind.store_migration;
    Arc::new(Served {
        kind: Arc::clone(kind),
        must_exist: false,
        creates: false,
        bind: Box::new(move |_| Ok(Bound::plain(method))),
    })
}

/// The method of a dry run. Its result says for each of the given states whether it needs a migration. It fails if one
/// cannot be decoded.
pub(crate) fn dry_run(kind: &Arc<Declared>) -> Arc<Served> {
    let bind = |args: &str| {
        let (states,): (Vec<String>,) =
            serde_json::from_str(args).map_err(|why| Error::InvalidArgument(format!("states: {why}")))?;
        Ok(Bound::plain(move |Base { object, kind, .. }| {
            let needs = |state: &String| (kind.needs_migration)(&kind.codec, &Encoded::Json(state.as_str().into()));
            let answers: Result<Value, CodecError> = states.iter().map(needs).collect();
            let answers = answers.map_err(|why| object.invalid("state: it cannot be decoded", why))?;
            Ok((answers.to_string().into(), Changes::none()))
        }))
    };
    Arc::new(Served { kind: Arc::clone(kind), must_exist: false, creates: false, bind: Box::new(bind) })
}

/// Whether [`store`] would change `stored`, or fail for it. This fails only if a turn could not decode it.
pub(crate) fn is_needed<T: State>(codec: &Codec, stored: &Encoded) -> Result<bool, CodecError> {
    codec.decode::<T>(stored)?;
    let is_current = migrate::<T>(codec, stored).is_ok_and(|migrated| migrated == *stored);
    Ok(!is_current)
}

/// Stores the migrated state of one object. The result says whether that has changed it.
pub(crate) fn store<T: State>(base: Base) -> Returned {
    let Base { object, kind, row, .. } = &base;
    let unchanged = Ok(("false".into(), Changes::none()));
    let Some(stored) = &row.state else { return unchanged };

    let migrated = migrate::<T>(&kind.codec, stored).map_err(|why| {
        object.drop_row();
        object.invalid("state: it cannot be migrated, and is left as it is", why)
    })?;

    if migrated == *stored {
        return unchanged;
    }
    let change = Change::Save { state: Some(migrated), alarm: None };
    let changes = Changes { change, is_state_changed: true, ..Changes::none() };
    Ok(("true".into(), changes.with_derived_rows(&base)?))
}

/// What to store in place of `stored`. It fails if a field would be lost that the kind's `migrate` has kept.
fn migrate<T: State>(codec: &Codec, stored: &Encoded) -> Result<Encoded, CodecError> {
    let format = codec.format::<T>();
    let row = format.migrated(stored)?;
    if format.migrated(&row)? != row {
        return Err("migrate changes its own result; it must leave a new row as it is".into());
    }

    let read = rewritten::<T>(codec, &row)?;
    let Some(row_content) = Content::of(&row)? else { return Ok(row) };
    let Some(read_content) = Content::of(&read)? else { return Ok(row) };
    if read_content == row_content {
        return Ok(row);
    }

    if let Some(lost) = row_content.fields.difference(&read_content.fields).next() {
        let why = "this code would not write it back; to drop it, use migrate";
        return Err(format!("state{lost:.200} would be lost: {why}").into());
    }

    let again = rewritten::<T>(codec, &read)?;
    if Content::of(&again)?.as_ref() == Some(&read_content) {
        return Ok(read);
    }
    // The encoding differs each time, as with a nonce, so every run would store it again.
    if read_content.fields == row_content.fields {
        return Ok(row);
    }
    Err("it is encoded differently each time; add its new fields with migrate".into())
}

/// What a turn would store if it wrote the state of `row` back.
fn rewritten<T: State>(codec: &Codec, row: &Encoded) -> Result<Encoded, CodecError> {
    let format = codec.format::<T>();
    let state = format.decode(row)?;
    let before = format.encode(&state)?;
    if before.encoded == *row {
        return Ok(before.encoded);
    }
    codec.next_row::<T>(Some(row), &before, format.encode(&state)?)
}

/// What a JSON state holds, in any order. A set is stored as a list, whose order differs each time.
#[derive(PartialEq, Eq)]
struct Content {
    fingerprint: u64,
    /// The path of each field that is not null, such as `.phones[].label`.
    fields: BTreeSet<String>,
}

impl Content {
    /// `None` for a state of bytes.
    fn of(state: &Encoded) -> Result<Option<Self>, CodecError> {
        let Some(text) = json(state) else { return Ok(None) };
        let value: Value = serde_json::from_str(text)?;

        // The text is written again, because a fingerprint depends on spaces and escapes.
        let mut content = Self { fingerprint: fingerprint(&value.to_string()), fields: BTreeSet::new() };
        content.add_fields(&value, "");
        Ok(Some(content))
    }

    fn add_fields(&mut self, value: &Value, path: &str) {
        if let Value::Array(items) = value {
            let path = format!("{path}[]");
            for item in items {
                self.add_fields(item, &path);
            }
        } else if let Value::Object(fields) = value {
            for (name, part) in fields.iter().filter(|(_, part)| !part.is_null()) {
                let path = format!("{path}.{name}");
                self.add_fields(part, &path);
                self.fields.insert(path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KindOptions;
    use serde::{Deserialize, Serialize};
    use std::collections::HashSet;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn new_id() -> u32 {
        static LAST: AtomicU32 = AtomicU32::new(0);
        LAST.fetch_add(1, Ordering::Relaxed) + 1
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Ticket {
        #[serde(default = "new_id")]
        id: u32,
        #[serde(default, alias = "labels")]
        tags: HashSet<u32>,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Sealed {
        #[serde(skip_deserializing, default = "new_id")]
        nonce: u32,
    }

    fn state(text: &str) -> Encoded {
        Encoded::Json(text.into())
    }

    fn codec() -> Codec {
        Codec::new(KindOptions::default())
    }

    #[test]
    fn x11_a_default_that_varies_is_stored_once_and_the_order_of_a_set_is_no_change() {
        let first = migrate::<Ticket>(&codec(), &state(r#"{"tags": [1, 2, 3, 4, 5, 6, 7, 8]}"#)).unwrap();
        assert!(json(&first).unwrap().contains(r#""id":"#));
        assert_eq!(migrate::<Ticket>(&codec(), &first).unwrap(), first);
    }

    #[test]
    fn x11_a_nonce_is_no_change() {
        let stored = state(r#"{"nonce":0}"#);
        assert_eq!(migrate::<Sealed>(&codec(), &stored).unwrap(), stored);
    }

    #[test]
    fn x11_a_field_that_only_the_codec_drops_fails_the_migration() {
        let why = migrate::<Ticket>(&codec(), &state(r#"{"id":1,"labels":[1]}"#)).unwrap_err().to_string();
        assert!(why.contains("state.labels would be lost"), "{why}");
    }

    #[test]
    fn x11_a_dry_run_fails_only_for_a_state_that_cannot_be_decoded() {
        let is_needed = |text| is_needed::<Ticket>(&codec(), &state(text));
        assert!(!is_needed(r#"{"id":1,"tags":[]}"#).unwrap());
        assert!(is_needed(r#"{"id":1,"labels":[1]}"#).unwrap());
        assert!(is_needed(r#"{"id":"one"}"#).unwrap_err().to_string().contains("expected u32"));
    }
}
