//! The gateway (`shard-executor route`): a [`crate::router::Router`] served over gRPC and HTTP/JSON. Stateless, any number of replicas.

use crate::cli::target::router;
use crate::cli::{Exit, Failure};
use crate::http::{Guarded, Operations};
use crate::router::{Router, RouterSettings};
use crate::serve::servers::Servers;
use crate::serve::{bind, limits};
use leasehold_config::GatewayConfig;
use leasehold_gateway::http;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::{Access, AgentServer, Limits};
use prometheus_client::registry::Registry;
use std::net::SocketAddr;
use std::sync::Arc;

/// A gateway that serves.
pub struct GatewayProcess {
    /// Where gRPC is served.
    pub grpc: SocketAddr,
    /// Where HTTP is served.
    pub http: SocketAddr,
    router: Router,
    servers: Servers,
}

impl GatewayProcess {
    /// Binds and serves at once, whether or not a manager answers yet: calls wait for the first table within their deadlines.
    ///
    /// # Errors
    /// A port in use (1), with what to do.
    pub async fn start(config: &GatewayConfig) -> Result<Self, Failure> {
        Self::start_secured(config, &Security::default()).await
    }

    /// As [`Self::start`], with TLS and tokens.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_secured(config: &GatewayConfig, security: &Security) -> Result<Self, Failure> {
        let (grpc_listener, grpc) = bind("listen.grpc", config.listen.grpc).await?;
        let (http_listener, http) = bind("listen.http", config.listen.http).await?;
        let access = Access::for_listeners(Role::Gateway, security, grpc, http);
        let settings = RouterSettings::with_calls(config.limits.calls as usize);
        let settings = RouterSettings { cluster: config.cluster.clone(), ..settings };
        let router = router(Dialer::tcp().secured(security), &config.route.managers, settings);
        let limits = Limits { invocation: config.route.call_deadline, ..limits(&config.limits) };
        let routes = http::routes(router.clone(), config.route.call_deadline, operations(&router));
        let mut servers = Servers::default();
        let connections = config.limits.connections as usize;
        let server = AgentServer::new(Arc::new(router.clone())).limits(limits).access(&access);
        let calls = server.serve(grpc_listener, servers.shutdown());
        servers.serve("gRPC", calls);
        let routes = Guarded::new(routes, &access);
        servers.serve("HTTP", crate::http::serve(http_listener, routes, connections, servers.shutdown()));
        Ok(Self { grpc, http, router, servers })
    }

    /// Why nobody can call it any more, once that is so.
    pub async fn ended(&self) -> String {
        self.servers.failed().await.message
    }

    /// Resolves when the managers keep refusing its credentials.
    pub(crate) async fn rejected(&self) -> Failure {
        let refusal = self.router.rejected().await;
        let advice = "check cluster.join_token_file and tls.cert_file";
        Failure::new(Exit::NotPermitted, format!("the managers refuse this gateway: {refusal}; {advice}"))
    }

    /// Takes no more calls and waits for those under way, within the servers' grace.
    pub async fn stop(self) {
        self.servers.close().await;
    }
}

/// Health and metrics. A gateway is ready once it has a routing table.
fn operations(router: &Router) -> axum::Router {
    let mut registry = Registry::default();
    router.metrics().register(registry.sub_registry_with_prefix("leasehold"));
    let asked = router.clone();
    let not_ready = move || asked.not_ready().map(str::to_owned);
    crate::http::operations(Operations { not_ready: Box::new(not_ready), registry })
}
