//! Compares JSON payloads by their meaning, because each language writes the same value differently.

use serde_json::{Number, Value};
use xxhash_rust::xxh3::xxh3_64;

/// A 63-bit hash of a payload. Blanks, the order of fields and the spelling of whole numbers do not change it.
/// It is stored in oplogs, so how it is computed must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PayloadHash(pub u64);

impl PayloadHash {
    pub fn of(payload: &Value) -> Self {
        let mut bytes = Vec::with_capacity(64);
        write_canonical(payload, &mut bytes);
        Self(xxh3_64(&bytes) >> 1)
    }
}

/// Writes the bytes that are hashed. They are not JSON text, which depends on the JSON library's version and features.
///
/// The recursion is bounded, because the parser limits a value's depth.
fn write_canonical(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Null => write_head(b'n', 0, out),
        Value::Bool(value) => write_head(b'b', u64::from(*value), out),
        Value::Number(number) => match (number.as_i64().or_else(|| whole(number)), number.as_u64()) {
            (Some(signed), _) => write_head(b'i', signed.cast_unsigned(), out),
            (None, Some(large)) => write_head(b'u', large, out),
            (None, None) => write_head(b'f', number.as_f64().map_or(0, f64::to_bits), out),
        },
        Value::String(text) => write_text(text, out),
        Value::Array(items) => {
            write_head(b'a', items.len() as u64, out);
            items.iter().for_each(|item| write_canonical(item, out));
        }
        Value::Object(fields) => {
            write_head(b'o', fields.len() as u64, out);
            let mut fields: Vec<_> = fields.iter().collect();
            fields.sort_unstable_by_key(|(name, _)| *name);
            for (name, value) in fields {
                write_text(name, out);
                write_canonical(value, out);
            }
        }
    }
}

fn write_head(tag: u8, number: u64, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend(number.to_be_bytes());
}

fn write_text(text: &str, out: &mut Vec<u8>) {
    write_head(b's', text.len() as u64, out);
    out.extend(text.as_bytes());
}

/// The integer that `5.0`, `1e3` or `-0` stands for. Returns `None` from 2^53 on, because such a float may have been
/// rounded.
fn whole(number: &Number) -> Option<i64> {
    const EXACT: f64 = 9_007_199_254_740_992.0;
    number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < EXACT).map(|float| float as i64)
}

/// Turns every whole number in `value` into an integer.
pub(crate) fn make_integers(value: &mut Value) {
    match value {
        Value::Number(number) => {
            if let Some(integer) = whole(number) {
                *number = integer.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(make_integers),
        Value::Object(fields) => fields.values_mut().for_each(make_integers),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_hash_of_a_payload_is_fixed_and_does_not_depend_on_its_spelling() {
        for text in [
            r#"{"a":[5,0,-1.5,18446744073709551615],"b":["ü",null,true]}"#,
            r#"{ "b": ["\u00fc", null, true], "a": [5.0, -0, -15e-1, 18446744073709551615] }"#,
        ] {
            assert_eq!(
                PayloadHash::of(&serde_json::from_str(text).unwrap()),
                PayloadHash(6_963_184_695_883_454_547),
                "{text}"
            );
        }
    }
}
