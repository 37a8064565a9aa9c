//! Limits on the size of headers. The sender checks them, because a receiver ends the whole
//! connection over very large ones.

use leasehold_model::InvalidValue;
use leasehold_model::error::Refusal;
use tonic::codegen::http::{HeaderMap, Request};

/// The field that a refusal names.
pub const FIELD: &str = "headers";
/// Bytes of headers that every HTTP/2 peer accepts.
pub const MAX_ORDINARY: u32 = 16 * 1024;
/// The most bytes of headers in a request from one gateway to another. This fits the 32 KiB that nginx allows by
/// default, even when they are spread over 1,000 headers.
pub const MAX_RELAYED: u32 = 64 * 1024;
/// The receive limit of a gateway's ports. It is four times [`MAX_RELAYED`], because HTTP/2 header compression can make
/// rare bytes almost four times as long.
pub const RECEIVED_BY_GATEWAY: u32 = 4 * MAX_RELAYED;
/// Bytes of the headers of a request or an answer in a tunnel.
pub(super) const MAX: u32 = 128 * 1024;
/// The receive limit at both ends of a tunnel. It is four times [`MAX`], because HTTP/2 header compression can make
/// rare bytes almost four times as long.
pub(crate) const RECEIVED: u32 = 4 * MAX;
/// Bytes that HTTP/2 counts for each header beside its name and value.
const PER_HEADER: usize = 32;
/// Room for what the transport adds: pseudo-headers and a user agent.
const ADDED: usize = 512;

/// Checks a request's method, path and headers.
///
/// # Errors
/// `INVALID_FIELD` with the size and the limit.
pub fn check_request<B>(request: &Request<B>, limit: u32) -> Result<(), Refusal> {
    let path = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    check_size(request.method().as_str().len() + path + size(request.headers()), limit)
}

/// Checks an answer's headers, or trailers.
///
/// # Errors
/// `INVALID_FIELD` with the size and the limit.
pub fn check(headers: &HeaderMap, limit: u32) -> Result<(), Refusal> {
    check_size(size(headers), limit)
}

fn size(headers: &HeaderMap) -> usize {
    ADDED + headers.iter().map(|(name, value)| name.as_str().len() + value.len() + PER_HEADER).sum::<usize>()
}

fn check_size(size: usize, limit: u32) -> Result<(), Refusal> {
    if size <= limit as usize {
        return Ok(());
    }
    Err(Refusal::InvalidField(InvalidValue::new(FIELD, format!("{size} bytes"), format!("at most {limit} bytes"))))
}
