//! Derives the configuration of each part of `dev` from the [`Plan`] and the user's other options, and starts the
//! manager and the gateway.

use super::{ANY_PORT, Plan, Program};
use crate::agents::QuotaUse;
use crate::cli::{Exit, Failure};
use crate::http::UnitMetrics;
use crate::serve::gateway::{GatewayProcess, Public};
use crate::serve::manager::ManagerProcess;
use crate::unit::{Settings, Statuses, UNIT_DEFAULTS};
use leasehold_config::{Configuration, ExecutorConfig, GatewayConfig, Loaded, ManagerConfig, Sources};
use leasehold_model::{ClusterName, ExecutorName};
use leasehold_rpc::security::Security;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Arc, OnceLock};

/// The options of `dev` that are not in its [`Plan`].
#[derive(Default)]
pub(crate) struct Setup {
    pub security: Security,
    /// The methods that reserve quotas.
    pub uses: Vec<QuotaUse>,
    /// The user's settings.
    pub sources: Sources,
    pub keyless: bool,
    /// The gateway's HTTP port, if it must be this one.
    pub port: Option<u16>,
    pub program: Option<Program>,
}

/// The well-known port if it is free, otherwise any.
fn port(wanted: u16) -> SocketAddr {
    let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, wanted));
    if TcpListener::bind(wanted).is_ok() { wanted } else { ANY_PORT }
}

fn sqlite(plan: &Plan, name: &str) -> String {
    format!("sqlite:{}", plan.folder.join(name).display())
}

impl Setup {
    /// Loads the configuration of one part. The user's settings may override `defaults`, but not `fixed`.
    fn load<T: Configuration>(
        &self,
        plan: &Plan,
        defaults: &[(&'static str, String)],
        fixed: &[(&'static str, String)],
    ) -> Result<Loaded<T>, Failure> {
        let mut settings = Settings::new("dev", self.sources.clone());
        if plan.executors > 0 {
            settings.keys.push(ExecutorConfig::keys());
        }

        settings.set_defaults([("lease.profile", "fast"), ("rebalance.settle", "300ms")]);
        if self.program.is_some() {
            settings.set_defaults(UNIT_DEFAULTS);
        } else {
            let keyless = if self.keyless { "any" } else { "off" };
            settings.set_defaults([("route.forward", "http"), ("route.keyless", keyless)]);
        }
        settings.defaults.extend_from_slice(defaults);

        let loaded = settings.load::<T>(fixed)?;
        if loaded.security.is_set() {
            return Err(Failure::new(Exit::Usage, "dev takes no keys for TLS or tokens; try `dev --tls`, or `up`"));
        }
        Ok(loaded)
    }

    /// Starts the manager, and returns it with its cluster's name.
    pub(super) async fn manager(&self, plan: &Plan) -> Result<(ManagerProcess, ClusterName), Failure> {
        let start = async |[grpc, http]: [SocketAddr; 2]| {
            let defaults = [
                ("cluster.shard_count", plan.shards.to_string()),
                ("store.url", sqlite(plan, "manager.db")),
                ("listen.grpc", grpc.to_string()),
                ("listen.http", http.to_string()),
            ];
            let loaded = self.load::<ManagerConfig>(plan, &defaults, &[])?;
            let manager = ManagerProcess::launch(&loaded, &self.security).await?;
            for warning in &loaded.warnings {
                tracing::warn!("{warning}");
            }
            Ok((manager, loaded.config.cluster))
        };

        // Another `dev` may have taken a port that was free a moment ago. Then any port will do.
        match start([7470, 7471].map(port)).await {
            Err(_) => start([ANY_PORT; 2]).await,
            started => started,
        }
    }

    /// Starts the gateway. If `dev` runs an application, the gateway probes only its new connections. An executor that
    /// is paused at a breakpoint would fail regular probes, and lose its shards.
    pub(super) async fn gateway(
        &self,
        plan: &Plan,
        manager: SocketAddr,
        copies: &Arc<OnceLock<Statuses>>,
        metrics: &Arc<UnitMetrics>,
    ) -> Result<(GatewayProcess, Loaded<GatewayConfig>), Failure> {
        let start = async |[grpc, http, api]: [SocketAddr; 3]| {
            let http = self.port.map_or(http, |port| SocketAddr::new(http.ip(), port));
            let fixed = [("route.managers", manager), ("listen.grpc", grpc), ("listen.http", http)];
            let fixed = fixed.map(|(key, address)| (key, address.to_string()));
            let api = (self.keyless || self.program.is_some()).then(|| ("listen.api", api.to_string()));
            let mut loaded = self.load::<GatewayConfig>(plan, api.as_slice(), &fixed)?;
            loaded.config.forwarding.probes_regularly = self.program.is_none();

            let started = Arc::clone(copies);
            let not_ready = move || started.get().is_none().then(|| "the application is starting".to_owned());
            // Requests without a key keep going to the same copy, because a development server such as Vite's knows
            // only the pages that its own process has served.
            let started = Arc::clone(copies);
            let executor = move || started.get()?.same_serving();

            let public = self.program.as_ref().map(|_| Public {
                links: None,
                security: Security::default(),
                health_path: "/readyz".to_owned(),
                not_ready: Arc::new(not_ready),
                executor: Arc::new(executor),
                metrics: Arc::clone(metrics),
            });

            let gateway = GatewayProcess::launch_for(public, &loaded, &self.security).await?;
            for warning in &loaded.warnings {
                tracing::warn!("{warning}");
            }
            Ok((gateway, loaded))
        };

        match start([7490, 7491, 7493].map(port)).await {
            Err(_) => start([ANY_PORT; 3]).await,
            started => started,
        }
    }

    /// The configuration of an agent executor.
    pub(super) fn executor(
        &self,
        plan: &Plan,
        name: &ExecutorName,
        manager: SocketAddr,
    ) -> Result<Loaded<ExecutorConfig>, Failure> {
        let fixed = [
            ("executor.name", name.to_string()),
            ("executor.managers", manager.to_string()),
            ("listen.grpc", ANY_PORT.to_string()),
            ("listen.http", ANY_PORT.to_string()),
        ];
        self.load(plan, &[("oplog.url", sqlite(plan, "oplogs"))], &fixed)
    }
}
