//! Finds the fields that decoding has dropped, by comparing a row with the encoding of the state that was decoded from
//! it.

use super::json::{Form, Tree, fingerprint, hash};
use std::collections::{BTreeMap, HashMap};

/// A field that only the row has.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Field<'a> {
    /// Its record in the state.
    pub record: usize,
    pub name: String,
    /// Its JSON text. `None` if the field is in a list item that was not found in the state. `record` is then the list.
    pub value: Option<&'a str>,
}

/// Hashes of the scalars in one item of a list. Each is filed under its path, which is called a column.
type Columns = BTreeMap<String, u64>;

/// Walks both trees side by side, and collects the fields that only `row` has.
pub(super) fn find<'a>(state: &Tree, row: &Tree<'a>) -> Vec<Field<'a>> {
    let mut fields = Vec::new();
    let mut waiting = vec![(0, 0)];
    while let Some((record, stored)) = waiting.pop() {
        match (state[record].form, row[stored].form) {
            (Form::Record, Form::Record) => {
                for &part in &row[stored].parts {
                    match state.part(record, &row[part].key) {
                        Some(known) => waiting.push((known, part)),
                        None => fields.push(Field { record, name: row[part].key.clone(), value: Some(row[part].text) }),
                    }
                }
            }
            (Form::List, Form::List) => waiting.extend(align(state, record, row, stored, &mut fields)),
            (Form::Record | Form::List | Form::Plain, _) => {}
        }
    }
    fields
}

/// Pairs the items of `list` in the state with those of `stored` in the row. A set changes their order, so they are
/// recognised by their values. The unknown fields of an item that is not recognised are added to `fields`.
fn align(state: &Tree, list: usize, row: &Tree, stored: usize, fields: &mut Vec<Field>) -> Vec<(usize, usize)> {
    let decoded = columns_of_items(state, list);
    let stored = columns_of_items(row, stored);

    // An item's signature covers only the columns that decoding has left unchanged in the whole list.
    let decoded_totals = totals(&decoded);
    let stored_totals = totals(&stored);
    let signature = |item: &Columns| {
        hash(Vec::from_iter(item.iter().filter(|(path, _)| stored_totals.get(*path) == decoded_totals.get(*path))))
    };

    let mut by_signature = HashMap::<_, Vec<_>>::new();
    if decoded.len() == stored.len() {
        for (item, columns) in decoded.iter().rev() {
            by_signature.entry(signature(columns)).or_default().push(*item);
        }
    }

    let mut pairs = Vec::new();
    for (item, columns) in &stored {
        if let Some(known) = by_signature.get_mut(&signature(columns)).and_then(Vec::pop) {
            pairs.push((known, *item));
        } else {
            for path in columns.keys() {
                if !decoded_totals.contains_key(path)
                    && let Some(name) = path.strip_prefix('.')
                {
                    fields.push(Field { record: list, name: name.to_owned(), value: None });
                }
            }
        }
    }
    pairs
}

fn columns_of_items(tree: &Tree, list: usize) -> Vec<(usize, Columns)> {
    let columns_of = |item: usize| {
        let mut columns = Columns::new();
        let mut waiting = vec![(String::new(), item)];
        while let Some((path, node)) = waiting.pop() {
            let parts = tree[node].parts.iter().copied();
            match tree[node].form {
                Form::Record => waiting.extend(parts.map(|part| (format!("{path}.{}", tree[part].key), part))),
                Form::List => waiting.extend(parts.map(|part| (path.clone(), part))),
                Form::Plain => add(&mut columns, path, fingerprint(tree[node].text)),
            }
        }
        (item, columns)
    };
    tree[list].parts.iter().copied().map(columns_of).collect()
}

/// For each column, a hash of its values in all items that ignores their order.
fn totals(items: &[(usize, Columns)]) -> Columns {
    let mut totals = Columns::new();
    for (path, value) in items.iter().flat_map(|(_, columns)| columns) {
        add(&mut totals, path.clone(), hash(value));
    }
    totals
}

fn add(columns: &mut Columns, path: String, value: u64) {
    let sum = columns.entry(path).or_default();
    *sum = sum.wrapping_add(value);
}
