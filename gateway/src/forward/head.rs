//! Checks and rewrites the heads of the requests and answers that a gateway forwards.
//!
//! A *head* is all of a message but its body. As an HTTP proxy, the gateway must remove the headers that concern one
//! connection, and say whom it forwards for (RFC 9110, section 7; RFC 9112, sections 3 and 6).

use axum::http::header::{self, Entry};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, Version};
use leasehold_model::InvalidValue;
use leasehold_model::forwarding::Settings;
use leasehold_rpc::http1::remove_expect;
use leasehold_rpc::server::Peer;
use leasehold_rpc::tunnel::{Body, remove_connection_headers};
use std::net::{IpAddr, SocketAddr};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// A request that has passed this many of our gateways is refused as a loop.
const MAX_GATEWAYS: usize = 8;

/// Whom a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    /// An untrusted caller. What its headers say about earlier hops is dropped.
    Caller,
    /// One of `route.trusted_proxies`.
    Proxy,
    /// Another gateway of the cluster, which has set the `X-Forwarded-*` headers already.
    Gateway,
}

/// Whether the comma-separated list in the header `name` contains `token`, in any case.
pub(super) fn lists(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let mut items = headers.get_all(name).into_iter().flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
    items.any(|item| item.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

/// Whether the caller asks for a WebSocket. Every other upgrade is ignored.
pub(super) fn is_websocket(head: &Parts) -> bool {
    head.version == Version::HTTP_11
        && head.method == Method::GET
        && lists(&head.headers, header::UPGRADE, "websocket")
        && lists(&head.headers, header::CONNECTION, "upgrade")
}

/// Makes a request ready to be forwarded. Whichever HTTP version it came in, it leaves as HTTP/1.1, with a path as its
/// target and the authority in `Host`.
pub(super) fn prepare(head: &mut Parts, peer: &Peer, sender: Sender) -> Result<(), InvalidValue> {
    let path = match head.uri.path_and_query() {
        Some(path) if head.method != Method::CONNECT => path.clone(),
        Some(_) | None => return Err(InvalidValue::new("method", &head.method, "any but CONNECT, with a path")),
    };
    check(&head.headers)?;

    let host = head.uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()?.parse().ok());
    let host = host.or_else(|| head.headers.get(header::HOST).cloned());
    head.uri = path.into();
    head.extensions.clear();
    let version = std::mem::replace(&mut head.version, Version::HTTP_11);

    let headers = &mut head.headers;
    remove_connection_headers(headers);
    headers.remove(header::PROXY_AUTHORIZATION);
    remove_expect(headers);
    if version == Version::HTTP_2 {
        // HTTP/2 may split the cookies over several lines, but HTTP/1.1 allows only one.
        join(headers, header::COOKIE, b"; ", None);
    }
    if let Some(host) = &host {
        headers.insert(header::HOST, host.clone());
    }

    if sender != Sender::Gateway {
        describe_caller(headers, peer, host);
    }
    let via = match version {
        Version::HTTP_10 => HeaderValue::from_static("1.0 leasehold"),
        Version::HTTP_2 => HeaderValue::from_static("2 leasehold"),
        _ => HeaderValue::from_static("1.1 leasehold"),
    };
    join(headers, header::VIA, b", ", Some(via));
    Ok(())
}

/// Refuses a request with several hosts, an unsupported transfer coding, or a loop of gateways.
fn check(headers: &HeaderMap) -> Result<(), InvalidValue> {
    if headers.get_all(header::HOST).iter().nth(1).is_some() {
        return Err(InvalidValue::new("host", "several headers", "one header of this name"));
    }

    // The gateway frames the body anew, so a transfer coding other than `chunked` would be lost.
    let is_chunked = |coding: &&HeaderValue| coding.as_bytes().eq_ignore_ascii_case(b"chunked");
    if let Some(coding) = headers.get_all(header::TRANSFER_ENCODING).iter().find(|coding| !is_chunked(coding)) {
        return Err(InvalidValue::new("transfer-encoding", String::from_utf8_lossy(coding.as_bytes()), "chunked"));
    }

    let hops = headers.get_all(header::VIA).iter().filter_map(|via| via.to_str().ok());
    if hops.map(|via| via.matches(" leasehold").count()).sum::<usize>() >= MAX_GATEWAYS {
        return Err(InvalidValue::new("via", "a loop", "a service whose address is its own, not a gateway's"));
    }
    Ok(())
}

/// Counts this hop in the `Max-Forwards` of an OPTIONS or a TRACE. Returns `false` if the request must not go on.
pub(super) fn count_hop(head: &mut Parts) -> bool {
    if !matches!(head.method, Method::OPTIONS | Method::TRACE) {
        return true;
    }

    let limit = head.headers.get(header::MAX_FORWARDS);
    let Some(left) = limit.and_then(|left| left.to_str().ok()?.parse::<u64>().ok()) else { return true };
    head.headers.insert(header::MAX_FORWARDS, left.saturating_sub(1).into());
    left > 0
}

/// Removes what a caller claims about earlier hops. Returns whether it claimed anything.
pub(super) fn remove_forwarding_headers(headers: &mut HeaderMap) -> bool {
    let claims = Vec::from_iter(headers.keys().filter(|name| is_forwarding_header(name.as_str())).cloned());
    for name in &claims {
        headers.remove(name);
    }
    !claims.is_empty()
}

/// Appends `peer` to `X-Forwarded-For`, and sets the protocol and the host unless a trusted proxy has set them.
fn describe_caller(headers: &mut HeaderMap, peer: &Peer, host: Option<HeaderValue>) {
    join(headers, FORWARDED_FOR, b", ", Some(peer.host_header().clone()));
    headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(if peer.has_tls() { "https" } else { "http" }));
    if let Some(host) = host {
        headers.entry(FORWARDED_HOST).or_insert(host);
    }
}

/// Whether `name`, in lower case, is one of the headers in which a proxy describes its caller.
pub(super) fn is_forwarding_header(name: &str) -> bool {
    name.starts_with("x-forwarded-") || name == "x-real-ip" || name == "forwarded"
}

/// Whether `host` is one of `route.trusted_proxies`.
pub(super) fn is_trusted(host: IpAddr, settings: &Settings) -> bool {
    settings.trusted_proxies.iter().any(|range| range.contains(&host))
}

/// The address of the caller, for a request that came from `peer`. Each proxy appends its own caller to
/// `X-Forwarded-For`, so the list is read from its end, and believed as far as trusted proxies have written it.
pub(super) fn caller_behind(peer: IpAddr, headers: &HeaderMap, settings: &Settings) -> IpAddr {
    let lines = headers.get_all(FORWARDED_FOR).iter().rev();
    let mut hops = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));

    let mut caller = peer;
    while is_trusted(caller, settings)
        && let Some(earlier) = hops.next().and_then(parse_hop)
    {
        caller = earlier;
    }
    caller
}

/// Parses one entry of `X-Forwarded-For`. Some load balancers add the port to the address.
fn parse_hop(hop: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(hop).ok()?.trim();
    let address = text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|it| it.ip())).ok()?;
    Some(address.to_canonical())
}

/// Joins all lines of the header `name` into one, and appends `last` to it.
fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8], last: Option<HeaderValue>) {
    match (headers.entry(name), last) {
        (Entry::Occupied(mut lines), last) => {
            let joined = Vec::from_iter(lines.iter().chain(&last).map(HeaderValue::as_bytes)).join(separator);
            lines.insert(joined.try_into().expect("the parts are valid values"));
        }
        (Entry::Vacant(none), Some(last)) => drop(none.insert(last)),
        (Entry::Vacant(_), None) => {}
    }
}

/// Removes from a service's answer what concerns only its own connection.
pub(super) fn clean(response: &mut Response<Body>) {
    *response.version_mut() = Version::default();
    let headers = response.headers_mut();
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    remove_connection_headers(headers);
}
