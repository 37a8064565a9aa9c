//! Finds a unit's [`Place`]: the host at which other units reach it, and the IP address on which it listens (U3).
//!
//! The host is `--address`, or else this machine's entry in `--peers`, or else the address of the interface that leads to
//! the database. A unit that has an entry in `--peers` is called *listed*.

use crate::cli::{Exit, Failure};
use futures::future::join_all;
use leasehold_model::Address;
use leasehold_model::witness::List;
use leasehold_rpc::platform::Platform;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long [`wait_until_free`] waits for a connection to be accepted, and then for it to be closed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Addresses that are reserved for documentation. No real network uses them, so the route to them is the default route.
const FAR_AWAY: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Where a unit listens, and where other units reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    /// What others dial: a name, or an IP address without brackets.
    pub host: String,
    /// The address to which the unit's private ports are bound.
    pub ip: IpAddr,
    /// The first private port: `--cluster-port`.
    pub port: u16,
    /// `--peers`.
    pub peers: Vec<Address>,
    /// This unit's own entry in `peers`.
    pub listed: Option<Address>,
}

/// Makes the address `host:port`, with brackets around an IPv6 host.
pub(crate) fn join(host: &str, port: u16) -> Result<Address, leasehold_model::InvalidValue> {
    Address::new(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// The host of `address`, without brackets, and its port.
fn split(address: &Address) -> (&str, u16) {
    let (host, port) = address.as_str().rsplit_once(':').expect("an address has a port");
    (host.trim_matches(['[', ']']), port.parse().expect("an address has a port"))
}

fn host_of(address: &Address) -> &str {
    split(address).0
}

fn parse_peer(text: &str, default_port: u16) -> Result<Address, Failure> {
    let host = text.trim_matches(['[', ']']);
    let has_port = text.contains(':') && host.parse::<Ipv6Addr>().is_err();
    let address = if has_port { Address::new(text) } else { join(host, default_port) };
    address.map_err(|_| Failure::new(Exit::Usage, format!("--peers: {text:?}; expected HOST or HOST:PORT")))
}

/// Parses `--peers`. An entry without a port gets `port`.
pub(crate) fn peers(listed: &[String], port: u16) -> Result<Vec<Address>, Failure> {
    let entries = listed.iter().map(|text| text.trim()).filter(|text| !text.is_empty());
    let peers: Vec<_> = entries.map(|text| parse_peer(text, port)).collect::<Result<_, _>>()?;

    // The peers are the witnesses, so they must make a valid list of witnesses, unless there are none.
    match List::try_from(peers.clone()) {
        Err(wrong) if !peers.is_empty() => {
            Err(Failure::new(Exit::Usage, format!("--peers: {}; expected {}", wrong.value, wrong.accepted)))
        }
        Ok(_) | Err(_) => Ok(peers),
    }
}

/// The wildcard address of `ip`'s family. `::` is not used for IPv4, because not every server accepts IPv4 connections
/// on it.
fn any_like(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// The address from which this machine would send to `target`. Nothing is sent.
fn source_towards(target: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any_like(target), 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    let source = socket.local_addr().ok()?.ip();

    let is_link_local = matches!(source, IpAddr::V6(ip) if ip.is_unicast_link_local());
    if is_link_local || source.is_unspecified() { None } else { Some(source) }
}

/// Whether `ip` is an address of this machine.
fn is_own(ip: IpAddr) -> bool {
    ip.is_loopback() || source_towards(ip) == Some(ip)
}

/// Whether this machine has lost the address `ip`, on which the unit listens. A wildcard address is never lost.
pub(super) fn is_lost(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// The IP addresses of `host`. There are none if the lookup fails or times out.
async fn resolve(host: &str) -> Vec<IpAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await.ok().and_then(Result::ok);
    found.into_iter().flatten().map(|address| address.ip()).collect()
}

/// The wildcard address that covers the most: `::` if it takes both IPv6 and IPv4 on this machine, or else `0.0.0.0`.
pub(crate) fn everywhere() -> IpAddr {
    // An IPv6 socket takes IPv4 too if an IPv4 socket cannot be bound to the same port.
    let ipv6_listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0));
    let blocks_ipv4 = |listener: &TcpListener| {
        listener.local_addr().is_ok_and(|bound| TcpListener::bind((Ipv4Addr::UNSPECIFIED, bound.port())).is_err())
    };
    let is_dual_stack = ipv6_listener.as_ref().is_ok_and(blocks_ipv4);
    if is_dual_stack { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// The address of the interface that leads to the database, or else of the default route, or else of the only interface.
async fn find_interface(database: &[String]) -> Result<IpAddr, Failure> {
    let hosts = database.iter().filter_map(|it| Some(it.rsplit_once(':')?.0.trim_matches(['[', ']'])));
    // A host that begins with a slash is a Unix socket.
    let servers = join_all(hosts.filter(|host| !host.starts_with('/')).map(resolve)).await.concat();
    let routed = servers.into_iter().chain(FAR_AWAY).filter_map(source_towards).find(|ip| !ip.is_loopback());
    if let Some(ip) = routed {
        return Ok(ip);
    }

    let known = Platform::current().interface_addresses().map(Vec::from_iter);
    let which = match known.as_deref() {
        Some([]) => return Ok(Ipv4Addr::LOCALHOST.into()),
        Some([only]) => return Ok(*only),
        Some(several) => format!("one of {}", Vec::from_iter(several.iter().map(IpAddr::to_string)).join(", ")),
        None => "this machine's address".to_owned(),
    };
    let why = format!("cannot tell where other units reach this one; set --address or LEASEHOLD_ADDRESS to {which}");
    Err(Failure::new(Exit::BadConfiguration, why))
}

/// The entries of `peers` whose host is `given`. If `given` is `None`, the entries that have this machine's name.
fn peers_by_name<'a>(peers: &'a [Address], given: Option<&str>) -> Vec<&'a Address> {
    let machine = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    let first_label = |name: &str| name.split('.').next().unwrap_or_default().to_lowercase();
    let is_own_name = |host: &str| match given {
        Some(given) => given.eq_ignore_ascii_case(host),
        None => host.parse::<IpAddr>().is_err() && first_label(host) == first_label(&machine),
    };
    peers.iter().filter(|peer| is_own_name(host_of(peer))).collect()
}

/// The entries of `peers` that resolve to an IP address of the host `given`. If `given` is `None`, the entries that
/// resolve to an address of this machine.
async fn peers_by_ip<'a>(peers: &'a [Address], given: Option<&str>) -> Vec<&'a Address> {
    let given_ips = futures::future::OptionFuture::from(given.map(resolve)).await;
    let is_here = |ip: &IpAddr| match &given_ips {
        Some(given_ips) => given_ips.contains(ip),
        None => is_own(*ip),
    };
    let resolved = join_all(peers.iter().map(|peer| resolve(host_of(peer)))).await;
    peers.iter().zip(resolved).filter(|(_, ips)| ips.iter().any(is_here)).map(|(peer, _)| peer).collect()
}

/// Finds this unit's entry in `peers`. `given` is `--address`.
async fn find_listed(peers: &[Address], given: Option<&str>, port: u16) -> Result<Option<Address>, Failure> {
    // Match by name first and by IP address only second, because DNS may still have the address of this unit's
    // predecessor.
    let mut own = peers_by_name(peers, given);
    if own.len() != 1 {
        own = peers_by_ip(peers, given).await;
    }
    own.retain(|peer| split(peer).1 == port);

    if let [first, second, ..] = own[..] {
        let why = format!("--peers: {first} and {second} are both this machine; say which with --address");
        return Err(Failure::new(Exit::BadConfiguration, why));
    }
    Ok(own.pop().cloned())
}

/// Chooses the IP address to listen on, for a unit that others dial at `host`.
async fn find_listen_ip(host: &str, database: &[String]) -> IpAddr {
    // A name that resolves to loopback does not count, because Debian gives the machine's own name such an address.
    let ips = resolve(host).await;
    let is_literal = host == "localhost" || host.parse::<IpAddr>().is_ok();
    if let Some(own) = ips.iter().copied().find(|ip| is_own(*ip) && (is_literal || !ip.is_loopback())) {
        return own;
    }

    // Behind NAT, `host` resolves to an address that this machine does not have. Listen on all interfaces of that
    // address family.
    if let Some(other) = ips.iter().min()
        && !other.is_loopback()
    {
        return any_like(*other);
    }

    // The host does not tell the address family. A new pod's name, for example, is not in DNS yet.
    any_like(find_interface(database).await.unwrap_or(Ipv4Addr::LOCALHOST.into()))
}

impl Place {
    /// Finds this unit's place. `given` is `--address`, and `database` has the servers of `--store`.
    pub(crate) async fn find(
        given: Option<&str>,
        port: u16,
        peers: Vec<Address>,
        database: &[String],
    ) -> Result<Self, Failure> {
        let given = given.map(|host| host.trim().trim_matches(['[', ']']));
        if let Some(host) = given
            && !is_host(host)
        {
            let why =
                format!("--address: {host:?}; expected a name or an IP address that others can dial, without a port");
            return Err(Failure::new(Exit::Usage, why));
        }

        let listed = find_listed(&peers, given, port).await?;
        let Some(host) = given.or(listed.as_ref().map(host_of)).map(str::to_owned) else {
            let ip = find_interface(database).await?;
            return Ok(Self { host: ip.to_string(), ip, port, peers, listed });
        };

        let ip = find_listen_ip(&host, database).await;
        Ok(Self { host, ip, port, peers, listed })
    }

    /// Whether this unit runs a manager. With `--peers` the listed units do, and without it every unit does (U6).
    pub(crate) const fn runs_manager(&self) -> bool {
        self.peers.is_empty() || self.listed.is_some()
    }

    /// The private port with this offset: what it is bound to, and where it is dialled.
    pub(crate) fn port(&self, offset: u16) -> (SocketAddr, Address) {
        let port = self.port + offset;
        (SocketAddr::new(self.ip, port), join(&self.host, port).expect("`find` has checked the host"))
    }
}

/// Whether `host` is a name or an IP address that others could dial, without a port.
fn is_host(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified(),
        Err(_) => !host.contains(':') && join(host, 1).is_ok(),
    }
}

/// Waits for as long as another process is at `listed`, which is this unit's entry in `--peers`.
///
/// Two live managers under one listed address would count as one witness, and that could give a shard two owners (W4).
pub(crate) async fn wait_until_free(listed: &Address) {
    for attempt in 0_u64.. {
        let Ok(Ok(mut stream)) = timeout(ANSWER_TIMEOUT, TcpStream::connect(listed.as_str())).await else { return };

        // A proxy with nothing behind it closes the connection at once. Silence may come from a frozen manager.
        let is_closed = matches!(timeout(ANSWER_TIMEOUT, stream.read(&mut [0])).await, Ok(Ok(0) | Err(_)));
        if is_closed {
            return;
        }
        drop(stream);

        if attempt.is_multiple_of(30) {
            tracing::warn!(%listed, "another process answers at this unit's entry in --peers; waiting for it to end");
        }
        sleep(ANSWER_TIMEOUT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(entries: &str) -> Vec<Address> {
        peers(&Vec::from_iter(entries.split(',').map(str::to_owned)), 7470).unwrap()
    }

    #[test]
    fn u6_a_peer_may_lack_its_port() {
        let read = listed("a, b:1,fd00::1,[fd00::2],[fd00::3]:2,");
        let read = Vec::from_iter(read.iter().map(Address::as_str));
        assert_eq!(read, ["a:7470", "b:1", "[fd00::1]:7470", "[fd00::2]:7470", "[fd00::3]:2"]);
        for wrong in [&["http://a"][..], &["a", "b"], &["a", "b", "a:1"]] {
            let wrong = Vec::from_iter(wrong.iter().map(ToString::to_string));
            assert!(peers(&wrong, 1).unwrap_err().message.starts_with("--peers: "), "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn u6_a_unit_is_listed_by_its_address_and_its_port_and_says_when_two_entries_fit() {
        let find = async |given, port, entries| Place::find(given, port, listed(entries), &[]).await;
        let three = "127.0.0.1,127.0.0.2,127.0.0.1:7480";
        let second = find(Some("127.0.0.2"), 7470, three).await.unwrap();
        assert_eq!((second.listed.unwrap().as_str(), second.ip), ("127.0.0.2:7470", [127, 0, 0, 2].into()));
        assert_eq!(find(None, 7480, three).await.unwrap().listed.unwrap().as_str(), "127.0.0.1:7480");
        assert!(!find(Some("127.0.0.2"), 7480, three).await.unwrap().runs_manager());
        assert!(find(None, 7470, three).await.unwrap_err().message.contains("say which with --address"));
        for wrong in ["0.0.0.0", "a:1", "a b"] {
            assert_eq!(find(Some(wrong), 7470, "").await.unwrap_err().exit, Exit::Usage, "{wrong}");
        }
    }
}
