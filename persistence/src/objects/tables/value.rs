//! The values of rows, and the JSON text in which the packages give them.
//!
//! That text is an array of rows, each an array of values. Bytes are written as `{"bytes": BASE64}`, and a JSON object
//! as `{"json": OBJECT}`. Everything else stands for itself.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

/// How deep lists may be nested.
const MAX_DEPTH: usize = 32;

/// A value of a row, before the type of its column is known.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Value {
    /// SQL's `NULL`.
    Null,
    /// A boolean.
    Bool(bool),
    /// A number as JSON text, so that it loses no digit.
    Number(String),
    /// Text. That includes decimals, times and UUIDs.
    Text(String),
    /// Bytes.
    Bytes(Vec<u8>),
    /// A JSON object, as text.
    Json(String),
    /// An SQL array or a JSON array.
    List(Vec<Value>),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Tagged<'a> {
    Bytes(String),
    #[serde(borrow)]
    Json(&'a RawValue),
}

impl Value {
    fn read(raw: &RawValue, depth: usize) -> serde_json::Result<Self> {
        let text = raw.get();
        Ok(match text.as_bytes()[0] {
            b'n' => Self::Null,
            b't' => Self::Bool(true),
            b'f' => Self::Bool(false),
            b'"' => Self::Text(serde_json::from_str(text)?),
            b'[' if depth >= MAX_DEPTH => {
                return Err(serde_json::Error::custom(format!("lists are nested more than {MAX_DEPTH} deep")));
            }
            b'[' => {
                let items: Vec<&RawValue> = serde_json::from_str(text)?;
                Self::List(items.into_iter().map(|item| Self::read(item, depth + 1)).collect::<Result<_, _>>()?)
            }
            b'{' => match serde_json::from_str(text)? {
                Tagged::Bytes(text) => Self::Bytes(BASE64_STANDARD.decode(text).map_err(serde_json::Error::custom)?),
                Tagged::Json(json) => Self::Json(json.get().to_owned()),
            },
            _ => Self::Number(text.to_owned()),
        })
    }

    /// The value as plain JSON text, or `None` if it has bytes.
    #[cfg(any(feature = "sqlite", feature = "postgres"))]
    pub(crate) fn json(&self) -> Option<String> {
        Some(match self {
            Self::Null => "null".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Number(text) | Self::Json(text) => text.clone(),
            Self::Text(text) => serde_json::Value::from(text.as_str()).to_string(),
            Self::Bytes(_) => return None,
            Self::List(items) => format!("[{}]", items.iter().map(Self::json).collect::<Option<Vec<_>>>()?.join(",")),
        })
    }

    /// What it is, for an error. The value itself is left out, since it may be private.
    #[cfg(any(feature = "sqlite", feature = "postgres"))]
    pub(crate) const fn description(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) => "text",
            Self::Bytes(_) => "bytes",
            Self::Json(_) => "a JSON object",
            Self::List(_) => "a list",
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::read(<&RawValue>::deserialize(deserializer)?, 0).map_err(D::Error::custom)
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let raw = |text| serde_json::from_str::<&RawValue>(text).map_err(serde::ser::Error::custom);
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => value.serialize(serializer),
            Self::Number(text) => raw(text)?.serialize(serializer),
            Self::Text(text) => text.serialize(serializer),
            Self::Bytes(bytes) => Tagged::Bytes(BASE64_STANDARD.encode(bytes)).serialize(serializer),
            Self::Json(text) => Tagged::Json(raw(text)?).serialize(serializer),
            Self::List(items) => items.serialize(serializer),
        }
    }
}

/// Parses rows that must each have `width` values.
///
/// # Errors
/// What is wrong with the text.
pub fn read_rows(text: &str, width: usize) -> serde_json::Result<Vec<Vec<Value>>> {
    let rows: Vec<Vec<Value>> = serde_json::from_str(text)?;
    match rows.iter().find(|row| row.len() != width) {
        Some(row) => Err(serde_json::Error::custom(format!("a row has {} values for {width} columns", row.len()))),
        None => Ok(rows),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x1_rows_keep_every_digit_and_tell_bytes_from_json() {
        let rows = read_rows(r#"[[123456789012345678901234567890.10, {"bytes":"AP8="}, [{"json":{"bytes":1}}]]]"#, 3);
        let expected = [
            Value::Number("123456789012345678901234567890.10".into()),
            Value::Bytes(vec![0, 255]),
            Value::List(vec![Value::Json(r#"{"bytes":1}"#.into())]),
        ];
        assert_eq!(rows.unwrap(), [expected]);
    }

    #[test]
    fn x1_malformed_rows_are_refused() {
        let deep = format!("[[{}{}]]", "[".repeat(40), "]".repeat(40));
        for text in ["[[1,2]]", r#"[[{"a":1}]]"#, r#"[[{"bytes":"?"}]]"#, r#"[["\ud800"]]"#, "{}", &deep] {
            assert!(read_rows(text, 1).is_err(), "{text}");
        }
    }
}
