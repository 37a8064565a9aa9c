//! Parses JSON into a tree whose nodes are slices of the text. A value can then be copied into another row exactly as
//! it was written, without losing digits of a number.
//!
//! A *record* is a JSON object: a struct or a map.

use super::Outline;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Index;

/// Serde decodes no deeper nesting than this, so no known record can lie below it.
const MAX_DEPTH: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Record,
    List,
    /// Any value without a record in it.
    Plain,
}

pub(super) struct Node<'a> {
    pub text: &'a str,
    pub form: Form,
    /// Its key, if it is in a record.
    pub key: String,
    pub parent: Option<usize>,
    /// The items of a list in their order, or the values of a record sorted by key.
    pub parts: Vec<usize>,
    /// The label from its [`Outline`], which tells types and variants apart.
    pub label: u64,
}

/// The values of one text. The root has the index 0, and a value comes before its parts.
pub(super) struct Tree<'a>(Vec<Node<'a>>);

impl<'a> Tree<'a> {
    pub fn parse(text: &'a str, outline: Option<&Outline>) -> Self {
        let mut tree = Self(Vec::new());
        tree.add(text.trim(), outline, 0);
        tree
    }

    /// Adds the value `text` and all its parts, and returns its index.
    fn add(&mut self, text: &'a str, outline: Option<&Outline>, depth: usize) -> usize {
        let container = if depth < MAX_DEPTH { split(text) } else { None };
        let (form, parts) = container.unwrap_or((Form::Plain, Vec::new()));
        let node = self.0.len();
        let label = outline.map_or(0, Outline::label);
        self.0.push(Node { text, form, key: String::new(), parent: None, parts: Vec::new(), label });

        for (at, (key, text)) in parts.into_iter().enumerate() {
            let part = self.add(text, outline.and_then(|it| it.part(at)), depth + 1);
            self.0[part].key = key;
            self.0[part].parent = Some(node);
            self.0[node].parts.push(part);
        }

        if form == Form::Record {
            let mut parts = std::mem::take(&mut self.0[node].parts);
            parts.sort_by_key(|part| &self.0[*part].key);
            self.0[node].parts = parts;
        }
        node
    }

    pub fn text(&self) -> &'a str {
        self[0].text
    }

    pub fn nodes(&self) -> &[Node<'a>] {
        &self.0
    }

    /// The value of `key` in `record`.
    pub fn part(&self, record: usize, key: &str) -> Option<usize> {
        let parts = &self[record].parts;
        let at = parts.binary_search_by_key(&key, |part| &self[*part].key).ok()?;
        Some(parts[at])
    }

    /// The text of the `id` of `record`, unless it has none or that is null.
    pub fn id(&self, record: usize) -> Option<&'a str> {
        let Node { text, form, .. } = self[self.part(record, "id")?];
        // In a map of records, "id" is just the key of one entry.
        let is_map_entry = form != Form::Plain && self.is_map(record);
        if text == "null" || is_map_entry { None } else { Some(text) }
    }

    /// Whether a record is a map and not a struct. A map has no name in its outline.
    fn is_map(&self, node: usize) -> bool {
        self[node].label == hash("")
    }

    /// Where the closing brace of `record` is in the text.
    pub fn end_of(&self, record: usize) -> usize {
        let text = self[record].text;
        let start = text.as_ptr().addr() - self.text().as_ptr().addr();
        start + text.len() - 1
    }

    /// The path from the root to `node`, such as `.lines[2]`.
    pub fn path(&self, node: usize) -> String {
        let Some(parent) = self[node].parent else { return String::new() };
        if self[parent].form == Form::List {
            format!("{}[{}]", self.path(parent), self[parent].parts.partition_point(|it| *it < node))
        } else {
            format!("{}.{:.64}", self.path(parent), self[node].key)
        }
    }
}

impl<'a> Index<usize> for Tree<'a> {
    type Output = Node<'a>;

    fn index(&self, node: usize) -> &Node<'a> {
        &self.0[node]
    }
}

/// The keys and values of the record `text`, in their order. `None` if it is no record.
pub(crate) fn fields_of(text: &str) -> Option<Vec<(String, &str)>> {
    let (form, fields) = split(text)?;
    if form == Form::Record { Some(fields) } else { None }
}

/// Splits a record, or a list that may contain records, into its keys and values. `None` for any other value.
///
/// An object with a key that no `String` can hold also gives `None`. Only an unknown field can have one, and it stays
/// whole.
fn split(text: &str) -> Option<(Form, Vec<(String, &str)>)> {
    if text.starts_with('{') {
        Some((Form::Record, serde_json::Deserializer::from_str(text).deserialize_map(Entries).ok()?))
    } else if text.starts_with('[') && text.contains('{') {
        let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
        Some((Form::List, items.into_iter().map(|item| (String::new(), item.get())).collect()))
    } else {
        None
    }
}

/// Reads an object's entries in their order.
struct Entries;

impl<'a> Visitor<'a> for Entries {
    type Value = Vec<(String, &'a str)>;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, value)) = map.next_entry::<String, &RawValue>()? {
            entries.push((key, value.get()));
        }
        Ok(entries)
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A hash of JSON that ignores the order within objects and arrays. Two equal copies of a `HashMap` or `HashSet` may be
/// encoded in different orders.
///
/// A container's hash is the sum of the hashes of its members, which does not depend on their order.
pub(crate) fn fingerprint(text: &str) -> u64 {
    // `sum` covers the finished members of the innermost container, and `member` the one that is being read. `outer`
    // has both for each container around it. The text from `start` on is not hashed yet.
    let mut outer = Vec::new();
    let mut sum = 0_u64;
    let mut member = DefaultHasher::new();
    let mut start = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;

    for (at, byte) in text.bytes().enumerate() {
        if is_in_string || byte == b'"' {
            if byte == b'"' && !is_escaped {
                is_in_string = !is_in_string;
            }
            is_escaped = byte == b'\\' && !is_escaped;
        } else if matches!(byte, b'{' | b'[' | b',' | b']' | b'}') {
            member.write(&text.as_bytes()[start..at]);
            start = at + 1;
            if matches!(byte, b'{' | b'[') {
                outer.push((std::mem::take(&mut sum), std::mem::take(&mut member)));
                continue;
            }

            sum = sum.wrapping_add(std::mem::take(&mut member).finish());
            if byte != b',' {
                // The container ends, and becomes a part of the member around it.
                let container = (byte, sum);
                (sum, member) = outer.pop().unwrap_or_default();
                container.hash(&mut member);
            }
        }
    }

    member.write(&text.as_bytes()[start..]);
    member.finish()
}
