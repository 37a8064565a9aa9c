//! What the `Idempotency-Key` of the current HTTP request means for its blocks and calls.

use crate::Error;
use leasehold_objects_storage::AnyShards;
use std::sync::Arc;

const REPEATED: &str = "the gateway has repeated this request, which may have run before; \
                        pass its Idempotency-Key to each block and call, so that it can be repeated";

/// Admits work under `idempotency_key`. If that is the current request's key, it returns the request's method and path.
///
/// In a request that a gateway has repeated, any other work is refused, because it could take effect a second time.
pub(crate) fn admit(shards: &AnyShards, idempotency_key: Option<&str>) -> Result<Option<Arc<str>>, Error> {
    match shards.keyed_request() {
        Some(request) if idempotency_key == Some(&request.key) => Ok(Some(Arc::clone(&request.line))),
        Some(request) if request.is_repeat => Err(Error::OutcomeUnknown(REPEATED.to_owned())),
        Some(_) | None => Ok(None),
    }
}
