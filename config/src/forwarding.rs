//! How a gateway forwards requests. It travels in [`crate::Loaded`], because [`crate::Route`] is released.

use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::Kind;
use crate::reader::Reader;
use crate::security;
use leasehold_model::forwarding::{Scheme, Settings};
use std::net::IpAddr;
use std::path::PathBuf;

pub(crate) const ACCEPTED_PROXIES: &str = "IP addresses and ranges, such as 10.0.0.0/8";

key!(
    FORWARD,
    "route.forward",
    Kind::OneOf(&["off", "http", "https"]),
    "off",
    "How requests with a key reach a service that has no tunnel. With off, their callers are redirected."
);
// `Kind` is released. This one makes the value a list, and `Key::accepted` describes the entries.
key!(
    KEY,
    "route.key",
    Kind::AgentTypes,
    unset "only the header Leasehold-Key" e.g. "path:/rooms/{key}",
    "Where a request without Leasehold-Key has its key. The first that is present counts."
);
key!(
    TRUSTED_PROXIES,
    "route.trusted_proxies",
    Kind::AgentTypes,
    unset "none" e.g. "10.0.0.0/8",
    "Load balancers whose X-Forwarded-* headers are passed on. Those of other callers are replaced."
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
    unset "the host in the service's address" e.g. "carts.internal",
    "For https: the name that the services' certificates must have."
);

/// The defaults for a binary whose `keys` lack them.
pub(crate) fn read(reader: &mut Reader, keys: &[&Key]) -> Settings {
    let mut settings = Settings::default();
    if !keys.contains(&&FORWARD) {
        return settings;
    }
    settings.scheme = reader.value(&FORWARD, |text| match text {
        "off" => Some(None),
        "http" => Some(Some(Scheme::Http)),
        "https" => Some(Some(Scheme::Https)),
        _ => None,
    });
    settings.keys = list(reader, &KEY, |entry| entry.parse().ok());
    let range = |entry: &str| entry.parse().ok().or_else(|| entry.parse::<IpAddr>().ok().map(Into::into));
    settings.trusted_proxies = list(reader, &TRUSTED_PROXIES, range);
    let printable = |text: &str| (!text.contains(char::is_control)).then(|| text.to_owned());
    settings.ca_file = reader.optional(&CA_FILE, printable).map(PathBuf::from);
    settings.server_name = reader.optional(&SERVER_NAME, printable);
    let is_https = settings.scheme == Some(Scheme::Https);
    if is_https && settings.ca_file.is_none() && !reader.is_set(&security::CA_FILE) {
        reader.contradiction(&FORWARD, "https needs route.ca_file or tls.ca_file".to_owned());
    }
    for key in [&CA_FILE, &SERVER_NAME] {
        if reader.is_set(key) && !is_https {
            reader.warnings.push(format!("{} is not used: route.forward is not https", key.path));
        }
    }
    [&KEY, &TRUSTED_PROXIES, &CA_FILE, &SERVER_NAME].into_iter().for_each(|key| reader.show_unset(key, "", "unset"));
    settings
}

fn list<T>(reader: &mut Reader, key: &'static Key, parse: impl Fn(&str) -> Option<T>) -> Vec<T> {
    reader.optional(key, |text| text.split(',').map(|entry| parse(entry.trim())).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::tests::flags;
    use crate::{GatewayConfig, load};
    use leasehold_model::forwarding::KeySource;

    #[test]
    fn forwarding_is_off_by_default_and_wrong_settings_are_named() {
        let read = |settings: &[&str]| load::<GatewayConfig>(&flags(settings)).map(|loaded| loaded.forwarding);
        assert_eq!(read(&[]).unwrap().scheme, None);
        let keys = read(&["route.key=path:/v1/*/{key}, header:X-Tenant"]).unwrap().keys;
        assert_eq!(keys, [KeySource::Path(vec!["v1".into(), "*".into()]), KeySource::Header("x-tenant".into())]);
        for (setting, named) in [
            ("route.key=room", "header:NAME"),
            ("route.key=path:/rooms", "{key}"),
            ("route.key=path:/a//{key}", "{key}"),
            ("route.key=header:a b", "header:NAME"),
            ("route.trusted_proxies=10.0.0.0/33", "ranges"),
            ("route.forward=https", "route.ca_file"),
        ] {
            let error = read(&[setting]).unwrap_err().to_string();
            assert!(error.contains(named), "{setting}: {error}");
        }
    }
}
