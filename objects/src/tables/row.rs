//! Turns a row into the JSON array of its cells, in the order of its columns.
//!
//! The row is first encoded as JSON, and each of its fields then becomes a [`Cell`]. The types of the columns are not
//! known here, so only values that have no cell are refused.

use super::Row;
use super::columns::columns_of;
use crate::records::{Outline, fields_of};
use crate::{Bytes, CodecError, Error};
use leasehold_objects_storage::tables::Value as Cell;
use serde_json::ser::Formatter;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io;

/// The JSON array of some rows of one table.
#[derive(Debug)]
pub(crate) struct RowsText(String);

impl Default for RowsText {
    fn default() -> Self {
        Self("[]".to_owned())
    }
}

impl RowsText {
    /// Adds a row that [`encode`] has given.
    pub fn push(&mut self, row: &str) {
        self.0.pop();
        if self.0 != "[" {
            self.0.push(',');
        }
        self.0.push_str(row);
        self.0.push(']');
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The text of one row of `table`. Equal rows give equal text.
pub(crate) fn encode<R: Row>(table: &str, row: &R) -> Result<String, Error> {
    let text = cells_of(row).and_then(|cells| Ok(serde_json::to_string(&cells)?));
    text.map_err(|why| Error::InvalidState(format!("table {table}: {why}")))
}

fn cells_of<R: Row>(row: &R) -> Result<Vec<Cell>, CodecError> {
    let text = to_json(row)?;
    let (Some(columns), Some(fields)) = (columns_of::<R>(), fields_of(&text)) else {
        return Err("a row must be encoded as a struct with named fields".into());
    };

    // JSON has null in place of a NaN, so only the outline shows one.
    let outline = Outline::of(row);
    for (position, (name, _)) in fields.iter().enumerate() {
        if !columns.contains(&name.as_str()) {
            return Err(format!("the field {name:?} is no column; serde must read and write the same names").into());
        }
        if outline.as_ref().is_some_and(|it| it.is_not_finite_at(position)) {
            return Err(format!("column {name:?}: a number must not be NaN or an infinity").into());
        }
    }

    let mut cells = Vec::with_capacity(columns.len());
    for column in columns {
        let Some((_, value)) = fields.iter().find(|(name, _)| name == column) else {
            let advice = "remove serde's `alias`, `skip_serializing` or `skip_serializing_if` from its field";
            return Err(format!("column {column:?}: the row gives it no value; {advice}").into());
        };
        cells.push(cell_of(value).map_err(|why| format!("column {column:?}: {why}"))?);
    }
    Ok(cells)
}

fn to_json(row: &impl Row) -> Result<String, CodecError> {
    let mut serializer = serde_json::Serializer::with_formatter(Vec::new(), TagsBytes { depth: 0 });
    serde_path_to_error::serialize(row, &mut serializer)
        .map_err(|why| format!("column {:?} cannot be encoded: {}", why.path().to_string(), why.inner()))?;
    Ok(String::from_utf8(serializer.into_inner())?)
}

/// The cell for a value, which is given as JSON text.
pub(crate) fn cell_of(json: &str) -> serde_json::Result<Cell> {
    if json.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(json)?;
        return items.into_iter().map(|item| cell_of(item.get())).collect::<Result<_, _>>().map(Cell::List);
    }
    if !json.starts_with('{') {
        return serde_json::from_str(json);
    }

    match serde_json::from_str(json) {
        Ok(Bytes(bytes)) => Ok(Cell::Bytes(bytes)),
        Err(_) => Ok(Cell::Json(sorted(json)?.get().to_owned())),
    }
}

/// `json` with the keys of each object in order, because equal hash maps give theirs in different orders. Numbers keep
/// all their digits, which they would not in a `serde_json::Value`.
fn sorted(json: &str) -> serde_json::Result<Box<RawValue>> {
    if json.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(json)?;
        let items: serde_json::Result<Vec<_>> = items.into_iter().map(|item| sorted(item.get())).collect();
        return serde_json::value::to_raw_value(&items?);
    }
    let Some(fields) = fields_of(json) else { return RawValue::from_string(json.to_owned()) };

    let mut by_key = BTreeMap::new();
    for (key, value) in fields {
        by_key.insert(key, sorted(value)?);
    }
    serde_json::value::to_raw_value(&by_key)
}

/// Writes serde's own bytes as [`Bytes`], so that they differ from a list of numbers. Inside a column's JSON object
/// they stay such a list, as in a state.
struct TagsBytes {
    /// How many objects are open. The row itself is the first.
    depth: usize,
}

impl Formatter for TagsBytes {
    fn begin_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.depth += 1;
        writer.write_all(b"{")
    }

    fn end_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.depth -= 1;
        writer.write_all(b"}")
    }

    fn write_byte_array<W: io::Write + ?Sized>(&mut self, writer: &mut W, bytes: &[u8]) -> io::Result<()> {
        if self.depth > 1 {
            return Ok(serde_json::to_writer(writer, bytes)?);
        }
        Ok(serde_json::to_writer(writer, &Bytes::from(bytes))?)
    }
}
