//! Decides who may call what. The gRPC and HTTP listeners of a process share one [`Access`].
//!
//! Each route has a [`Rule`], which says what credential it demands if that credential is configured. The *transition*
//! (`security.transition`) lets a running cluster turn security on: callers that lack a credential are still admitted,
//! and the status lists them. A listener that other machines can reach must have its credential: see [`open`].

mod audit;
mod grpc;
mod open;
mod stream;
mod transition;

pub use audit::Requester;
pub(super) use grpc::Checked;
pub use open::GatewayListeners;
pub use stream::{Accepted, Peer};

use crate::security::rules::{Role, Rule};
use crate::security::{Denied, Error, HeldTokens, Security, TokenKind};
use audit::RefusalLog;
use open::Listener;
use std::net::SocketAddr;
use std::sync::Arc;
use tonic::codegen::http::HeaderMap;
use transition::InsecureCallers;

/// The access control of one process. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Access {
    shared: Arc<Shared>,
    /// Whether the routes that need a caller token are refused to everybody, because there is no such token.
    is_closed_to_callers: bool,
}

#[derive(Debug)]
struct Shared {
    role: Role,
    security: Security,
    /// One sentence for each listener that the transition leaves open to other machines.
    open: Vec<String>,
    insecure_callers: InsecureCallers,
    refusals: RefusalLog,
}

impl Default for Access {
    /// Admits everybody, so the role does not matter.
    fn default() -> Self {
        Self::new(Role::Manager, &Security::default())
    }
}

impl Access {
    /// Demands of callers what `security` configures.
    #[must_use]
    pub fn new(role: Role, security: &Security) -> Self {
        Self::with_open(role, security, Vec::new())
    }

    /// As [`Self::new`], for a manager or an agent executor with these listeners.
    ///
    /// # Errors
    /// Other machines could use a listener without credentials. The error names the cure.
    pub fn for_listeners(role: Role, security: &Security, grpc: SocketAddr, http: SocketAddr) -> Result<Self, Error> {
        Self::guarding(role, security, &Listener::of_member(role, grpc, http))
    }

    /// As [`Self::for_listeners`], for a gateway. Serve its own routes with [`Self::at`].
    ///
    /// # Errors
    /// Other machines could use a listener without credentials. A gateway that forwards needs no caller token.
    pub fn for_gateway(security: &Security, gateway: &GatewayListeners) -> Result<Self, Error> {
        let mut listeners = Listener::of_gateway(gateway);
        if gateway.forwards && !security.has(TokenKind::Caller) {
            listeners.retain(|listener| !listener.is_for_callers());
        }
        Self::guarding(Role::Gateway, security, &listeners)
    }

    /// The access control for a gateway's own routes at `address`. If other machines could use them without credentials,
    /// it refuses them, so that the gateway only forwards there.
    #[must_use]
    pub fn at(&self, address: SocketAddr) -> Self {
        let is_closed_to_callers = open::is_unguarded(address, TokenKind::Caller, self.security());
        Self { shared: Arc::clone(&self.shared), is_closed_to_callers }
    }

    fn guarding(role: Role, security: &Security, listeners: &[Listener]) -> Result<Self, Error> {
        for listener in listeners {
            listener.check(security)?;
        }
        if !security.settings().transition {
            return Ok(Self::new(role, security));
        }

        tracing::warn!(
            "security.transition is on: callers without TLS or tokens are accepted. \
             Turn it off when `shard-manager status` lists none"
        );
        Ok(Self::with_open(role, security, listeners.iter().filter_map(Listener::describe).collect()))
    }

    fn with_open(role: Role, security: &Security, open: Vec<String>) -> Self {
        let shared = Shared {
            role,
            security: security.clone(),
            open,
            insecure_callers: InsecureCallers::default(),
            refusals: RefusalLog::default(),
        };
        Self { shared: Arc::new(shared), is_closed_to_callers: false }
    }

    /// The credentials that callers are checked against.
    #[must_use]
    pub fn security(&self) -> &Security {
        &self.shared.security
    }

    /// Whether it refuses nobody, because it has neither TLS nor tokens, and no closed routes.
    #[must_use]
    pub fn admits_everybody(&self) -> bool {
        !self.shared.security.settings().is_set() && !self.is_closed_to_callers
    }

    /// The rule for a route of this process. `None`: the route must not be served.
    #[must_use]
    pub fn rule(&self, route: &str) -> Option<Rule> {
        Rule::of(self.shared.role, route).or_else(|| self.admits_everybody().then_some(Rule::Client))
    }

    /// The rule that replaces `rule` at a gateway's tunnel port. That port faces other networks. So if no token that
    /// `rule` asks for is configured, the join token is required instead. A request from another gateway also needs
    /// only the join token.
    #[must_use]
    pub fn at_tunnel_port(&self, rule: Rule, from_gateway: bool) -> Rule {
        if from_gateway || demanded_token(&self.shared.security, rule).is_none() { Rule::Member } else { rule }
    }

    /// Decides on one call, and logs a refusal.
    ///
    /// # Errors
    /// What the caller lacks.
    pub fn check(&self, route: &str, rule: Rule, peer: &Peer, headers: &HeaderMap) -> Result<(), Denied> {
        match self.decide(rule, peer, headers) {
            Ok(None) => Ok(()),
            Ok(Some(lack)) => {
                self.shared.insecure_callers.note(peer, route, lack);
                Ok(())
            }
            Err(denied) => {
                self.shared.refusals.log(peer, route, denied.reason());
                Err(denied)
            }
        }
    }

    /// The tokens that a request was admitted with, so that a stream or a tunnel can end when they are removed.
    #[must_use]
    pub fn held_tokens(&self, rule: Rule, headers: &HeaderMap) -> HeldTokens {
        let security = &self.shared.security;
        // A request that the transition has admitted without a token has none to hold.
        let needed = |kind: &TokenKind| !security.settings().transition || kind.find(headers).is_some();
        let demanded = demanded_token(security, rule).filter(needed);
        let alternative = (demanded.is_some() && rule == Rule::Reader).then_some(TokenKind::Admin);
        HeldTokens::new(security, demanded.into_iter().chain(alternative), headers)
    }

    /// Decides on one call. `Ok(None)` admits it. `Ok(Some(_))` admits it only because of the transition, and names
    /// what the caller lacks.
    fn decide(&self, rule: Rule, peer: &Peer, headers: &HeaderMap) -> Result<Option<Denied>, Denied> {
        let security = &self.shared.security;
        let settings = security.settings();

        let accepted = |kind: TokenKind| kind.find(headers).is_some_and(|token| security.accepts(kind, token));
        let is_closed = self.is_closed_to_callers && rule == Rule::Caller;
        let demanded = if is_closed { Some(TokenKind::Caller) } else { demanded_token(security, rule) };
        let bad_token =
            demanded.filter(|kind| !(accepted(*kind) || (rule == Rule::Reader && accepted(TokenKind::Admin))));

        // With derived TLS, health and metrics stay plain, and so may a token that does not leave this machine.
        let exposes_token = || !rule.tokens().is_empty() && !peer.host().is_some_and(|host| host.is_loopback());
        let needs_tls = || settings.cert_file.is_some() || (exposes_token() && security.keeps_tokens_private());

        let lack = if !peer.has_tls() && needs_tls() {
            Some(Denied::Tls)
        } else if settings.require_client_cert && rule != Rule::Probe && peer.certificate().is_none() {
            Some(Denied::Certificate)
        } else {
            bad_token.map(Denied::Token)
        };

        if !settings.transition {
            return lack.map_or(Ok(None), Err);
        }

        // The transition excuses a missing token, not a wrong one.
        match bad_token.filter(|kind| kind.find(headers).is_some()) {
            Some(kind) => Err(Denied::Token(kind)),
            None => Ok(lack),
        }
    }
}

/// The token that `rule` demands of this process's callers, if any.
fn demanded_token(security: &Security, rule: Rule) -> Option<TokenKind> {
    // Reading is restricted only if a join token is configured. Configuring just an admin token leaves it open.
    let rule = if rule == Rule::Reader { Rule::Member } else { rule };
    rule.tokens().iter().copied().find(|kind| security.has(*kind))
}
