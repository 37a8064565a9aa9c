//! The settings that say how a gateway finds the key of an HTTP request, and how it forwards the request to a service.

use crate::ids::InvalidValue;
use ipnet::IpNet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// What a [`KeySource`] looks like.
pub const ACCEPTED_KEYS: &str = "header:NAME, query:NAME, cookie:NAME, or path:/PREFIX/{key} where * stands for any one \
     segment, and {*key} in place of {key} takes the rest of the path";

/// The settings under `route`. By default only requests with `Leasehold-Key` are forwarded, and only down tunnels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// How services without a tunnel are reached. `None`: their callers are redirected.
    pub scheme: Option<Scheme>,
    /// The places in which a request's key is looked for, in order. The first place that has a key is used.
    pub keys: Vec<KeySource>,
    /// Whether a caller's `Leasehold-Key` is ignored although [`Self::keys`] is empty. No request has a key then.
    pub distrusts_key_header: bool,
    /// Peers whose `X-Forwarded-*` headers are kept.
    pub trusted_proxies: Vec<IpNet>,
    /// The authorities of the services' certificates, if not the cluster's.
    pub ca_file: Option<PathBuf>,
    /// The name in the services' certificates, if not the dialled host.
    pub server_name: Option<String>,
    /// Where requests without a key go.
    pub keyless: Keyless,
    /// Whether each host is probed regularly, so that an unreachable one loses its shards. A new connection begins with a
    /// probe in any case.
    pub probes_regularly: bool,
    /// The origins whose pages may read the gateway's errors, as browsers write them.
    pub cors_origins: Vec<String>,
    /// Whether each forwarded request is logged.
    pub access_log: bool,
    /// How many MiB of temporary files may buffer long bodies until their length is known. `None`: such bodies are
    /// streamed without a length.
    pub buffer_space_mib: Option<u32>,
    /// How long a stopping gateway waits for requests, if the operator has set that.
    pub stop_grace: Option<Duration>,
    /// How long a caller's HTTP/1 connection is kept without a request, if the operator has set that.
    pub idle_timeout: Option<Duration>,
    /// Whether the operator has set `route.call_deadline`. If not, the gateway of `shard-manager up` or `dev` waits
    /// longer for an answer.
    pub is_deadline_set: bool,
    /// Whether every header with an underscore in its name is dropped, unless it is one of [`Self::keys`].
    pub drops_underscores: bool,
}

/// Where requests without a key go.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Keyless {
    /// To the gateway's own routes.
    #[default]
    Gateway,
    /// To any host that serves shards.
    Any {
        /// Where the gateway's own routes are served instead.
        api: SocketAddr,
    },
}

/// What a service speaks at its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// HTTP/1.1.
    Http,
    /// HTTP/1.1 in TLS.
    Https,
}

/// A place in a request that holds its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    /// The header of this name, in lower case.
    Header(String),
    /// The query parameter of this name.
    Query(String),
    /// The cookie of this name.
    Cookie(String),
    /// The one segment of the path that follows these leading segments. A `*` among them matches any segment.
    Path(Vec<String>),
    /// All of the path after these segments, with its slashes.
    RestOfPath(Vec<String>),
}

impl FromStr for KeySource {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!$*+-._~".contains(&byte))
        };
        let segments = |prefix: &str| -> Option<Vec<String>> {
            let mut segments = Vec::new();
            for segment in prefix.split('/').skip(1) {
                if !is_name(segment) {
                    return None;
                }
                segments.push(segment.to_owned());
            }
            Some(segments)
        };

        let source = match text.trim().split_once(':') {
            Some(("header", name)) if is_name(name) => Some(Self::Header(name.to_ascii_lowercase())),
            Some(("query", name)) if is_name(name) => Some(Self::Query(name.to_owned())),
            Some(("cookie", name)) if is_name(name) => Some(Self::Cookie(name.to_owned())),
            Some(("path", path)) if path.starts_with('/') => match path.rsplit_once('/') {
                Some((prefix, "{key}")) => segments(prefix).map(Self::Path),
                Some((prefix, "{*key}")) => segments(prefix).map(Self::RestOfPath),
                Some(_) | None => None,
            },
            Some(_) | None => None,
        };
        source.ok_or_else(|| InvalidValue::new("key", text, ACCEPTED_KEYS))
    }
}
