//! The keys that say how a gateway forwards requests.

use crate::key::{Default, Key};
use crate::keys::{GATEWAY_GRPC, GATEWAY_HTTP, ROUTE_DEADLINE, key};
use crate::kind::{self, Kind};
use crate::reader::Reader;
use crate::sections::are_one_port;
use crate::security;
use leasehold_model::forwarding::{Keyless, Scheme, Settings};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const ACCEPTED_PROXIES: &str = "IP addresses and ranges, such as 10.0.0.0/8";
pub(crate) const ACCEPTED_ORIGINS: &str = "origins without a path or a wildcard, such as https://app.example.com";
const API_PORT: u16 = 7493;

key!(
    STOP_GRACE,
    "route.stop_grace",
    Kind::Duration { min: Duration::from_secs(2), max: Duration::from_secs(3600) },
    unset "10s for HTTP and 2s for gRPC, or tunnels.grace with tunnels.address" e.g. "60s",
    "How long a stopping gateway lets requests and calls finish. Allow 10 s more before SIGKILL."
);
key!(
    IDLE_TIMEOUT,
    "route.idle_timeout",
    Kind::Duration { min: Duration::from_secs(1), max: Duration::from_secs(86_400) },
    unset "75s" e.g. "620s",
    "How long a caller's HTTP/1 connection is kept without a request. Let it be longer than your load balancer's."
);
key!(
    FORWARD,
    "route.forward",
    Kind::OneOf(&["off", "http", "https"]),
    "off",
    "How requests with a key reach a service that has no tunnel. With off, their callers are redirected."
);
key!(
    KEY,
    "route.key",
    Kind::List,
    unset "only the header Leasehold-Key" e.g. "path:/rooms/{key}",
    "Where a request has its key. The first that is present and not empty counts."
);
key!(
    TRUST_KEY_HEADER,
    "route.trust_key_header",
    Kind::OneOf(&["false", "true"]),
    unset "true without route.key, and false with it" e.g. "false",
    "Whether a caller's Leasehold-Key is the key while route.key is unset. With route.key, only its places count."
);
key!(
    KEYLESS,
    "route.keyless",
    Kind::OneOf(&["off", "any"]),
    "off",
    "With any, requests without a key go to any executor, and the gateway's own routes move to listen.api."
);
key!(
    API,
    "listen.api",
    Kind::Listen,
    unset "port 7493 at the IP address of listen.http" e.g. "127.0.0.1:7493",
    "With route.keyless: where /livez, /readyz, /metrics and /v1 are served."
);
key!(
    BUFFER_UPLOADS,
    "route.buffer_uploads",
    Kind::OneOf(&["false", "true"]),
    "false",
    "Whether a long body without a length is collected in a file under TMPDIR, so that the service gets its length."
);
key!(
    BUFFER_SPACE,
    "route.buffer_space_mib",
    Kind::Whole { min: 1, max: 1_048_576 },
    "1024",
    "With route.buffer_uploads: how many MiB all these files may take together."
);
key!(
    CHECK_HOSTS,
    "route.check_hosts",
    Kind::OneOf(&["false", "true"]),
    "true",
    "Must be true: executors are probed, so that shards avoid unreachable ones and no stranger gets a request."
);
key!(
    CORS_ORIGINS,
    "route.cors_origins",
    Kind::List,
    unset "none" e.g. "https://app.example.com",
    "Origins whose pages may read the gateway's own errors."
);
key!(
    ACCESS_LOG,
    "route.access_log",
    Kind::OneOf(&["false", "true"]),
    "false",
    "Whether each forwarded request is logged, at level info."
);
key!(
    TRUSTED_PROXIES,
    "route.trusted_proxies",
    Kind::List,
    unset "none" e.g. "10.0.0.0/8",
    "Load balancers whose X-Forwarded-* headers are passed on. Those of other callers are replaced."
);
key!(
    UNDERSCORES,
    "route.underscores_in_headers",
    Kind::OneOf(&["pass", "drop"]),
    "drop",
    "With pass, a request header whose name has an underscore reaches the service. One that route.key lists always does."
);
key!(
    CA_FILE,
    "route.ca_file",
    Kind::File,
    unset "tls.ca_file" e.g. "/etc/leasehold/services-ca.pem",
    "For https: the authorities of the services' certificates, in PEM."
);
key!(
    SERVER_NAME,
    "route.server_name",
    Kind::Name,
    unset "the host name in the service's address" e.g. "carts.internal",
    "For https: the name that the services' certificates must have."
);

/// Reads the forwarding keys.
pub(crate) fn read(reader: &mut Reader) -> Settings {
    let scheme = reader.value(&FORWARD, |text| match text {
        "off" => Some(None),
        "http" => Some(Some(Scheme::Http)),
        "https" => Some(Some(Scheme::Https)),
        _ => None,
    });
    let mut settings = Settings { scheme, ..Settings::default() };
    settings.keys = list(reader, &KEY, |entry| entry.parse().ok());
    settings.distrusts_key_header = !trusts_key_header(reader);
    settings.keyless = keyless(reader);
    let buffers = reader.value(&BUFFER_UPLOADS, kind::yes);
    let space_mib = reader.whole(&BUFFER_SPACE);
    settings.buffer_space_mib = buffers.then_some(space_mib);
    settings.stop_grace = reader.optional_duration(&STOP_GRACE);
    settings.idle_timeout = reader.optional_duration(&IDLE_TIMEOUT);
    reader.show_unset(&IDLE_TIMEOUT, "75s", "unset");
    settings.is_deadline_set = reader.is_set(&ROUTE_DEADLINE);
    settings.drops_underscores = reader.value(&UNDERSCORES, |text| match text {
        "pass" => Some(false),
        "drop" => Some(true),
        _ => None,
    });
    settings.probes_regularly = true;
    if !reader.value(&CHECK_HOSTS, kind::yes) {
        let why = "a gateway always checks who answers at an executor's address; remove this setting";
        reader.contradiction(&CHECK_HOSTS, why.to_owned());
    }
    settings.cors_origins = list(reader, &CORS_ORIGINS, origin);
    settings.access_log = reader.value(&ACCESS_LOG, kind::yes);
    let range = |entry: &str| entry.parse().ok().or_else(|| entry.parse::<IpAddr>().ok().map(Into::into));
    settings.trusted_proxies = list(reader, &TRUSTED_PROXIES, range);
    let printable = |text: &str| (!text.contains(char::is_control)).then(|| text.to_owned());
    settings.ca_file = reader.optional(&CA_FILE, printable).map(PathBuf::from);
    settings.server_name = reader.optional(&SERVER_NAME, printable);

    if settings.keyless != Keyless::Gateway && settings.scheme.is_none() && !reader.is_set(&crate::tunnels::ADDRESS) {
        reader.warnings.push("route.keyless reaches only services with a tunnel: route.forward is off".to_owned());
    }
    let is_https = settings.scheme == Some(Scheme::Https);
    if is_https && settings.ca_file.is_none() && !reader.is_set(&security::CA_FILE) {
        reader.contradiction(&FORWARD, "https needs route.ca_file or tls.ca_file".to_owned());
    }
    for key in [&CA_FILE, &SERVER_NAME] {
        if reader.is_set(key) && !is_https {
            reader.warnings.push(format!("{} is not used: route.forward is not https", key.path));
        }
    }

    for key in [&STOP_GRACE, &KEY, &CORS_ORIGINS, &TRUSTED_PROXIES, &CA_FILE, &SERVER_NAME] {
        reader.show_unset(key, "", "unset");
    }
    settings
}

/// Reads `route.trust_key_header`, which may be true only without `route.key`. Warns if the settings leave a request no
/// way to have a key.
fn trusts_key_header(reader: &mut Reader) -> bool {
    let has_places = reader.is_set(&KEY);
    let trusts = reader.optional(&TRUST_KEY_HEADER, kind::yes).unwrap_or(!has_places);
    reader.show_unset(&TRUST_KEY_HEADER, trusts.to_string(), "unset");

    if trusts && has_places {
        let why = "with route.key, only the places that it lists count; remove this setting, and list \
                   header:Leasehold-Key in route.key if callers may choose their key";
        reader.contradiction(&TRUST_KEY_HEADER, why.to_owned());
    }

    let forwards_without_key = reader.peek(&KEYLESS, |text| Some(text == "any")) == Some(true);
    if !trusts && !has_places && !forwards_without_key {
        let warning = "no request has a key: route.trust_key_header is false and route.key is unset; \
                       set route.key, for example to header:Leasehold-Key";
        reader.warnings.push(warning.to_owned());
    }
    trusts
}

/// Reads `route.keyless` and `listen.api`. If `route.keyless` is on, the gateway's own routes move to `listen.api`.
fn keyless(reader: &mut Reader) -> Keyless {
    let is_on = reader.value(&KEYLESS, |text| matches!(text, "off" | "any").then_some(text == "any"));
    let grpc = reader.peek(&GATEWAY_GRPC, kind::listen);
    let http = reader.peek(&GATEWAY_HTTP, kind::listen);
    let beside = http.map(|http| SocketAddr::new(http.ip(), if http.port() == 0 { 0 } else { API_PORT }));
    let configured = reader.optional(&API, kind::listen);
    let api = if is_on { configured.or(beside) } else { None };

    reader.show_unset(&API, api.map(|it| it.to_string()).unwrap_or_default(), "unset");
    if reader.is_set(&API) && !is_on {
        reader.warnings.push("listen.api is not used: route.keyless is off".to_owned());
    }

    let Some(api) = api else { return Keyless::Gateway };
    if [grpc, http].into_iter().flatten().any(|other| are_one_port(api, other)) {
        reader.contradiction(&API, format!("{api} is also listen.http or listen.grpc; give each its own port"));
    }
    Keyless::Any { api }
}

/// An origin as a browser writes it: in lower case, without a final slash or the default port.
fn origin(text: &str) -> Option<String> {
    let text = text.trim_end_matches('/').to_ascii_lowercase();
    let (scheme, host) = text.split_once("://")?;
    let host = match (scheme, host.rsplit_once(':')) {
        ("http", Some((host, "80"))) | ("https", Some((host, "443"))) => host,
        _ => host,
    };
    let is_plain =
        |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
    (is_plain(scheme) && is_plain(host)).then(|| format!("{scheme}://{host}"))
}

fn list<T>(reader: &mut Reader, key: &'static Key, parse: impl Fn(&str) -> Option<T>) -> Vec<T> {
    reader.optional(key, |text| text.split(',').map(|entry| parse(entry.trim())).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::tests::flags;
    use crate::{GatewayConfig, load};
    use leasehold_model::forwarding::{KeySource, Keyless};

    #[test]
    fn own_routes_move_to_a_port_beside_http_and_origins_are_read_as_browsers_write_them() {
        let read = |other| load::<GatewayConfig>(&flags(&["route.keyless=any", other])).map(|it| it.config.forwarding);
        assert_eq!(read("listen.http=0.0.0.0:80").unwrap().keyless, Keyless::Any { api: ([0; 4], 7493).into() });
        assert!(read("listen.api=0.0.0.0:7491").unwrap_err().to_string().contains("its own port"));
        let origins = read("route.cors_origins=https://App.test:443/, http://localhost:5173").unwrap().cors_origins;
        assert_eq!(origins, ["https://app.test", "http://localhost:5173"]);
    }

    #[test]
    fn f9_the_key_header_is_trusted_only_without_route_key() {
        let (key, trust, distrust) =
            ("route.key=query:k", "route.trust_key_header=true", "route.trust_key_header=false");
        for (settings, distrusts, warns) in [
            (&[][..], false, false),
            (&[trust], false, false),
            (&[key], true, false),
            (&[key, distrust], true, false),
            (&[distrust], true, true),
        ] {
            let loaded = load::<GatewayConfig>(&flags(settings)).unwrap();
            let warned = loaded.warnings.iter().any(|it| it.contains("route.trust_key_header"));
            assert_eq!((loaded.config.forwarding.distrusts_key_header, warned), (distrusts, warns), "{settings:?}");
        }

        let refusal = load::<GatewayConfig>(&flags(&[key, trust])).unwrap_err().to_string();
        assert!(refusal.contains("list header:Leasehold-Key in route.key"), "{refusal}");
    }

    #[test]
    fn a11_a_gateway_drops_underscores_and_probes_hosts_without_being_asked() {
        for settings in [&[][..], &["route.underscores_in_headers=drop", "route.check_hosts=true"]] {
            let forwarding = load::<GatewayConfig>(&flags(settings)).unwrap().config.forwarding;
            assert!(forwarding.drops_underscores && forwarding.probes_regularly, "{settings:?}");
        }
    }

    #[test]
    fn forwarding_is_off_by_default_and_wrong_settings_are_named() {
        let read = |settings: &[&str]| load::<GatewayConfig>(&flags(settings)).map(|loaded| loaded.config.forwarding);
        assert_eq!(read(&[]).unwrap().scheme, None);
        let keys = read(&["route.key=path:/v1/*/{key}, header:X-Tenant"]).unwrap().keys;
        assert_eq!(keys, [KeySource::Path(vec!["v1".into(), "*".into()]), KeySource::Header("x-tenant".into())]);
        for (setting, named) in [
            ("route.key=room", "header:NAME"),
            ("route.key=path:/rooms", "{key}"),
            ("route.key=path:/a//{key}", "{key}"),
            ("route.key=path:/{*key}/a", "{*key}"),
            ("route.idle_timeout=0s", "route.idle_timeout"),
            ("route.underscores_in_headers=off", "drop"),
            ("route.check_hosts=false", "remove this setting"),
            ("route.key=header:a b", "header:NAME"),
            ("route.trusted_proxies=10.0.0.0/33", "ranges"),
            ("route.cors_origins=*", "wildcard"),
            ("route.cors_origins=https://a.test/app", "route.cors_origins"),
            ("route.keyless=all", "any"),
            ("route.stop_grace=1s", "route.stop_grace"),
            ("route.buffer_space_mib=0", "route.buffer_space_mib"),
            ("route.forward=https", "route.ca_file"),
        ] {
            let error = read(&[setting]).unwrap_err().to_string();
            assert!(error.contains(named), "{setting}: {error}");
        }
    }
}
