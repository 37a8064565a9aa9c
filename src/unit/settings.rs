//! Configures a manager and a gateway that run in one process, from one set of sources.
//!
//! Each of the two is a *part*, and loads the keys that it knows. [`join_options`] tells the application how to reach them.

use crate::cli::Failure;
use leasehold_config::{Configuration, GatewayConfig, Key, Loaded, ManagerConfig, Part, Sources};
use leasehold_model::Address;
use leasehold_model::forwarding::Scheme;
use leasehold_model::unit::{JoinOptions, ServiceTls};

/// The defaults of a unit that runs an application. Its gateway forwards every request, and no caller's header chooses
/// the key. Its manager leaves the service to the unit, which also knows the application's kinds.
pub(crate) const UNIT_DEFAULTS: [(&str, &str); 4] = [
    ("cluster.service", "*"),
    ("route.forward", "http"),
    ("route.trust_key_header", "false"),
    ("route.keyless", "any"),
];

/// The defaults that a command has chosen, and the user's sources, which override them.
#[derive(Clone)]
pub(crate) struct Settings {
    /// `up` or `dev`.
    pub command: &'static str,
    pub defaults: Vec<(&'static str, String)>,
    /// The configuration keys of each part.
    pub keys: Vec<&'static [&'static Key]>,
    pub sources: Sources,
}

impl Settings {
    pub(crate) fn new(command: &'static str, sources: Sources) -> Self {
        Self { command, defaults: Vec::new(), keys: vec![ManagerConfig::keys(), GatewayConfig::keys()], sources }
    }

    pub(crate) fn set_defaults<T: ToString>(&mut self, defaults: impl IntoIterator<Item = (&'static str, T)>) {
        self.defaults.extend(defaults.into_iter().map(|(key, value)| (key, value.to_string())));
    }

    /// Loads the configuration of one part. The values in `fixed` cannot be overridden. If the user sets such a key,
    /// the setting applies only to the other part.
    pub(crate) fn load<T: Configuration>(&self, fixed: &[(&'static str, String)]) -> Result<Loaded<T>, Failure> {
        Ok(Part { command: self.command, defaults: &self.defaults, fixed, keys: &self.keys }.load(&self.sources)?)
    }
}

/// The options of a worker that reaches the cluster as `gateway` does.
pub(crate) fn join_options(gateway: &Loaded<GatewayConfig>, cluster: &str, store: &str) -> JoinOptions {
    let security = gateway.security.clone();
    // Paths are made absolute, because the application may change its working directory.
    let absolute = |file: Option<_>| file.map(|file| std::path::absolute(&file).unwrap_or(file));
    JoinOptions {
        managers: Vec::from_iter(gateway.config.route.managers.iter().map(Address::as_str)).join(","),
        cluster: cluster.to_owned(),
        store: store.to_owned(),
        join_token_file: absolute(security.join_token_file),
        tls_ca_file: absolute(security.ca_file),
        tls_cert_file: absolute(security.cert_file),
        tls_key_file: absolute(security.key_file),
        tls_server_name: security.server_name,
        protection_file: absolute(security.protection_file),
        calls_over_https: gateway.config.forwarding.scheme == Some(Scheme::Https),
        service_tls: ServiceTls {
            ca_file: absolute(gateway.config.forwarding.ca_file.clone()),
            server_name: gateway.config.forwarding.server_name.clone(),
        },
        executor: None,
    }
}
