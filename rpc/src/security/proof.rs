//! Shows an application under `shard-manager up` that a request has come through a gateway of its cluster (A10).
//!
//! The gateway adds the header [`GATEWAY_PROOF`], whose value is `SENDER-NUMBER MAC STEM`:
//!
//! - `SENDER-NUMBER` is the *nonce*. Each gateway process draws its `SENDER`, and numbers its requests.
//! - `MAC` is the HMAC-SHA256, in hexadecimal, of five lines: the nonce, the id of the receiving executor, the method,
//!   the path and the query.
//! - `STEM` is the beginning of the path, for middleware inside a nested router, which sees only the rest.
//!
//! A receiver takes each nonce once, so a captured request can be neither changed nor sent again. That needs no clock and
//! no storage, because an executor that starts again has another id. The Python and TypeScript packages make the same
//! check, and `tests/proof-vectors.json` has cases for all three.

use super::protection::Protection;
use super::{Security, hex};
use crate::middleware::{GATEWAY_PROOF, MEMBER};
use leasehold_model::poison::abort_or_recover;
use ring::hmac;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};
use subtle::ConstantTimeEq;
use tonic::codegen::http::{HeaderValue, Request};

/// Requests overtake each other. One is refused only if another that is a multiple of this many numbers later has
/// arrived before it, and its gateway then sends it again.
const WINDOW: u64 = 16_384;
/// The most gateway processes whose nonces are remembered. The one that was seen first is forgotten first.
const MAX_SENDERS: usize = 1024;
const MAX_STEM_BYTES: usize = 256;
/// The most segments that the routers around a middleware may have removed from the path.
const MAX_NESTED_SEGMENTS: usize = 8;

static SENDER: LazyLock<u64> = LazyLock::new(rand::random);
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The MAC of `request`, if its path were `path`.
fn mac<B>(key: &hmac::Key, nonce: &[u8], request: &Request<B>, path: &[u8]) -> String {
    let member = request.headers().get(MEMBER).map(HeaderValue::as_bytes).unwrap_or_default();
    let query = request.uri().query().unwrap_or_default();
    let lines = [nonce, member, request.method().as_str().as_bytes(), path, query.as_bytes()];
    hex(hmac::sign(key, &lines.join(&b'\n')).as_ref())
}

impl Security {
    /// Adds a proof to a request that names its receiver in [`MEMBER`], if this is the gateway of a unit. A proof that a
    /// caller has sent is never passed on.
    pub fn prove<B>(&self, request: &mut Request<B>) {
        let protection = self.protection();
        let Some((_, key)) = protection.as_ref().and_then(|it| it.proof_keys.first()) else {
            request.headers_mut().remove(GATEWAY_PROOF);
            return;
        };

        let nonce = format!("{:x}-{}", *SENDER, NEXT_NUMBER.fetch_add(1, Ordering::Relaxed));
        let path = request.uri().path().as_bytes();
        let mac = mac(key, nonce.as_bytes(), request, path);
        let stem = &path[..path.len().min(MAX_STEM_BYTES)];
        let proof = [nonce.as_bytes(), mac.as_bytes(), stem].join(&b' ');
        request.headers_mut().insert(GATEWAY_PROOF, proof.try_into().expect("a path has no control character"));
    }

    /// The keys under which this process's application accepts proofs. `None` if requests need no proof.
    #[must_use]
    pub fn proof_keys(&self) -> Option<Vec<String>> {
        let protection = self.protection().filter(|it| !it.is_waived)?;
        Some(protection.proof_keys.iter().map(|(text, _)| text.clone()).collect())
    }
}

/// Checks the proofs that one executor gets, and remembers their nonces.
#[derive(Default)]
pub struct ProofCheck(Mutex<VecDeque<Sender>>);

/// The nonces that one gateway process has used.
struct Sender {
    id: String,
    /// For each remainder of a number by [`WINDOW`], the least quotient that is still unused.
    laps: Vec<u32>,
}

impl ProofCheck {
    /// Whether `request` has an unused proof, or needs none. The caller has checked that [`MEMBER`] names no other executor.
    pub fn admits<B>(&self, security: &Security, request: &Request<B>) -> bool {
        let Some(protection) = security.protection().filter(|it| !it.is_waived) else { return true };
        proven_nonce(&protection, request).is_some_and(|(sender, number)| self.take(sender, number))
    }

    /// Marks a nonce as used. Returns `false` if it may have been used before.
    fn take(&self, id: &str, number: u64) -> bool {
        let mut senders = self.0.lock().unwrap_or_else(abort_or_recover);
        let index = senders.iter().rposition(|sender| sender.id == id).unwrap_or_else(|| {
            if senders.len() == MAX_SENDERS {
                senders.pop_front();
            }
            senders.push_back(Sender { id: id.to_owned(), laps: vec![0; WINDOW as usize] });
            senders.len() - 1
        });

        let Ok(next_lap) = u32::try_from(number / WINDOW + 1) else { return false };
        let unused = &mut senders[index].laps[(number % WINDOW) as usize];
        let is_new = next_lap > *unused;
        *unused = next_lap.max(*unused);
        is_new
    }
}

/// The sender and the number of a request whose MAC is right.
fn proven_nonce<'a, B>(protection: &Protection, request: &'a Request<B>) -> Option<(&'a str, u64)> {
    let mut fields = request.headers().get(GATEWAY_PROOF)?.as_bytes().splitn(3, |byte| *byte == b' ');
    let nonce = fields.next()?;
    let shown = fields.next()?;
    let stem = fields.next()?;

    let fits = |path: &[u8]| {
        protection.proof_keys.iter().any(|(_, key)| mac(key, nonce, request, path).as_bytes().ct_eq(shown).into())
    };
    let path = request.uri().path();
    if !fits(path.as_bytes()) && !paths_before_routers(stem, path).any(|path| fits(&path)) {
        return None;
    }

    let (sender, number) = str::from_utf8(nonce).ok()?.split_once('-')?;
    Some((sender, number.parse().ok()?))
}

/// What `path` may have been before routers removed segments from its beginning, or added or removed its last slash.
fn paths_before_routers<'a>(stem: &'a [u8], path: &'a str) -> impl Iterator<Item = Vec<u8>> + 'a {
    let rest = path.trim_end_matches('/').as_bytes();
    let segment_ends = (0..=stem.len()).filter(|at| stem.get(*at).is_none_or(|byte| *byte == b'/'));
    segment_ends
        .take(1 + MAX_NESTED_SEGMENTS)
        .flat_map(move |end| [[&stem[..end], rest].concat(), [&stem[..end], rest, b"/"].concat()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn a10_proofs_are_judged_as_in_the_vectors() {
        let vectors: Value = serde_json::from_str(include_str!("../../../tests/proof-vectors.json")).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let keys = vectors["keys"].as_array().unwrap().iter().map(text);
        let proof_keys = keys.map(|key| (key.clone(), hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()))).collect();
        let protection = Protection { is_waived: false, proof_keys, server: None };

        let check = ProofCheck::default();
        let admits = |case: &Value| {
            let request = Request::builder().method(&*text(&case["method"])).uri(text(&case["target"]));
            let request = request.header(MEMBER, text(&vectors["member"])).header(GATEWAY_PROOF, text(&case["proof"]));
            let request = request.body(()).unwrap();
            proven_nonce(&protection, &request).is_some_and(|(sender, number)| check.take(sender, number))
        };
        for case in vectors["in_order"].as_array().unwrap().iter().chain(vectors["nested"].as_array().unwrap()) {
            assert_eq!(case["is_admitted"], admits(case), "{}", case["name"]);
        }
    }
}
