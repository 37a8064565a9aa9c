//! Notices a caller that uses an idempotency key again with other arguments, and so would get the outcome of another
//! request.
//!
//! The first call stores a hash of its arguments, and each later call compares its own. The hash has a row of its own
//! beside the outcome.

use super::Run;
use leasehold_objects_storage::{Error, Routine, Storage, error, lock};
use leasehold_persistence::objects::RESULTS_KEPT_MS;
use leasehold_persistence::objects::effects::{CallOutcome, Expiry};
use leasehold_persistence::objects::operations::{ARGUMENTS_PREFIX, KEYED_PREFIX};
use serde_json::Value;
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::xxh3_64;

#[derive(Default)]
pub(crate) struct Arguments {
    /// The option `strict_idempotency`.
    pub is_strict: AtomicBool,
    /// The methods for which a warning was logged. Each gets only one.
    warned: Mutex<HashSet<Routine>>,
}

/// The row with the hash of `args`, to be stored beside the outcome `id`. `None` if the call has no idempotency key.
pub(super) fn record(id: &str, args: &str) -> Option<CallOutcome> {
    let id = format!("{ARGUMENTS_PREFIX}{}", id.strip_prefix(KEYED_PREFIX)?).into();

    // Some JSON does not parse as a `Value`, such as a string with a lone surrogate. Its text is hashed as it is.
    let text = serde_json::from_str(args).map_or_else(|_| args.to_owned(), |args| canonical(args).to_string());

    // The hash expires just before the outcome. If it outlived the outcome, the next commit under this key would
    // conflict with it.
    let expiry = Expiry::After(RESULTS_KEPT_MS - 1);
    Some(CallOutcome { id, outcome: format!("\"{:x}\"", xxh3_64(text.as_bytes())).into(), expiry })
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

impl Arguments {
    /// Compares the arguments of `run` with those of the call that has stored the outcome `id`. Release 0.1.3 stored no
    /// hash, so its outcomes fit any arguments.
    pub(super) async fn compare(&self, storage: &Arc<Storage>, run: &Run, id: &str) -> Result<(), Error> {
        let Run { lease, object, method, args, .. } = run;
        let Some(own) = record(id, args) else { return Ok(()) };
        let first = storage.outcome(lease, object, &own.id, storage.deadline()).await?;
        if first.is_none_or(|first| first == own.outcome) {
            return Ok(());
        }

        if self.is_strict.load(Ordering::Relaxed) {
            let why =
                format!("idempotency_key: it was used for {method} with other arguments; give each request its own");
            return Err(Error::InvalidArgument(error::about(object, lease, why)));
        }

        if lock(&self.warned).insert(Routine { kind: object.kind.clone(), method: Some(method.clone()) }) {
            tracing::warn!(
                kind = &*object.kind,
                key = &*object.key,
                method = &**method,
                "an idempotency key came again with other arguments, and got the first outcome; strict_idempotency refuses that"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_compared_as_json_values() {
        let hash = |args| record("key:pay:1", args).unwrap().outcome;
        assert_eq!(hash(r#"[{"a": 1.0, "b": "\u00e9"}]"#), hash(r#"[{"b":"é","a":1}]"#));
        assert_ne!(hash("[1.5]"), hash("[1]"));
        assert_ne!(hash(r#"["\ud800"]"#), hash(r#"["\ud801"]"#));
        assert_eq!(record("call:1", "[]"), None);
    }
}
