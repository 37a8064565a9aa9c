//! Reaches gateways through an HTTP proxy with `CONNECT`. TLS still ends at the gateway.

use super::Body;
use super::handshake::value;
use crate::channel::{Io, Peer};
use crate::status::with_causes;
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use leasehold_model::{Address, InvalidValue};
use percent_encoding::percent_decode_str;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tonic::codegen::http::header::{HOST, PROXY_AUTHORIZATION};
use tonic::codegen::http::{HeaderValue, Request, StatusCode, Uri};

/// An HTTP proxy, and the hosts that are dialled without it. `Debug` does not show its password.
#[derive(Debug)]
pub struct Proxy {
    address: Address,
    authorization: Option<HeaderValue>,
    /// `NO_PROXY` in lower case.
    exceptions: String,
}

impl Proxy {
    /// Reads `HTTPS_PROXY` and `NO_PROXY`, or else their lower-case forms. `None` if no proxy is set.
    ///
    /// # Errors
    /// The URL is not that of an HTTP proxy. The error does not quote it.
    pub fn from_env() -> Result<Option<Self>, InvalidValue> {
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
        let uri: Uri = url.trim().parse().ok()?;
        // A password with an unencoded `/`, `?` or `#` ends the authority early, so its first part would be parsed as
        // the host. Refuse such a URL.
        if !matches!((uri.scheme_str(), uri.path()), (None | Some("http"), "" | "/")) || url.contains(['?', '#']) {
            return None;
        }

        let authority = uri.authority()?.as_str();
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let address = Address::new(if host == uri.host()? { format!("{host}:80") } else { host.to_owned() }).ok()?;
        let authorization = if user.is_empty() { None } else { Some(basic_authorization(user)) };
        Some(Self { address, authorization, exceptions: exceptions.to_ascii_lowercase() })
    }

    pub(crate) const fn address(&self) -> &Address {
        &self.address
    }

    /// Whether `gateway` is reached through the proxy, which is the case unless `NO_PROXY` covers it.
    pub(crate) fn applies_to(&self, gateway: &Address) -> bool {
        let gateway = gateway.as_str().to_ascii_lowercase();
        let host = gateway.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']', '.']);
        let covers = |entry: &str| match host.parse::<IpAddr>() {
            Ok(ip) => entry.parse() == Ok(ip) || entry.parse().is_ok_and(|network: IpNet| network.contains(&ip)),
            Err(_) => host.strip_suffix(entry).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')),
        };
        let mut entries = self.exceptions.split([',', ' ']);
        !entries.any(|entry| entry == "*" || entry == gateway || covers(entry.trim_matches(['*', '.', '[', ']'])))
    }

    /// A connection to `gateway`, whose name the proxy looks up. The caller bounds the wait for the proxy's answer.
    pub(crate) async fn connect(
        &self,
        proxy: &Peer<'_>,
        gateway: &Address,
        within: Duration,
    ) -> io::Result<Box<dyn Io>> {
        let connected = async { self.request(proxy.connect(within).await?, gateway).await };
        connected
            .await
            .map_err(|error| io::Error::other(with_causes(format!("proxy {}: {error}", self.address), &error)))
    }

    async fn request(&self, io: Box<dyn Io>, gateway: &Address) -> io::Result<Box<dyn Io>> {
        let mut request = Request::connect(gateway.as_str())
            .header(HOST, value(gateway))
            .body(Body::empty())
            .map_err(io::Error::other)?;
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(PROXY_AUTHORIZATION, authorization.clone());
        }

        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(io)).await.map_err(io::Error::other)?;
        let exchange = async {
            let answer = sender.send_request(request).await.map_err(io::Error::other)?;
            let advice = match answer.status() {
                status if status.is_success() => return hyper::upgrade::on(answer).await.map_err(io::Error::other),
                StatusCode::PROXY_AUTHENTICATION_REQUIRED => "check the user and password in HTTPS_PROXY",
                _ => "check that it reaches the gateway and allows CONNECT to that port",
            };
            Err(io::Error::other(format!("it answered {}; {advice}", answer.status())))
        };
        let driven = async { connection.with_upgrades().await.map_err(io::Error::other) };
        let (upgraded, ()) = futures::future::try_join(exchange, driven).await?;
        Ok(Box::new(TokioIo::new(upgraded)))
    }
}

/// The value of `Proxy-Authorization` for the percent-encoded `user[:password]` of a URL.
fn basic_authorization(user: &str) -> HeaderValue {
    let mut pair: Vec<u8> = percent_decode_str(user).collect();
    if !user.contains(':') {
        pair.push(b':');
    }

    let mut header = value(format!("Basic {}", BASE64_STANDARD.encode(pair)));
    header.set_sensitive(true);
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_url_of_an_http_proxy_is_accepted() {
        for (url, address) in [("p:3128", "p:3128"), ("http://p/", "p:80"), ("http://u:pw@[::1]:8", "[::1]:8")] {
            assert_eq!(Proxy::parse(url, "").unwrap().address.as_str(), address);
        }
        for url in ["socks5://p:1", "https://p:1", "http://p:99999", "http://u:12/3@p:1", "http://u:12#3@p:1"] {
            assert!(Proxy::parse(url, "").is_none(), "{url}");
        }
    }

    #[test]
    fn no_proxy_covers_domains_addresses_and_networks() {
        let applies = |list, gateway: &str| Proxy::parse("p:1", list).unwrap().applies_to(&gateway.parse().unwrap());
        let list = "Corp.test, .lan,*.home,10.0.0.0/8,::1,one:7,0.1,";
        for gateway in ["corp.test:1", "gw.CORP.test:1", "gw.lan:1", "a.home:1", "10.1.2.3:1", "[::1]:1", "one:7"] {
            assert!(!applies(list, gateway), "{gateway}");
        }
        for gateway in ["mycorp.test:1", "11.0.0.1:1", "one:8"] {
            assert!(applies(list, gateway) && applies("", gateway) && !applies("*", gateway), "{gateway}");
        }
    }
}
