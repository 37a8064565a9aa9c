//! Turns a configuration into the store in which several managers elect their leader: etcd or PostgreSQL.
//!
//! The store provides two things: the election itself, and the *roster*, which lists the managers that run.

#[cfg(feature = "etcd")]
mod etcd;
#[cfg(not(feature = "etcd"))]
mod etcd {
    use super::{Backend, StoreError, etcd_is_not_built_in};

    pub(super) fn backend(_: &leasehold_config::EtcdAccess) -> Result<Box<dyn Backend>, StoreError> {
        Err(etcd_is_not_built_in())
    }
}

use super::manager::{configured, store_failure};
use super::replica::InUnit;
use super::store_url;
use crate::cli::{Exit, Failure};
use async_trait::async_trait;
use leasehold_config::{Leadership, ManagerConfig, StorageUrl};
use leasehold_credentials::File;
use leasehold_model::{ClusterName, Ttl};
use leasehold_persistence::cluster::Error as StoreError;
use leasehold_persistence::election::{Elections, PostgresElections, PostgresOptions, PostgresRoster, Roster};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Refuses etcd if this build lacks its client.
///
/// # Errors
/// Exit code 78, naming the cargo feature.
pub(crate) fn check_built_in(config: &ManagerConfig) -> Result<(), Failure> {
    if matches!(config.store, StorageUrl::Etcd(_)) && !cfg!(feature = "etcd") {
        return Err(store_failure(config, &etcd_is_not_built_in()));
    }
    Ok(())
}

fn etcd_is_not_built_in() -> StoreError {
    StoreError::Incompatible(
        "this build has no etcd store; build it with the cargo feature `etcd`: install protoc, and run \
         `cargo install --locked --path . --features etcd` in the checkout"
            .to_owned(),
    )
}

/// A store that is configured and not yet reached.
pub(crate) struct ElectionStore<'a> {
    config: &'a ManagerConfig,
    backend: Box<dyn Backend>,
    /// The length of the leader's lease that this manager asks for.
    pub ttl: Ttl,
}

/// What differs between the stores. [`ElectionStore`] documents each method.
#[async_trait]
trait Backend: Send + Sync {
    fn name(&self) -> &'static str;
    fn healthy(&self) -> &'static str;
    fn certificate(&self, url: &StorageUrl) -> Option<File>;
    fn roster(&self, cluster: &ClusterName) -> Result<Arc<dyn Roster>, StoreError>;
    async fn elections(&self, candidate: Candidate<'_>) -> Result<(Arc<dyn Elections>, Arc<dyn Roster>), StoreError>;
}

/// A manager that stands for leadership.
struct Candidate<'a> {
    config: &'a ManagerConfig,
    /// The runtime on which the manager writes to the store while it leads.
    storing: Handle,
    unit: Option<&'a InUnit>,
    hears_leader: watch::Receiver<bool>,
}

impl<'a> ElectionStore<'a> {
    /// Checks the configuration without connecting. Both a start and `config check` call this.
    ///
    /// # Errors
    /// Exit code 78, naming the key.
    pub fn new(config: &'a ManagerConfig, leadership: &Leadership) -> Result<Self, Failure> {
        let ttl = Ttl::from_duration(leadership.lease_ttl);
        let ttl = ttl.map_err(|error| Failure::new(Exit::BadConfiguration, error.to_string()))?;

        let backend: Box<dyn Backend> = if let StorageUrl::Postgres(url) = &config.store
            && leadership.etcd.endpoints.is_empty()
        {
            configured(config)?;
            Box::new(PostgresOptions::new(url.clone(), ttl, leadership.etcd.request_timeout))
        } else {
            etcd::backend(&leadership.etcd).map_err(|error| store_failure(config, &error))?
        };
        Ok(Self { config, backend, ttl })
    }

    /// The store's name, for messages.
    pub fn name(&self) -> &'static str {
        self.backend.name()
    }

    /// The message that says that the store can elect a leader.
    pub fn healthy(&self) -> &'static str {
        self.backend.healthy()
    }

    /// The file of the client certificate that this process presents to the store.
    pub fn certificate(&self) -> Option<File> {
        self.backend.certificate(&self.config.store)
    }

    /// The roster, which lists the managers and the store's own servers.
    pub fn roster(&self) -> Result<Arc<dyn Roster>, Failure> {
        self.backend.roster(&self.config.cluster).map_err(|error| store_failure(self.config, &error))
    }

    /// The election and its roster. While this manager leads, it writes to the store on the runtime `storing`.
    ///
    /// The store need not answer yet: the election waits for it, and ends if the store then refuses this manager.
    pub async fn elections(
        &self,
        storing: Handle,
        unit: Option<&InUnit>,
        hears_leader: watch::Receiver<bool>,
    ) -> Result<(Arc<dyn Elections>, Arc<dyn Roster>), Failure> {
        let candidate = Candidate { config: self.config, storing, unit, hears_leader };
        self.backend.elections(candidate).await.map_err(|error| store_failure(self.config, &error))
    }
}

#[async_trait]
impl Backend for PostgresOptions {
    fn name(&self) -> &'static str {
        "PostgreSQL"
    }

    fn healthy(&self) -> &'static str {
        "PostgreSQL accepts writes"
    }

    fn certificate(&self, url: &StorageUrl) -> Option<File> {
        store_url(url, None).certificate()
    }

    fn roster(&self, cluster: &ClusterName) -> Result<Arc<dyn Roster>, StoreError> {
        Ok(Arc::new(PostgresRoster::new(self, cluster)?))
    }

    async fn elections(&self, candidate: Candidate<'_>) -> Result<(Arc<dyn Elections>, Arc<dyn Roster>), StoreError> {
        let Candidate { config, storing, unit, hears_leader } = candidate;

        let options = Self {
            is_witness: config.witnesses.is_some(),
            has_demotion_time: config.demotion_time.is_some(),
            is_unit: unit.is_some(),
            ..self.clone()
        };
        let elections = PostgresElections::hearing(&options, &config.cluster, storing, hears_leader)?;
        let roster = match unit.and_then(|it| it.values.as_deref()) {
            Some(values) => elections.roster().sharing_session(values),
            None => elections.roster(),
        };
        Ok((Arc::new(elections), Arc::new(roster)))
    }
}
