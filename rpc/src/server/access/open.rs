//! Keeps a process from serving other machines without credentials.
//!
//! A listener is *exposed* if its address is not loopback. It then needs the token of its routes, or mutual TLS. Health
//! and metrics never need a token, and neither do the requests that a gateway forwards to a service.

use crate::security::rules::Role;
use crate::security::{Error, Security, TokenKind};
use std::net::SocketAddr;

/// Where a gateway listens.
#[derive(Debug, Clone, Copy)]
pub struct GatewayListeners {
    /// `listen.grpc`.
    pub grpc: SocketAddr,
    /// `listen.http`.
    pub http: SocketAddr,
    /// `listen.api`, if the gateway's own routes are there.
    pub api: Option<SocketAddr>,
    /// `tunnels.listen`, if the gateway accepts tunnels.
    pub tunnels: Option<SocketAddr>,
    /// Whether the gateway is set up to forward requests to a service.
    pub forwards: bool,
}

/// A listener with routes that a token guards.
pub(super) struct Listener {
    key: &'static str,
    address: SocketAddr,
    token: TokenKind,
    /// What its callers can do.
    allows: &'static str,
}

impl Listener {
    /// The listeners of a manager or an agent executor. The latter's HTTP port has only health and metrics.
    pub(super) fn of_member(role: Role, grpc: SocketAddr, http: SocketAddr) -> Vec<Self> {
        let for_members = |key, address, allows| Self { key, address, token: TokenKind::Join, allows };
        match role {
            Role::Manager => vec![
                for_members("listen.grpc", grpc, "register as an executor, read the routing table, drain executors"),
                for_members("listen.http", http, "look up owners"),
            ],
            Role::Executor | Role::Gateway => vec![for_members("listen.grpc", grpc, "list, call and delete agents")],
        }
    }

    pub(super) fn of_gateway(gateway: &GatewayListeners) -> Vec<Self> {
        let for_callers =
            |key, address| Self { key, address, token: TokenKind::Caller, allows: "call and delete agents" };
        let own_routes = match gateway.api {
            Some(api) => for_callers("listen.api", api),
            None => for_callers("listen.http", gateway.http),
        };

        let mut listeners = vec![for_callers("listen.grpc", gateway.grpc), own_routes];
        if let Some(address) = gateway.tunnels {
            let allows = "reach the managers and join as an executor";
            listeners.push(Self { key: "tunnels.listen", address, token: TokenKind::Join, allows });
        }
        listeners
    }

    pub(super) fn is_for_callers(&self) -> bool {
        self.token == TokenKind::Caller
    }

    /// Refuses this listener if it is exposed, and nothing guards it (A10).
    pub(super) fn check(&self, security: &Security) -> Result<(), Error> {
        let Self { key, address, token, allows } = self;
        if !is_unguarded(*address, *token, security) {
            return Ok(());
        }

        let why = format!(
            "not set, so anybody who reaches {key} = {address} could {allows}. Name a file that `shard-manager token FILE` \
             has made, or listen on 127.0.0.1. In a running cluster, also set security.transition = true until everybody \
             has the token"
        );
        Err(Error::new(token.key(), why))
    }

    /// What the status says of this listener while `security.transition` lets everybody in. `None` unless it is exposed.
    pub(super) fn describe(&self) -> Option<String> {
        let Self { key, address, allows, .. } = self;
        is_exposed(*address).then(|| format!("{key} = {address} is open: anybody who reaches it can {allows}"))
    }
}

/// Whether other machines can reach `address`, and `security` has neither `token` nor mutual TLS to check them with.
pub(super) fn is_unguarded(address: SocketAddr, token: TokenKind, security: &Security) -> bool {
    is_exposed(address) && !security.has(token) && !security.settings().require_client_cert
}

fn is_exposed(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}
