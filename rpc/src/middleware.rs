//! The headers and paths by which a gateway and the Leasehold middleware in a service talk to each other over HTTP.

use hyper::header::HeaderName;

/// In a request, the id of the executor that it is meant for. In an answer, the id of the executor that gave it.
pub const MEMBER: HeaderName = HeaderName::from_static("leasehold-member");
/// In an answer with status 421 or 503, the shard for which the request was refused. The request has not run.
pub const SHARD: HeaderName = HeaderName::from_static("leasehold-shard");
/// In an answer, the value [`UNKNOWN`] means that the request may or may not have run.
pub const OUTCOME: HeaderName = HeaderName::from_static("leasehold-outcome");
/// In a request, the value [`ADDED`] means that the gateway added the `Expect` header, not the caller. The middleware
/// then hides both headers from the application.
pub const EXPECT: HeaderName = HeaderName::from_static("leasehold-expect");
/// In a request, the caller's name for it. A gateway may send such a request twice.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Marks a request that a gateway sends again although it may have run, unless it is a GET or a HEAD. The middleware
/// then lets it change objects only under its [`IDEMPOTENCY_KEY`].
pub const REPEAT: HeaderName = HeaderName::from_static("leasehold-repeat");

/// Middleware answers a GET of this path itself, with 204 and [`MEMBER`].
pub const PROBE_PATH: &str = "/.well-known/leasehold-member";
/// Middleware passes a POST of this path to the objects of its process. Gateways refuse it from callers.
pub const CALL_PATH: &str = "/.well-known/leasehold-call";
/// Shows that a request at [`CALL_PATH`] comes from a process that knows the namespace's secret.
pub const PROOF: HeaderName = HeaderName::from_static("leasehold-proof");
/// Shows that a request has come through the gateway of a unit. The middleware hides it from the application.
pub const GATEWAY_PROOF: HeaderName = HeaderName::from_static("leasehold-gateway-proof");

/// A special value for two headers. In [`MEMBER`], it means that the process has not joined the cluster. In [`SHARD`],
/// it means that the process has no shard for a new key.
pub const NONE: &str = "none";
/// The value of [`OUTCOME`].
pub const UNKNOWN: &str = "unknown";
/// The value of [`EXPECT`].
pub const ADDED: &str = "added";
