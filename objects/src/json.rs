//! Arguments, results and entries as JSON text.

use crate::limits::{MAX_VALUE_BYTES, check_size};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Refuses a value that is too large, or that could not be read again. A NaN, for example, becomes null.
pub(crate) fn encode<V: Serialize + DeserializeOwned>(value: &V) -> Result<String, String> {
    let text = serde_json::to_string(value).map_err(|why| format!("it cannot be encoded: {why}"))?;
    check_size("its JSON", text.len(), MAX_VALUE_BYTES)?;
    serde_json::from_str::<V>(&text).map_err(|why| format!("it could not be decoded again: {why}"))?;
    Ok(text)
}
