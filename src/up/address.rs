//! U3, U6: where other units reach this one, and whether `--peers` lists it.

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
/// How long whatever is at this unit's listed address may take to accept a connection, and to close it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Addresses for documentation. Only a default route leads there.
const FAR_AWAY: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Where a unit is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    /// What others dial: a name, or an IP address without brackets.
    pub host: String,
    /// What its private ports are bound to.
    pub ip: IpAddr,
    /// The first of those ports.
    pub port: u16,
    pub peers: Vec<Address>,
    /// Its own entry in `peers`.
    pub listed: Option<Address>,
}

/// `host:port`.
pub(crate) fn join(host: &str, port: u16) -> Result<Address, leasehold_model::InvalidValue> {
    Address::new(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

fn split(address: &Address) -> (&str, u16) {
    let (host, port) = address.as_str().rsplit_once(':').expect("an address has a port");
    (host.trim_matches(['[', ']']), port.parse().expect("an address has a port"))
}

/// Reads `--peers`, whose entries may lack their port.
pub(crate) fn peers(listed: &[String], port: u16) -> Result<Vec<Address>, Failure> {
    let peer = |text: &String| {
        let (text, host) = (text.trim(), text.trim().trim_matches(['[', ']']));
        let has_port = text.contains(':') && host.parse::<Ipv6Addr>().is_err();
        let wrong = |_| Failure::new(Exit::Usage, format!("--peers: {text:?}; expected HOST or HOST:PORT"));
        if has_port { Address::new(text) } else { join(host, port) }.map_err(wrong)
    };
    let peers: Vec<_> = listed.iter().filter(|text| !text.trim().is_empty()).map(peer).collect::<Result<_, _>>()?;
    match List::try_from(peers.clone()) {
        Err(wrong) if !peers.is_empty() => {
            Err(Failure::new(Exit::Usage, format!("--peers: {}; expected {}", wrong.value, wrong.accepted)))
        }
        Ok(_) | Err(_) => Ok(peers),
    }
}

/// Every interface, in the family of `ip`. Servers differ in whether `::` also takes IPv4.
fn any_like(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// The address from which this machine would send to `target`. Nothing is sent.
fn source_towards(target: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any_like(target), 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !is_link_local(ip) && !ip.is_unspecified())
}

fn is_own(ip: IpAddr) -> bool {
    ip.is_loopback() || source_towards(ip) == Some(ip)
}

/// Empty if the name is not known.
async fn resolve(host: &str) -> Vec<IpAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await.ok().and_then(Result::ok);
    found.into_iter().flatten().map(|address| address.ip()).collect()
}

/// Every interface, for IPv4 and IPv6 if the machine has that.
pub(crate) fn everywhere() -> IpAddr {
    // Whether an IPv6 socket also takes IPv4 shows in that it keeps an IPv4 one from its port.
    let both = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0));
    let keeps_out = |both: &TcpListener| {
        both.local_addr().is_ok_and(|bound| TcpListener::bind((Ipv4Addr::UNSPECIFIED, bound.port())).is_err())
    };
    let is_dual = both.as_ref().is_ok_and(keeps_out);
    if is_dual { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// The interface that leads to the database, or else that of the default route, or else the only one.
async fn find_interface(database: &[String]) -> Result<IpAddr, Failure> {
    let hosts = database.iter().filter_map(|it| Some(it.rsplit_once(':')?.0.trim_matches(['[', ']'])));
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

/// This unit's entry in `peers`. The machine's name counts before its addresses, since DNS may still name a predecessor.
async fn find_listed(peers: &[Address], given: Option<&str>, port: u16) -> Result<Option<Address>, Failure> {
    let machine = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    let label = |name: &str| name.split('.').next().unwrap_or_default().to_lowercase();
    let is_named = |peer: &&Address| match (given, split(peer).0) {
        (Some(given), host) => given.eq_ignore_ascii_case(host),
        (None, host) => host.parse::<IpAddr>().is_err() && label(host) == label(&machine),
    };
    let mut own = Vec::from_iter(peers.iter().filter(is_named));
    if own.len() != 1 {
        let given = futures::future::OptionFuture::from(given.map(resolve)).await;
        let is_here = |ip: &IpAddr| given.as_ref().map_or_else(|| is_own(*ip), |given| given.contains(ip));
        let resolved = join_all(peers.iter().map(|peer| resolve(split(peer).0))).await;
        own = peers.iter().zip(resolved).filter(|(_, ips)| ips.iter().any(is_here)).map(|(peer, _)| peer).collect();
    }
    own.retain(|peer| split(peer).1 == port);
    if let [first, second, ..] = own[..] {
        let why = format!("--peers: {first} and {second} are both this machine; say which with --address");
        return Err(Failure::new(Exit::BadConfiguration, why));
    }
    Ok(own.pop().cloned())
}

impl Place {
    /// `given` is `--address`, and `database` has the servers of `--store`.
    pub(crate) async fn find(
        given: Option<&str>,
        port: u16,
        peers: Vec<Address>,
        database: &[String],
    ) -> Result<Self, Failure> {
        let given = given.map(|host| host.trim().trim_matches(['[', ']']));
        if let Some(host) = given.filter(|host| !is_host(host)) {
            let why =
                format!("--address: {host:?}; expected a name or an IP address that others can dial, without a port");
            return Err(Failure::new(Exit::Usage, why));
        }
        let listed = find_listed(&peers, given, port).await?;
        let Some(host) = given.or(listed.as_ref().map(|listed| split(listed).0)).map(str::to_owned) else {
            let ip = find_interface(database).await?;
            return Ok(Self { host: ip.to_string(), ip, port, peers, listed });
        };
        // Debian gives a machine's own name a loopback address, and NAT gives it one of another machine.
        let (ips, is_literal) = (resolve(&host).await, host == "localhost" || host.parse::<IpAddr>().is_ok());
        let own = ips.iter().copied().find(|ip| is_own(*ip) && (is_literal || !ip.is_loopback()));
        let ip = match (own, ips.iter().min()) {
            (Some(own), _) => own,
            (None, Some(other)) if !other.is_loopback() => any_like(*other),
            // A new pod's name is not known yet.
            (None, _) => any_like(find_interface(database).await.unwrap_or(Ipv4Addr::LOCALHOST.into())),
        };
        Ok(Self { host, ip, port, peers, listed })
    }

    /// U6: without `--peers`, every unit does.
    pub(crate) const fn runs_manager(&self) -> bool {
        self.peers.is_empty() || self.listed.is_some()
    }

    /// The private port with this offset: what it is bound to, and where it is dialled.
    pub(crate) fn port(&self, offset: u16) -> (SocketAddr, Address) {
        let port = self.port + offset;
        (SocketAddr::new(self.ip, port), join(&self.host, port).expect("`find` has checked the host"))
    }
}

fn is_host(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified(),
        Err(_) => !host.contains(':') && join(host, 1).is_ok(),
    }
}

/// W4: two live managers under one listed address could cause two owners. It waits for as long as the other one runs.
pub(crate) async fn wait_until_free(listed: &Address) {
    for looks in 0_u64.. {
        let Ok(Ok(mut stream)) = timeout(ANSWER_TIMEOUT, TcpStream::connect(listed.as_str())).await else { return };
        // A proxy with nothing behind it closes at once. A frozen process is silent.
        if matches!(timeout(ANSWER_TIMEOUT, stream.read(&mut [0])).await, Ok(Ok(0) | Err(_))) {
            return;
        }
        drop(stream);
        if looks.is_multiple_of(30) {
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
