//! `[tunnels]`: a gateway that executors dial.

use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::{self, Kind};
use crate::reader::Reader;
use leasehold_model::Address;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

key!(
    ADDRESS,
    "tunnels.address",
    Kind::Address,
    unset "the gateway only routes" e.g. "gateway-1.internal:7492",
    "Where other gateways reach this one's tunnel port. With it, the gateway joins the cluster and accepts tunnels."
);
key!(
    LISTEN,
    "tunnels.listen",
    Kind::Listen,
    unset "the port of tunnels.address, on all interfaces unless that address is loopback" e.g. "0.0.0.0:7492",
    "Where the tunnel port listens."
);
key!(
    LIMIT,
    "tunnels.limit",
    Kind::Whole { min: 1, max: 1_000_000 },
    "10000",
    "How many tunnels this gateway holds at once. Further executors try another gateway."
);
key!(
    GRACE,
    "tunnels.grace",
    Kind::Duration { min: Duration::from_secs(2), max: Duration::from_secs(3600) },
    "15s",
    "How long a stopping gateway with tunnels.address waits for running calls, unless route.stop_grace is set."
);

/// `[tunnels]` of a gateway that has `tunnels.address`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnels {
    /// Where other gateways dial this one.
    pub address: Address,
    /// Where it listens.
    pub listen: SocketAddr,
    /// Tunnels at once.
    pub limit: u32,
    /// How long a stop waits for running calls.
    pub grace: Duration,
}

/// Reads the section if it is among `known`.
pub(crate) fn read(reader: &mut Reader) -> Option<Tunnels> {
    let address = reader.optional(&ADDRESS, |text| Address::new(text).ok());
    let listen = reader.optional(&LISTEN, kind::listen).or_else(|| listen_for(address.as_ref()?));
    let limit = reader.whole(&LIMIT);
    let grace = reader.duration(&GRACE);
    reader.show_unset(&ADDRESS, "", "unset: the gateway only routes");
    reader.show_unset(&LISTEN, listen.map(|it| it.to_string()).unwrap_or_default(), "unset: follows tunnels.address");

    match &address {
        None if listen.is_some() => {
            reader.contradiction(&LISTEN, "it has no effect without tunnels.address; set that too".to_owned());
        }
        Some(address) if address.as_str().parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified()) => {
            reader.contradiction(&ADDRESS, format!("nobody can dial {address}; give this host's name or IP address"));
        }
        Some(_) | None => {}
    }
    Some(Tunnels { address: address?, listen: listen?, limit, grace })
}

/// The default of `tunnels.listen`: the port of `address`, on all interfaces unless `address` is a loopback address.
fn listen_for(address: &Address) -> Option<SocketAddr> {
    let (host, port) = address.as_str().rsplit_once(':')?;
    let ip = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_) if host == "localhost" => Ipv4Addr::LOCALHOST.into(),
        Ok(IpAddr::V4(_)) | Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use crate::tests::flags;
    use crate::{GatewayConfig, load};

    #[test]
    fn the_tunnel_port_follows_an_address_that_others_can_dial() {
        let load = |flag: &str| load::<GatewayConfig>(&flags(&[flag])).map(|loaded| loaded.config.tunnels);
        for (address, listen) in [("gw:7", "0.0.0.0:7"), ("localhost:7", "127.0.0.1:7"), ("[::1]:7", "[::1]:7")] {
            assert_eq!(load(&format!("tunnels.address={address}")).unwrap().unwrap().listen.to_string(), listen);
        }
        for flag in ["tunnels.address=0.0.0.0:7", "tunnels.listen=0.0.0.0:7"] {
            assert!(load(flag).unwrap_err().to_string().contains("tunnels.address"), "{flag}");
        }
    }
}
