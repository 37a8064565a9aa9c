//! Whether a certificate names a host, by libpq's rules.

use super::refusal::Refusal;
use super::x509::Certificate;
use leasehold_credentials::Fault;
use std::net::IpAddr;

/// Succeeds if `certificate` names `host`.
///
/// If `host` is a DNS name, the common name counts only if the certificate has no DNS name among its alternative names.
/// If `host` is an IP address, it counts only if there is no IP address among them.
pub(super) fn check(certificate: &Certificate<'_>, host: &str) -> Result<(), Refusal> {
    let address = host.parse::<IpAddr>().ok();
    let addresses: Vec<_> = certificate.extensions.addresses.iter().filter_map(|it| ip_address(it)).collect();
    let mut names = certificate.extensions.dns_names.clone();
    let has_hosts_kind = if address.is_some() { !addresses.is_empty() } else { !names.is_empty() };
    if !has_hosts_kind {
        names.extend(certificate.common_name());
        names.dedup();
    }

    if address.is_some_and(|it| addresses.contains(&it)) || names.iter().any(|name| matches(name, host)) {
        return Ok(());
    }

    let names = names.iter().map(|name| format!("DnsName({:?})", String::from_utf8_lossy(name)));
    let addresses = addresses.iter().map(|address| format!("IpAddress({address})"));
    Err(Fault::Name { wanted: host.to_owned(), has: names.chain(addresses).collect() }.into())
}

fn ip_address(octets: &[u8]) -> Option<IpAddr> {
    let short = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    short.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

/// Whether a certificate's `name` matches `host`. A leading `*` stands for exactly one label.
fn matches(name: &[u8], host: &str) -> bool {
    match (name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => {
            !label.is_empty() && !domain.is_empty() && domain.eq_ignore_ascii_case(rest.as_bytes())
        }
        _ => name.eq_ignore_ascii_case(host.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn t10_a_wildcard_stands_for_exactly_one_label() {
        for (name, host, expected) in [
            ("*.example.com", "DB.Example.com", true),
            ("*.example.com", "a.db.example.com", false),
            ("*.example.com", "example.com", false),
            ("d*.example.com", "db.example.com", false),
            ("*", "db", false),
            ("*.", "db.", false),
            ("db\0.example.com", "db", false),
        ] {
            assert_eq!(matches(name.as_bytes(), host), expected, "{name} for {host}");
        }
    }
}
