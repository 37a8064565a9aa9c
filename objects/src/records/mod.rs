//! K11: finds the fields of a row that a serde type does not know, and carries them into the next row.

mod json;
mod outline;
mod pairing;
mod unknown;

#[cfg(test)]
mod tests;

pub(crate) use json::fingerprint;
pub use outline::Outline;

use json::Tree;
use pairing::{Pairing, ids_differ};
use std::collections::BTreeMap;
use unknown::Field;

/// How many different fields are tried one by one, when together they change how a row is read.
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
        let [one, other] = [self, other].map(|it| Tree::parse(it.text, it.outline).id(0));
        ids_differ(one, other)
    }
}

/// Decodes a row and encodes it again. It returns the [`fingerprint`] of that, or `None` if the row is refused.
pub(crate) type Read<'a> = &'a dyn Fn(&str) -> Option<u64>;

/// The fields that a row has beyond its state.
pub(crate) struct Unknown<'a> {
    before: Tree<'a>,
    fields: Vec<Field<'a>>,
}

/// The path below the value, with and without indexes and keys, of each field that is lost.
pub(crate) type Lost = Vec<(String, String)>;

/// The next row.
pub(crate) struct Carried {
    pub text: String,
    /// The fields that are neither carried nor removed with their record.
    pub lost: Lost,
}

impl<'a> Unknown<'a> {
    /// `before` was decoded from `row`. `read` must hand its text to serde as it is.
    pub fn find(row: &'a str, before: Snapshot<'a>, read: Read) -> Option<Self> {
        if fingerprint(row) == fingerprint(before.text) {
            return None;
        }
        let before = Tree::parse(before.text, before.outline);
        let found = unknown::find(&before, &Tree::parse(row, None));
        let placed = found.iter().filter(|it| it.value.is_some()).map(|it| (it.record, it));
        // An alias or a skipped field is missing from `before` too. Serde refuses a known field that comes twice.
        let trial = Trial::run(&before, placed.flat_map(|it| [it, it]).collect(), read);
        let mut fields: Vec<_> = trial.harmless.iter().chain(&trial.untried).map(|(_, it)| (*it).clone()).collect();
        fields.dedup();
        fields.extend(found.iter().filter(|it| it.value.is_none()).cloned());
        (!fields.is_empty()).then_some(Self { before, fields })
    }

    /// Puts each field into the record that it came from, and into no other.
    pub fn carry(&self, after: Snapshot, read: Read) -> Carried {
        let after = Tree::parse(after.text, after.outline);
        let pairing = Pairing::new(&self.before, &after);
        let placed = self.fields.iter().filter(|it| it.value.is_some());
        let placed = placed.filter_map(|it| Some((pairing.successor(it.record)?, it)));
        let placed = placed.filter(|(record, it)| after.part(*record, &it.name).is_none());
        let trial = Trial::run(&after, placed.collect(), read);
        let is_unplaced = |it: &Field| it.value.is_none() && pairing.successor(it.record).is_some();
        let lost = self.fields.iter().filter(|it| is_unplaced(it) || pairing.is_lost(it.record));
        let lost = lost.chain(trial.untried.iter().map(|(_, it)| *it));
        Carried { text: with_fields(&after, &trial.harmless), lost: lost.map(|it| self.paths(it)).collect() }
    }

    /// What a copy of the value lacks.
    pub fn all(&self) -> Lost {
        self.fields.iter().map(|it| self.paths(it)).collect()
    }

    fn paths(&self, Field { record, name, .. }: &Field) -> (String, String) {
        (format!("{}.{name:.64}", self.before.path(*record)), format!("{}.{name}", self.before.pattern(*record)))
    }
}

/// A field, and the record to put it in.
type Placed<'a, 'row> = (usize, &'a Field<'row>);

/// Sorts out the fields that change how a row is read, since the code knows those.
struct Trial<'a, 'row> {
    harmless: Vec<Placed<'a, 'row>>,
    untried: Vec<Placed<'a, 'row>>,
}

impl<'a, 'row> Trial<'a, 'row> {
    fn run(tree: &Tree, fields: Vec<Placed<'a, 'row>>, read: Read) -> Self {
        let mut trial = Self { harmless: Vec::new(), untried: Vec::new() };
        if fields.is_empty() {
            return trial;
        }
        let meant = read(tree.text());
        if read(&with_fields(tree, &fields)) == meant {
            return Self { harmless: fields, ..trial };
        }
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (record, field) in fields {
            groups.entry((tree[record].label, &field.name)).or_default().push((record, field));
        }
        for (number, group) in groups.into_values().enumerate() {
            if number >= MAX_TRIALS {
                trial.untried.extend(group);
            } else if read(&with_fields(tree, &[&trial.harmless[..], &group].concat())) == meant {
                trial.harmless.extend(group);
            }
        }
        trial
    }
}

fn with_fields(tree: &Tree, fields: &[Placed]) -> String {
    let mut fields: Vec<_> = fields.iter().map(|(record, field)| (tree.end_of(*record), field)).collect();
    fields.sort_by_key(|(end, _)| *end);
    let (mut text, mut copied) = (String::new(), 0);
    for (end, field) in fields {
        text.push_str(&tree.text()[copied..end]);
        copied = end;
        let comma = if text.trim_end().ends_with('{') { "" } else { "," };
        text.extend([comma, &serde_json::Value::from(&*field.name).to_string(), ":", field.value.unwrap_or("null")]);
    }
    text + &tree.text()[copied..]
}
