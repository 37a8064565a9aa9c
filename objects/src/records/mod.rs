//! Keeps the fields of a stored row that its serde type does not know.
//!
//! After a rollback, a row may have fields that only the newer release declares. Decoding drops them, so the next
//! commit would lose them. This module *carries* them from the old row into the new one:
//!
//! 1. [`unknown`] compares the row with the state that was decoded from it, and finds the fields that only the row has.
//! 2. [`pairing`] matches each *record* before the turn with the record that it has become. A record is a JSON object
//!    in the state.
//! 3. Each unknown field is written into the new version of its record. If that version cannot be recognised, the field
//!    is *lost*, and the caller warns or refuses the turn.

mod json;
mod outline;
mod pairing;
mod unknown;

#[cfg(test)]
mod tests;

pub(crate) use json::{fields_of, fingerprint};
pub use outline::Outline;

use json::Tree;
use pairing::{Pairing, ids_differ};
use std::collections::BTreeMap;
use unknown::Field;

/// The most field names that a [`Trial`] tries one by one. Further ones stay untried.
const MAX_TRIALS: usize = 32;

/// A state as JSON, with the types of its records.
#[derive(Clone, Copy)]
pub(crate) struct Snapshot<'a> {
    pub text: &'a str,
    pub outline: Option<&'a Outline>,
}

impl Snapshot<'_> {
    /// Whether both have an id, and not the same.
    pub fn has_other_id(self, other: Self) -> bool {
        let own_id = Tree::parse(self.text, self.outline).id(0);
        let other_id = Tree::parse(other.text, other.outline).id(0);
        ids_differ(own_id, other_id)
    }
}

/// Decodes a row and encodes it again. It returns the [`fingerprint`] of that, or `None` if the row is refused.
pub(crate) type Read<'a> = &'a dyn Fn(&str) -> Option<u64>;

/// The fields of a row that its decoded state does not have.
pub(crate) struct Unknown<'a> {
    /// The state as it was decoded.
    before: Tree<'a>,
    fields: Vec<Field<'a>>,
}

/// The [path](Tree::path) of each field that is lost.
pub(crate) type Lost = Vec<String>;

/// The next row.
pub(crate) struct Carried {
    pub text: String,
    /// The fields that are neither carried nor removed with their record.
    pub lost: Lost,
}

impl<'a> Unknown<'a> {
    /// The unknown fields of `row`, which was decoded to `before`. `read` must not apply a migration.
    pub fn find(row: &'a str, before: Snapshot<'a>, read: Read) -> Option<Self> {
        if fingerprint(row) == fingerprint(before.text) {
            return None;
        }
        let before = Tree::parse(before.text, before.outline);
        let found = unknown::find(&before, &Tree::parse(row, None));

        // A known field can be missing from `before` too, if it is an alias or is skipped when encoding. So each field
        // is put into the text twice: serde refuses a known field that comes twice, and ignores an unknown one.
        let placed = found.iter().filter(|it| it.value.is_some()).map(|it| (it.record, it));
        let trial = Trial::run(&before, placed.flat_map(|it| [it, it]).collect(), read);
        let mut fields: Vec<_> = trial.harmless.iter().chain(&trial.untried).map(|(_, it)| (*it).clone()).collect();
        fields.dedup();

        fields.extend(found.iter().filter(|it| it.value.is_none()).cloned());
        (!fields.is_empty()).then_some(Self { before, fields })
    }

    /// Adds the unknown fields to `after`, the state after the turn. Each field goes only into the new version of the
    /// record that it was found in.
    pub fn carry(&self, after: Snapshot, read: Read) -> Carried {
        let after = Tree::parse(after.text, after.outline);
        let pairing = Pairing::new(&self.before, &after);

        let mut placed = Vec::new();
        for field in &self.fields {
            if field.value.is_some()
                && let Some(record) = pairing.successor(field.record)
                && after.part(record, &field.name).is_none()
            {
                placed.push((record, field));
            }
        }
        let trial = Trial::run(&after, placed, read);

        let mut lost = Lost::new();
        for field in &self.fields {
            let is_unplaced = field.value.is_none() && pairing.successor(field.record).is_some();
            if is_unplaced || pairing.is_lost(field.record) {
                lost.push(self.path(field));
            }
        }
        lost.extend(trial.untried.iter().map(|(_, field)| self.path(field)));

        Carried { text: with_fields(&after, &trial.harmless), lost }
    }

    /// All the unknown fields. A copy of the value in another place loses these.
    pub fn all(&self) -> Lost {
        self.fields.iter().map(|it| self.path(it)).collect()
    }

    fn path(&self, field: &Field) -> String {
        format!("{}.{:.64}", self.before.path(field.record), field.name)
    }
}

/// A field, and the record to put it in.
type Placed<'a, 'row> = (usize, &'a Field<'row>);

/// Finds out which fields the type ignores, by putting them into the text and decoding it.
///
/// A field that changes the decoded value is known to the type after all, and is dropped.
struct Trial<'a, 'row> {
    /// The fields that do not change the decoded value.
    harmless: Vec<Placed<'a, 'row>>,
    /// The fields beyond [`MAX_TRIALS`].
    untried: Vec<Placed<'a, 'row>>,
}

impl<'a, 'row> Trial<'a, 'row> {
    fn run(tree: &Tree, fields: Vec<Placed<'a, 'row>>, read: Read) -> Self {
        let mut trial = Self { harmless: Vec::new(), untried: Vec::new() };
        if fields.is_empty() {
            return trial;
        }

        let expected = read(tree.text());
        if read(&with_fields(tree, &fields)) == expected {
            return Self { harmless: fields, ..trial };
        }

        // Some field changes the value. Fields with the same name in records of the same type are tried together.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (record, field) in fields {
            groups.entry((tree[record].label, &field.name)).or_default().push((record, field));
        }
        for (number, group) in groups.into_values().enumerate() {
            if number >= MAX_TRIALS {
                trial.untried.extend(group);
            } else if read(&with_fields(tree, &[&trial.harmless[..], &group].concat())) == expected {
                trial.harmless.extend(group);
            }
        }
        trial
    }
}

/// The text of `tree`, with each of `fields` added at the end of its record.
fn with_fields(tree: &Tree, fields: &[Placed]) -> String {
    let mut fields: Vec<_> = fields.iter().map(|(record, field)| (tree.end_of(*record), field)).collect();
    fields.sort_by_key(|(end, _)| *end);

    let mut text = String::new();
    let mut copied = 0;
    for (end, field) in fields {
        text.push_str(&tree.text()[copied..end]);
        copied = end;
        let comma = if text.trim_end().ends_with('{') { "" } else { "," };
        text.extend([comma, &serde_json::Value::from(&*field.name).to_string(), ":", field.value.unwrap_or("null")]);
    }
    text + &tree.text()[copied..]
}
