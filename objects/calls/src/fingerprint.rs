//! Refuses a request that uses the idempotency key of another request, and so would get that one's result.
//!
//! The first request stores a hash of itself, its *fingerprint*, and each later one compares its own. The fingerprint
//! of a call covers its arguments, and that of a block its HTTP method and path. It is stored as an outcome of its own,
//! which earlier releases ignore.

use leasehold_objects_storage::{Error, ObjectId, Storage, error};
use leasehold_persistence::objects::RESULTS_KEPT_MS;
use leasehold_persistence::objects::effects::{CallOutcome, Expiry};
use leasehold_persistence::objects::operations::{ARGUMENTS_PREFIX, KEYED_PREFIX};
use leasehold_shards::Lease;
use serde_json::Value;
use std::sync::Arc;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// How much sooner a block's fingerprint expires than its result. The two are removed by separate sweeps, and an
/// outcome stays for up to two minutes after it has expired.
const BLOCK_MARGIN_MS: i64 = 5 * 60_000;

/// A fingerprint must not outlive its result, because the next commit under the same key would conflict with it.
pub(crate) struct Fingerprint(pub CallOutcome);

impl Fingerprint {
    /// The fingerprint of the call whose outcome has this `id`. `None` if the call has no idempotency key.
    pub fn of_call(id: &str, args: &str) -> Option<Self> {
        let name = id.strip_prefix(KEYED_PREFIX)?;

        // Some JSON does not parse as a `Value`, such as a string with a lone surrogate. Its text is hashed as it is.
        let text = serde_json::from_str(args).map_or_else(|_| args.to_owned(), |args| canonical(args).to_string());
        Some(Self::new(name, &text, RESULTS_KEPT_MS - 1))
    }

    /// The fingerprint of a block. It is named like that of a call whose method has an empty name.
    pub fn of_block(idempotency_key: &str, request_line: &str) -> Self {
        Self::new(&format!(":{idempotency_key}"), request_line, RESULTS_KEPT_MS - BLOCK_MARGIN_MS)
    }

    fn new(name: &str, text: &str, kept_ms: i64) -> Self {
        Self(CallOutcome {
            id: format!("{ARGUMENTS_PREFIX}{name}").into(),
            outcome: format!("\"{:x}\"", xxh3_64(text.as_bytes())).into(),
            expiry: Expiry::After(kept_ms),
        })
    }

    /// Fails if another fingerprint is stored under the same key. A result that was stored without one fits any
    /// request.
    /// `other` describes such a request in the error.
    pub async fn check(
        &self,
        storage: &Arc<Storage>,
        lease: &Lease,
        object: &ObjectId,
        other: &str,
        deadline: Instant,
    ) -> Result<(), Error> {
        let first = storage.outcome(lease, object, &self.0.id, deadline).await?;
        if first.is_none_or(|first| first == self.0.outcome) {
            return Ok(());
        }

        let why = format!("idempotency_key: it was used for {other}; give each request its own");
        Err(Error::InvalidArgument(error::about(object, lease, why)))
    }
}

/// Gives equal values the same text. Languages differ in the order of fields, and in whether they write 1 as `1.0`.
fn canonical(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(canonical).collect(),
        Value::Object(mut fields) => {
            fields.sort_keys();
            fields.into_iter().map(|(name, field)| (name, canonical(field))).collect()
        }
        Value::Number(number) => {
            let whole = number.to_string().strip_suffix(".0").and_then(|digits| digits.parse().ok());
            Value::Number(whole.unwrap_or(number))
        }
        Value::Null | Value::Bool(_) | Value::String(_) => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_compared_as_json_values() {
        let hash = |args| Fingerprint::of_call("key:pay:1", args).unwrap().0.outcome;
        assert_eq!(hash(r#"[{"a": 1.0, "b": "\u00e9"}]"#), hash(r#"[{"b":"é","a":1}]"#));
        assert_ne!(hash("[1.5]"), hash("[1]"));
        assert_ne!(hash(r#"["\ud800"]"#), hash(r#"["\ud801"]"#));
        assert!(Fingerprint::of_call("call:1", "[]").is_none());
    }
}
