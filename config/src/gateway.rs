//! Configuration of `shard-executor route`, the gateway.

use crate::key::Key;
use crate::keys;
use crate::reader::{Read, Reader};
use crate::sections::{Limits, Listen, Log};
use crate::show::ShownValue;
use crate::{Configuration, Tunnels, forwarding, tunnels};
use leasehold_model::{Address, ClusterName};
use std::time::Duration;

/// The configuration of `shard-executor route`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayConfig {
    /// `cluster.name`: the only cluster whose executors are called. If it is unset, the gateway uses the cluster of the
    /// first manager that answers.
    pub cluster: Option<ClusterName>,
    /// `[route]`.
    pub route: Route,
    /// `[listen]`.
    pub listen: Listen,
    /// `[limits]`.
    pub limits: Limits,
    /// `[log]`.
    pub log: Log,
    /// `[tunnels]`, if `tunnels.address` is set.
    pub tunnels: Option<Tunnels>,
    /// How requests are forwarded to services.
    pub forwarding: leasehold_model::forwarding::Settings,
}

/// `[route]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The managers to read the routing table from: 1 to 16.
    pub managers: Vec<Address>,
    /// The deadline of a call whose caller gives none.
    pub call_deadline: Duration,
}

impl Configuration for GatewayConfig {
    const BINARY: &'static str = "shard-executor route";

    fn keys() -> &'static [&'static Key] {
        keys::GATEWAY
    }
}

impl Read for GatewayConfig {
    fn read(reader: &mut Reader) -> Self {
        let cluster = reader.optional(&keys::CALLED_CLUSTER, |text| ClusterName::new(text).ok());
        reader.show_unset(&keys::CALLED_CLUSTER, "", "unset: the first manager that answers says");
        let route = Route {
            managers: reader.addresses(&keys::ROUTE_MANAGERS),
            call_deadline: reader.duration(&keys::ROUTE_DEADLINE),
        };
        let listen = Listen::read(reader, &keys::GATEWAY_GRPC, &keys::GATEWAY_HTTP);
        Self {
            cluster,
            route,
            listen,
            limits: Limits::read(reader),
            log: Log::read(reader),
            tunnels: tunnels::read(reader),
            forwarding: forwarding::read(reader),
        }
    }

    fn derived(&self) -> Vec<ShownValue> {
        Vec::new()
    }
}
