//! Compares a row with the encoding of the state that was decoded from it.

use super::json::{Form, Tree, fingerprint, hash};
use std::collections::{BTreeMap, HashMap};

/// A field that only the row has.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Field<'a> {
    /// Its record in the state.
    pub record: usize,
    pub name: String,
    /// `None` if `record` is a list, in which the field's item was not recognised.
    pub value: Option<&'a str>,
}

/// The scalars of one item of a list, hashed, by the keys that lead to them.
type Columns = BTreeMap<String, u64>;

pub(super) fn find<'a>(state: &Tree, row: &Tree<'a>) -> Vec<Field<'a>> {
    let (mut fields, mut waiting) = (Vec::new(), vec![(0, 0)]);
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

/// Pairs the items of two lists. A set changes their order, so they are recognised by the values that decoding has kept.
fn align(state: &Tree, list: usize, row: &Tree, stored: usize, fields: &mut Vec<Field>) -> Vec<(usize, usize)> {
    let (decoded, stored) = (columns_of_items(state, list), columns_of_items(row, stored));
    let (after, before) = (totals(&decoded), totals(&stored));
    let signature =
        |item: &Columns| hash(Vec::from_iter(item.iter().filter(|(path, _)| before.get(*path) == after.get(*path))));
    let mut places = HashMap::<_, Vec<_>>::new();
    if decoded.len() == stored.len() {
        for (item, columns) in decoded.iter().rev() {
            places.entry(signature(columns)).or_default().push(*item);
        }
    }
    let mut pairs = Vec::new();
    for (item, columns) in &stored {
        if let Some(known) = places.get_mut(&signature(columns)).and_then(Vec::pop) {
            pairs.push((known, *item));
        } else {
            let names = columns.keys().filter_map(|path| path.strip_prefix('.').filter(|_| !after.contains_key(path)));
            fields.extend(names.map(|name| Field { record: list, name: name.to_owned(), value: None }));
        }
    }
    pairs
}

fn columns_of_items(tree: &Tree, list: usize) -> Vec<(usize, Columns)> {
    let columns_of = |item: usize| {
        let (mut columns, mut waiting) = (Columns::new(), vec![(String::new(), item)]);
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

/// Each column's values in all items, without their order.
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
