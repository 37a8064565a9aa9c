//! Typed configuration of the binaries.
//!
//! Values come from four sources, each of which overrides the ones before it: built-in defaults, a TOML file, the
//! environment (`LEASEHOLD__LEASE__DURATION=60s`) and flags (`lease.duration=60s`). Every value remembers its source.
//!
//! Unknown keys, values out of range and values that contradict each other are refused. All such problems are reported
//! together, each with what would be accepted.
//!
//! One list of keys drives the loading, the sample files in `config/samples` and the tables in
//! `docs/reference/configuration.md`.
//!
//! ```
//! use leasehold_config::{ManagerConfig, Sources, load};
//!
//! let sources = Sources { overrides: vec!["lease.profile=lan".into()], ..Sources::default() };
//! let loaded = load::<ManagerConfig>(&sources)?;
//! assert_eq!(loaded.config.lease.times.ttl().as_ms(), 12_000);
//!
//! let sources = Sources { overrides: vec!["lease.duration=5s".into()], ..Sources::default() };
//! let refused = load::<ManagerConfig>(&sources).unwrap_err();
//! let arithmetic = "5s (flag) is below 3 × lease.call_deadline_floor = 3 × 10s (profile wan) = 30s";
//! assert!(refused.to_string().contains(arithmetic));
//! # Ok::<(), leasehold_config::ConfigError>(())
//! ```

mod archive;
mod asked;
mod error;
mod executor;
mod failover;
mod file;
mod forwarding;
mod gateway;
mod key;
mod keys;
mod kind;
mod layers;
mod leadership;
mod manager;
mod membership;
mod part;
mod placement;
mod quota;
mod reader;
mod reference;
mod render;
mod sections;
mod security;
mod service;
mod show;
mod source;
pub mod text;
mod tunnels;
#[doc(hidden)]
pub mod typed;
mod uplink;
mod uses;
mod witness;

pub use archive::{Archive, ArchiveTo, BlobStorage};
pub use asked::find_managers;
pub use error::{ConfigError, Problem};
pub use executor::{Agents, Bridge, ExecutorConfig, Identity, Oplog};
pub use gateway::{GatewayConfig, Route};
pub use key::{Default, Key};
pub use kind::{BridgedApp, Kind, StorageUrl, show_duration};
pub use leadership::{EtcdAccess, Leadership, StandbyGrpc};
pub use load as load_with_security;
pub use manager::{ManagerConfig, Rebalance};
pub use part::Part;
pub use reference::render_reference;
pub use render::render_default;
pub use sections::{Lease, Limits, Listen, Log, LogFormat, LogLevel};
pub use security::find_security;
pub use show::ShownValue;
pub use source::{ENV_PREFIX, Source, Sources};
pub use tunnels::Tunnels;
pub use uplink::Uplink;

use layers::Layers;
use leasehold_model::security::SecuritySettings;
use reader::{Read, Reader};

/// A configuration that can be loaded: [`ManagerConfig`], [`ExecutorConfig`], [`GatewayConfig`]. Only this
/// crate can implement it.
pub trait Configuration: Sized + Read {
    /// The command it is for.
    const BINARY: &'static str;

    /// Its keys, in the order of the sample file.
    fn keys() -> &'static [&'static Key];
}

/// A configuration that has passed all checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded<T> {
    /// The values.
    pub config: T,
    /// The settings for TLS and tokens.
    pub security: SecuritySettings,
    /// Settings that are allowed but probably not intended. Log them at the start.
    pub warnings: Vec<String>,
    /// `[quota.NAME]` of a manager.
    pub quotas: leasehold_model::quota::Definitions,
    shown: Vec<ShownValue>,
    set_keys: Vec<&'static str>,
}

impl<T> Loaded<T> {
    /// Every key with its value and source, in the order of the sample file. Then the values that are derived from
    /// them.
    #[must_use]
    pub fn render_show(&self) -> Vec<ShownValue> {
        self.shown.clone()
    }

    /// Whether `key` has a value other than by its built-in default.
    #[doc(hidden)]
    #[must_use]
    pub fn is_set(&self, key: &str) -> bool {
        self.set_keys.contains(&key)
    }
}

/// Loads `T` from `sources`. The caller must apply all of [`Loaded`], not only [`Loaded::config`]. To do so, pass the
/// result to the `from_loaded` function of the manager, executor or gateway.
///
/// # Errors
/// Every problem with the sources, the keys, the values and their combination.
pub fn load<T: Configuration>(sources: &Sources) -> Result<Loaded<T>, ConfigError> {
    finish(Layers::read(T::BINARY, T::keys(), sources))
}

/// Reads and checks every section from `layers`.
fn finish<T: Configuration>(mut layers: Layers) -> Result<Loaded<T>, ConfigError> {
    let quotas = std::mem::take(&mut layers.quotas);
    let mut reader = Reader::new(layers);
    let config = T::read(&mut reader);
    let security = security::read(&mut reader, T::keys());
    let set_keys = T::keys().iter().filter(|key| reader.is_set(key)).map(|key| key.path).collect();

    let Reader { mut problems, mut warnings, mut shown, .. } = reader;
    // The reader has replaced each invalid value by its default, which may itself cause a contradiction. So
    // contradictions are reported only if all values are valid.
    if problems.iter().any(|problem| matches!(problem, Problem::Invalid { .. })) {
        problems.retain(|problem| !matches!(problem, Problem::Contradiction { .. }));
    }
    shown.sort_by_key(|shown| T::keys().iter().position(|key| key.path == shown.key));
    let quotas = quotas.read(&mut problems, &mut warnings, &mut shown);
    if !problems.is_empty() {
        return Err(ConfigError { problems });
    }

    shown.extend(config.derived());
    Ok(Loaded { config, security, warnings, quotas, shown, set_keys })
}

#[cfg(test)]
mod tests;
