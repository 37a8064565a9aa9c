//! Reads and checks the JSON bodies of requests about reservations.

use crate::http::read_body;
use crate::problem::Problem;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::http::{HeaderMap, Uri};
use leasehold_model::InvalidValue;
use leasehold_model::quota::{MAX_AMOUNT, MAX_TTL};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};
use std::time::Duration;

/// The fields of all these requests.
const NAMES: [&str; 3] = ["amount", "ttl", "used"];

/// Whether a query's `name=value` has the name of a field.
fn is_field(parameter: &str) -> bool {
    let name = parameter.split_once('=').map_or(parameter, |(name, _)| name);
    NAMES.contains(&&*percent_decode_str(name).decode_utf8_lossy())
}

/// The fields of a body. An empty body has none.
pub(super) struct Fields(Map<String, Value>);

impl Fields {
    /// Parses the body, and refuses fields that are not `known`. It also refuses a field in the query string. If
    /// `?amount=500` were ignored, the request would silently reserve the default amount of 1.
    pub fn read(
        uri: &Uri,
        headers: &HeaderMap,
        body: Result<Bytes, BytesRejection>,
        known: &[&str],
    ) -> Result<Self, Problem> {
        let names = known.join(", ");
        if let Some(field) = uri.query().and_then(|query| query.split('&').find(|it| is_field(it))) {
            return Err(InvalidValue::new("query", field, format!("{names} in a JSON body, not in the query")).into());
        }

        let body = read_body(headers, body)?;
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body).trim_ascii();
        if body.is_empty() {
            return Ok(Self(Map::new()));
        }

        let fields: Map<String, Value> = serde_json::from_slice(body).map_err(|error| {
            InvalidValue::new("body", String::from_utf8_lossy(body), format!("a JSON object ({error})"))
        })?;
        match fields.keys().find(|name| !known.contains(&name.as_str())) {
            Some(unknown) => Err(InvalidValue::new("body", unknown, format!("only the fields {names}")).into()),
            None => Ok(Self(fields)),
        }
    }

    /// Reads `field` as a whole number of at least `least`. `1200.0` is accepted too, because many languages write 1200
    /// that way.
    pub fn number(&self, field: &str, least: u64) -> Result<Option<u64>, InvalidValue> {
        let Some(value) = self.0.get(field) else { return Ok(None) };
        let whole = value.as_f64().filter(|it| it.fract() == 0.0 && (least as f64..=MAX_AMOUNT as f64).contains(it));
        let invalid = || InvalidValue::new(field, value, format!("a whole number, {least} to {MAX_AMOUNT}"));
        whole.map(|it| Some(it as u64)).ok_or_else(invalid)
    }

    pub fn ttl(&self) -> Result<Option<Duration>, InvalidValue> {
        let Some(value) = self.0.get("ttl") else { return Ok(None) };
        let ttl = value.as_str().and_then(|text| humantime::parse_duration(text).ok());
        let ttl = ttl.filter(|ttl| (Duration::from_millis(1)..=MAX_TTL).contains(ttl));
        ttl.map(Some).ok_or_else(|| InvalidValue::new("ttl", value, "a duration such as \"60s\", 1ms to 24h"))
    }
}
