//! Decides who may call what. The gRPC and HTTP listeners of a process share one [`Access`].
//!
//! Each route has a [`Rule`], which says what credential it demands if that credential is configured. The *transition*
//! (`security.transition`) lets a running cluster turn security on: callers that lack a credential are still admitted,
//! and the status lists them.

mod audit;
mod grpc;
mod open;
mod stream;
mod transition;

pub use audit::Requester;
pub(super) use grpc::Checked;
pub use stream::{Accepted, Peer};

use crate::security::rules::{Role, Rule};
use crate::security::{Denied, HeldTokens, Security, TokenKind};
use audit::RefusalLog;
use std::net::SocketAddr;
use std::sync::Arc;
use tonic::codegen::http::HeaderMap;
use transition::InsecureCallers;

/// The access control of one process. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Access(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    role: Role,
    security: Security,
    /// One sentence for each listener that other machines can use without credentials.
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

    /// As [`Self::new`], for a process with these listeners. Warns once if other machines can use
    /// them without credentials.
    #[must_use]
    pub fn for_listeners(role: Role, security: &Security, grpc: SocketAddr, http: SocketAddr) -> Self {
        Self::with_warning(role, security, open::describe(role, security, grpc, http, None))
    }

    /// As [`Self::for_listeners`], for a gateway, which may also listen for tunnels.
    #[must_use]
    pub fn for_gateway(security: &Security, grpc: SocketAddr, http: SocketAddr, tunnels: Option<SocketAddr>) -> Self {
        Self::with_warning(Role::Gateway, security, open::describe(Role::Gateway, security, grpc, http, tunnels))
    }

    fn with_warning(role: Role, security: &Security, open: Vec<String>) -> Self {
        if security.settings().transition {
            tracing::warn!(
                "security.transition is on: callers without TLS or tokens are accepted. \
                 Turn it off when `shard-manager status` lists none"
            );
        } else if !open.is_empty() {
            tracing::warn!("{}. Set up TLS and tokens: see docs/security.md", open.join("; "));
        }
        Self::with_open(role, security, open)
    }

    fn with_open(role: Role, security: &Security, open: Vec<String>) -> Self {
        Self(Arc::new(Shared {
            role,
            security: security.clone(),
            open,
            insecure_callers: InsecureCallers::default(),
            refusals: RefusalLog::default(),
        }))
    }

    /// The credentials that callers are checked against.
    #[must_use]
    pub fn security(&self) -> &Security {
        &self.0.security
    }

    /// Whether it has neither TLS nor tokens, and so refuses nobody.
    #[must_use]
    pub fn admits_everybody(&self) -> bool {
        !self.0.security.settings().is_set()
    }

    /// The rule for a route of this process. `None`: the route must not be served.
    #[must_use]
    pub fn rule(&self, route: &str) -> Option<Rule> {
        Rule::of(self.0.role, route).or_else(|| self.admits_everybody().then_some(Rule::Client))
    }

    /// The rule that replaces `rule` at a gateway's tunnel port. That port faces other networks. So if no token that
    /// `rule` asks for is configured, the join token is required instead. A request from another gateway also needs
    /// only the join token.
    #[must_use]
    pub fn at_tunnel_port(&self, rule: Rule, from_gateway: bool) -> Rule {
        if from_gateway || demanded_token(&self.0.security, rule).is_none() { Rule::Member } else { rule }
    }

    /// Decides on one call, and logs a refusal.
    ///
    /// # Errors
    /// What the caller lacks.
    pub fn check(&self, route: &str, rule: Rule, peer: &Peer, headers: &HeaderMap) -> Result<(), Denied> {
        match self.decide(rule, peer, headers) {
            Ok(None) => Ok(()),
            Ok(Some(lack)) => {
                self.0.insecure_callers.note(peer, route, lack);
                Ok(())
            }
            Err(denied) => {
                self.0.refusals.log(peer, route, denied.reason());
                Err(denied)
            }
        }
    }

    /// The tokens that a request was admitted with, so that a stream or a tunnel can end when they are removed.
    #[must_use]
    pub fn held_tokens(&self, rule: Rule, headers: &HeaderMap) -> HeldTokens {
        let security = &self.0.security;
        // A request that the transition has admitted without a token has none to hold.
        let needed = |kind: &TokenKind| !security.settings().transition || kind.find(headers).is_some();
        let demanded = demanded_token(security, rule).filter(needed);
        let alternative = (demanded.is_some() && rule == Rule::Reader).then_some(TokenKind::Admin);
        HeldTokens::new(security, demanded.into_iter().chain(alternative), headers)
    }

    /// Decides on one call. `Ok(None)` admits it. `Ok(Some(_))` admits it only because of the transition, and names
    /// what the caller lacks.
    fn decide(&self, rule: Rule, peer: &Peer, headers: &HeaderMap) -> Result<Option<Denied>, Denied> {
        let security = &self.0.security;
        let settings = security.settings();

        let accepted = |kind: TokenKind| kind.find(headers).is_some_and(|token| security.accepts(kind, token));
        let bad_token = demanded_token(security, rule)
            .filter(|kind| !(accepted(*kind) || (rule == Rule::Reader && accepted(TokenKind::Admin))));

        let lack = if settings.cert_file.is_some() && !peer.has_tls() {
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
