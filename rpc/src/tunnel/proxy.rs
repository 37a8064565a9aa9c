//! Reaches gateways through an HTTP proxy with `CONNECT`. TLS still ends at the gateway.

use crate::channel::{Io, Peer};
use crate::status::with_causes;
use futures::future::{BoxFuture, FutureExt};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use leasehold_model::{Address, InvalidValue};
use std::io;
use std::time::Duration;
use tonic::codegen::http::Uri;
use tower::{ServiceExt, service_fn};

/// An HTTP proxy, and the hosts that are dialled without it. `Debug` does not show its password.
#[derive(Debug)]
pub struct Proxy {
    address: Address,
    intercept: Intercept,
    matcher: Matcher,
    /// The entries of `NO_PROXY`.
    exceptions: Vec<String>,
}

impl Proxy {
    /// Reads `HTTPS_PROXY` and `NO_PROXY`, or else their lower-case forms. `None` if no proxy is set.
    ///
    /// # Errors
    /// The URL is not that of an HTTP proxy. The error does not quote it.
    pub fn from_env() -> Result<Option<Self>, InvalidValue> {
        // `Matcher::from_env` would take a URL that it cannot read for no proxy at all.
        let read = |names: [&str; 2]| {
            let set = names.into_iter().filter_map(std::env::var_os).find(|text| !text.is_empty());
            set.map(|text| text.to_string_lossy().into_owned())
        };
        let exceptions = read(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        let accepted = "http://[user:password@]host:port, with the user and password percent-encoded";
        let invalid = || InvalidValue::new("HTTPS_PROXY", "(hidden)", accepted);
        read(["HTTPS_PROXY", "https_proxy"]).map(|url| Self::parse(&url, &exceptions).ok_or_else(invalid)).transpose()
    }

    fn parse(url: &str, exceptions: &str) -> Option<Self> {
        // If a password has an unencoded `/`, `?`, `#` or `@`, a part of it would be parsed as the host. Refuse such a
        // URL, and every scheme but `http`.
        let url = url.trim();
        let uri: Uri = url.parse().ok()?;
        let is_encoded = matches!(uri.path(), "" | "/") && !url.contains(['?', '#']) && url.matches('@').count() <= 1;
        if !is_encoded || !matches!(uri.scheme_str(), None | Some("http")) {
            return None;
        }

        let intercept = Matcher::builder().https(url).build().intercept(&Uri::from_static("https://gateway"))?;
        let host = intercept.uri().authority()?;
        let address = Address::new(if host == host.host() { format!("{host}:80") } else { host.to_string() }).ok()?;

        let exceptions: Vec<_> = exceptions.split([',', ' ']).map(|entry| entry.trim().to_owned()).collect();
        let hosts: Vec<_> = exceptions.iter().map(|entry| entry.trim_matches(['*', '.', '[', ']'])).collect();
        let matcher = Matcher::builder().https(url).no(hosts.join(",")).build();
        Some(Self { address, intercept, matcher, exceptions })
    }

    pub(crate) const fn address(&self) -> &Address {
        &self.address
    }

    /// Whether `gateway` is reached through the proxy, which is the case unless `NO_PROXY` covers it.
    pub(crate) fn applies_to(&self, gateway: &Address) -> bool {
        // The matcher knows no entry with a port, and does not apply `*` to IP addresses.
        if self.exceptions.iter().any(|entry| entry == "*" || entry.eq_ignore_ascii_case(gateway.as_str())) {
            return false;
        }

        // A name may end with a dot, which the matcher would compare too.
        let gateway = gateway.as_str().replace(".:", ":");
        format!("https://{gateway}").parse().ok().is_none_or(|uri| self.matcher.intercept(&uri).is_some())
    }

    /// A connection to `gateway`, whose name the proxy looks up. The caller bounds the wait for the proxy's answer.
    pub(crate) async fn connect(
        &self,
        proxy: &Peer<'_>,
        gateway: &Address,
        within: Duration,
    ) -> io::Result<Box<dyn Io>> {
        let gateway = gateway.as_str().parse().map_err(io::Error::other)?;
        let connected = async { self.request(proxy.connect(within).await?, gateway).await };
        connected
            .await
            .map_err(|error| io::Error::other(with_causes(format!("proxy {}: {error}", self.address), &error)))
    }

    /// The future is boxed, because the compiler cannot prove that an `async fn` with a `Tunnel` is `Send`.
    fn request(&self, io: Box<dyn Io>, gateway: Uri) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        // `Tunnel` wants to dial, but the connection is open already. It asks for it once.
        let mut io = Some(TokioIo::new(io));
        let connector = service_fn(move |_: Uri| std::future::ready(io.take().ok_or("the connection is in use")));
        let mut tunnel = Tunnel::new(self.intercept.uri().clone(), connector);
        if let Some(authorization) = self.intercept.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }

        let advice = "check the user and password in HTTPS_PROXY, and that the proxy allows CONNECT to the gateway";
        Box::pin(tunnel.oneshot(gateway).map(move |answer| match answer {
            Ok(io) => Ok(io.into_inner()),
            Err(error) => Err(io::Error::other(format!("{}; {advice}", with_causes(error.to_string(), &error)))),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_url_of_an_http_proxy_is_accepted() {
        for (url, address) in [("p:3128", "p:3128"), ("http://p/", "p:80"), ("http://u:pw@[::1]:8", "[::1]:8")] {
            assert_eq!(Proxy::parse(url, "").unwrap().address.as_str(), address);
        }
        for url in ["socks5://p:1", "https://p:1", "http://p:99999"] {
            assert!(Proxy::parse(url, "").is_none(), "{url}");
        }
    }

    #[test]
    fn a_password_must_be_percent_encoded_and_is_never_shown() {
        for password in ["12/3", "12?3", "12#3", "12@3"] {
            assert!(Proxy::parse(&format!("http://u:{password}@p:1"), "").is_none(), "{password}");
        }

        let proxy = Proxy::parse("http://me:p%40ss@p:1", "").unwrap();
        assert_eq!(proxy.intercept.basic_auth().unwrap(), "Basic bWU6cEBzcw==");
        assert!(!["p%40ss", "p@ss", "bWU6"].iter().any(|it| format!("{proxy:?}").contains(it)), "{proxy:?}");
    }

    #[test]
    fn no_proxy_covers_domains_addresses_and_networks() {
        let applies = |list, gateway: &str| Proxy::parse("p:1", list).unwrap().applies_to(&gateway.parse().unwrap());
        let list = "Corp.test, .lan,*.home,10.0.0.0/8,::1,one:7,0.1,";
        for gateway in ["corp.test:1", "gw.CORP.test.:1", "gw.lan:1", "a.home:1", "10.1.2.3:1", "[::1]:1", "one:7"] {
            assert!(!applies(list, gateway), "{gateway}");
        }
        for gateway in ["mycorp.test:1", "11.0.0.1:1", "one:8"] {
            assert!(applies(list, gateway) && applies("", gateway) && !applies("*", gateway), "{gateway}");
        }
    }
}
