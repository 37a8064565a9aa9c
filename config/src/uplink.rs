//! The keys of an executor that dials out to gateways.

use crate::key::{Default, Key};
use crate::keys::{EXECUTOR_ADDRESS, EXECUTOR_MANAGERS, EXECUTOR_NAME, key};
use crate::kind::{self, Kind};
use crate::reader::Reader;
use leasehold_model::Address;

key!(
    VIA,
    "executor.via",
    Kind::Addresses,
    unset "managers are dialled directly" e.g. "gateway.example.com:7492",
    "The gateways' tunnel addresses, or one load balancer. Calls arrive through a tunnel, and managers are reached through the gateways."
);
key!(
    GATEWAYS,
    "executor.gateways",
    Kind::Addresses,
    unset "callers dial executor.address" e.g. "gateway.example.com:7492",
    "Like executor.via, for an executor that can dial executor.managers itself."
);
key!(
    PROXY_FROM_ENV,
    "executor.proxy_from_env",
    Kind::OneOf(&["false", "true"]),
    "false",
    "Dial the gateways through the HTTP proxy in HTTPS_PROXY, except those in NO_PROXY."
);

/// How an executor that nobody can dial connects to the cluster: it opens a tunnel to a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    /// Where it opens its tunnel: 1 to 16 addresses.
    pub gateways: Vec<Address>,
    /// Whether the gateways also carry its connection to the managers.
    pub via: bool,
    /// Whether `executor.managers` was set. If so, a gateway may connect this executor only to those managers.
    pub managers_named: bool,
    /// Whether `HTTPS_PROXY` and `NO_PROXY` apply to the gateways.
    pub proxy_from_env: bool,
}

/// Whether `executor.via` or `executor.gateways` is set.
pub(crate) fn is_set(reader: &Reader) -> bool {
    reader.is_set(&VIA) || reader.is_set(&GATEWAYS)
}

/// Reads the keys, if they are among `known`.
pub(crate) fn read(reader: &mut Reader) -> Option<Uplink> {
    let [via, gateways] = [&VIA, &GATEWAYS].map(|key| {
        let addresses = reader.optional(key, kind::addresses);
        reader.show_unset(key, "", "unset");
        addresses
    });
    if via.is_some() && gateways.is_some() && via != gateways {
        reader.contradiction(&GATEWAYS, "executor.via names other gateways; set only one of the two".to_owned());
    }

    let managers_named = reader.is_set(&EXECUTOR_MANAGERS);
    let proxy_from_env: bool = reader.value(&PROXY_FROM_ENV, |text| text.parse().ok());
    if proxy_from_env && !is_set(reader) {
        reader.warnings.push("executor.proxy_from_env has no effect without executor.via or executor.gateways".into());
    }

    let uplink = Uplink { via: via.is_some(), gateways: via.or(gateways)?, managers_named, proxy_from_env };
    if reader.is_set(&EXECUTOR_ADDRESS) {
        reader.warnings.push("executor.address has no effect: callers reach this executor through its gateway".into());
    }
    reader.show_unset(&EXECUTOR_ADDRESS, "", "that of the gateway that holds the tunnel");
    reader.show_unset(&EXECUTOR_NAME, "", "from the host's name and the port of listen.grpc");
    Some(uplink)
}

#[cfg(test)]
mod tests {
    use crate::tests::flags;
    use crate::{ExecutorConfig, load};

    #[test]
    fn a_tunnel_takes_one_setting() {
        let sources = flags(&["executor.via=g1:7492,g2:7492", "listen.grpc=0.0.0.0:7480"]);
        let uplink = load::<ExecutorConfig>(&sources).unwrap().config.uplink.unwrap();
        assert_eq!((uplink.gateways.len(), uplink.via, uplink.managers_named), (2, true, false));
        let both = flags(&["executor.via=g1:7492", "executor.gateways=g2:7492"]);
        assert!(load::<ExecutorConfig>(&both).unwrap_err().to_string().contains("only one"));
    }
}
