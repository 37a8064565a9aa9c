//! The gateway (`shard-executor route`): a [`crate::router::Router`] served over gRPC and HTTP/JSON. Stateless, any number of replicas.

use crate::cli::target::router;
use crate::cli::{Exit, Failure};
use crate::http::{Guarded, Operations};
use crate::router::{Router, RouterSettings};
use crate::serve::manager::{serve, serve_or_tell, told};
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
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A gateway that serves.
pub struct GatewayProcess {
    /// Where gRPC is served.
    pub grpc: SocketAddr,
    /// Where HTTP is served.
    pub http: SocketAddr,
    router: Router,
    /// Why it cannot be called any more.
    unreachable: watch::Sender<Option<String>>,
    stop: watch::Sender<bool>,
    servers: Vec<JoinHandle<()>>,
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
        let (stop, stopping) = watch::channel(false);
        let connections = config.limits.connections as usize;
        let unreachable = watch::Sender::new(None);
        let tell = unreachable.clone();
        let server = AgentServer::new(Arc::new(router.clone())).limits(limits).access(&access);
        let calls = server.serve(grpc_listener, told(stopping.clone()));
        let servers = vec![
            serve_or_tell("gRPC", calls, move |why| drop(tell.send_replace(Some(why)))),
            serve(
                "HTTP",
                crate::http::serve(http_listener, Guarded::new(routes, &access), connections, told(stopping)),
            ),
        ];
        Ok(Self { grpc, http, router, unreachable, stop, servers })
    }

    /// Why nobody can call it any more, once that is so.
    pub async fn ended(&self) -> String {
        let mut unreachable = self.unreachable.subscribe();
        // Its sender lives as long as `self`.
        let ended = unreachable.wait_for(Option::is_some).await;
        ended.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Resolves when the managers keep refusing its credentials.
    pub(crate) async fn rejected(&self) -> Failure {
        let refusal = self.router.rejected().await;
        let advice = "check cluster.join_token_file and tls.cert_file";
        Failure::new(Exit::NotPermitted, format!("the managers refuse this gateway: {refusal}; {advice}"))
    }

    /// Takes no more calls and waits for those under way, within the servers' grace.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        for server in self.servers {
            // A server that panicked has said so; the other still ends in order.
            drop(server.await);
        }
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
