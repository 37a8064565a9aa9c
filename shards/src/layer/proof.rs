//! Keeps strangers from the application's own port under `shard-manager up`: a request needs a gateway's proof (A10).

use crate::member::Member;
use http::{Method, Request};
use leasehold_rpc::middleware::{CALL_PATH, GATEWAY_PROOF, MEMBER};
use std::sync::Once;
use std::sync::atomic::Ordering;

/// Marks a request, in its extensions, as checked. A nested layer no longer finds its proof.
#[derive(Clone)]
struct Checked;

/// Why a request is not served.
#[derive(Clone, Copy)]
pub(super) enum Unproven {
    /// It has come straight to the application's port.
    Direct,
    /// It names this executor, as a gateway's request does. Its proof is missing, wrong or used.
    Forwarded,
}

/// Checks and removes the proof of a request, unless it needs none.
pub(super) fn check<B>(member: &Member, open_paths: &[String], request: &mut Request<B>) -> Result<(), Unproven> {
    let Some(security) = member.security() else { return Ok(()) };

    // A call of an object's method has a signature of its own, and never reaches a route.
    let path = request.uri().path();
    let is_call =
        path == CALL_PATH && request.method() == Method::POST && member.has_call_layer.load(Ordering::Relaxed);
    let is_exempt =
        is_call || open_paths.iter().any(|open| open == path) || request.extensions().get::<Checked>().is_some();

    if is_exempt || member.proofs.admits(security, request) {
        request.headers_mut().remove(GATEWAY_PROOF);
        request.extensions_mut().insert(Checked);
        return Ok(());
    }
    if !request.headers().contains_key(MEMBER) {
        return Err(Unproven::Direct);
    }

    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            "a gateway's request was refused for its proof; if its callers get 503, let no proxy or outer layer change \
             a request's method, path or query"
        );
    });
    Err(Unproven::Forwarded)
}
