//! Makes connections without TLS: over TCP, or by a custom connector that replaces both the network and DNS.

use super::Io;
use super::resolver::{KeptNames, Name, Resolver};
use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::{HttpConnector, dns};
use leasehold_model::Address;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{future, io};
use tokio::time::timeout;
use tonic::transport::Uri;
use tower::ServiceExt;

pub(super) type Connector = Arc<dyn Fn(Address) -> BoxFuture<'static, io::Result<Box<dyn Io>>> + Send + Sync>;

#[derive(Clone)]
pub(super) enum Network {
    Tcp(Resolver),
    /// A connector of the caller's. No resolver, thread or real clock is used with it, so a
    /// simulation stays deterministic.
    Custom(Connector),
}

/// An address whose name, if it has one, was looked up.
pub(crate) struct Peer<'a> {
    network: &'a Network,
    address: &'a Address,
    name: Option<Arc<Name>>,
}

/// The host of `address`, unless it is an IP address.
fn host_name(address: &Address) -> Option<&str> {
    let host = address.as_str().rsplit_once(':')?.0.trim_matches(['[', ']']);
    host.parse::<IpAddr>().is_err().then_some(host)
}

impl Network {
    pub(super) async fn look_up<'a>(&'a self, address: &'a Address) -> io::Result<Peer<'a>> {
        let name = match (self, host_name(address)) {
            (Self::Tcp(resolver), Some(host)) => Some(resolver.resolve(host).await?),
            (Self::Tcp(_), None) | (Self::Custom(_), _) => None,
        };
        Ok(Peer { network: self, address, name })
    }

    pub(super) fn keep<'a>(&self, addresses: impl Iterator<Item = &'a Address>) -> KeptNames {
        match self {
            Self::Tcp(resolver) => resolver.keep(addresses.filter_map(host_name)),
            Self::Custom(_) => KeptNames::default(),
        }
    }

    /// The look-ups that connections to `address` depend on.
    pub(super) fn lookups(&self, address: &Address) -> Option<Arc<Lookups>> {
        let Self::Tcp(resolver) = self else { return None };
        Some(Arc::new(Lookups { resolver: resolver.clone(), host: host_name(address)?.to_owned() }))
    }
}

impl Peer<'_> {
    /// A connection without TLS. `within` is divided among the addresses of a name.
    pub(crate) async fn connect(&self, within: Duration) -> io::Result<Box<dyn Io>> {
        match (self.network, &self.name) {
            (Network::Custom(connector), _) => connector(self.address.clone()).await,
            (Network::Tcp(_), Some(name)) => name.connect(|found| tcp(self.address, found, within)).await,
            (Network::Tcp(_), None) => tcp(self.address, Arc::default(), within).await,
        }
    }

    /// Runs all steps of `connecting` under one deadline.
    pub(crate) async fn within<T>(
        &self,
        within: Duration,
        connecting: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        timeout(within, connecting).await.unwrap_or_else(|_| {
            let late = io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {within:?}"));
            Err(match &self.name {
                Some(name) => name.explain(late),
                None => late,
            })
        })
    }
}

/// With these three settings, TCP ends an idle connection over a broken link after 25 s. HTTP/1 has no pings, so a
/// stream has no other way to notice such a link.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(10);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(3);
const KEEPALIVE_TRIES: u32 = 5;

/// Connects over TCP. If `address` has a host name, `found` holds the IP addresses of that name.
async fn tcp(address: &Address, found: Arc<[SocketAddr]>, within: Duration) -> io::Result<Box<dyn Io>> {
    let uri: Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
    let found = move |_: dns::Name| future::ready(io::Result::Ok(Vec::from(&*found).into_iter()));

    let mut tcp = HttpConnector::new_with_resolver(tower::service_fn(found));
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(KEEPALIVE_AFTER));
    tcp.set_keepalive_interval(Some(KEEPALIVE_EVERY));
    tcp.set_keepalive_retries(Some(KEEPALIVE_TRIES));
    tcp.set_connect_timeout(Some(within));

    Ok(Box::new(tcp.oneshot(uri).await.map_err(io::Error::other)?.into_inner()))
}

/// Tells a call that got no connection in time whether DNS is the cause.
pub(crate) struct Lookups {
    resolver: Resolver,
    host: String,
}

impl Lookups {
    pub(super) fn unresolved(&self) -> Option<String> {
        self.resolver.unresolved(&self.host)
    }
}

impl std::fmt::Debug for Lookups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Lookups").field(&self.host).finish()
    }
}
