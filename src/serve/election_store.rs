//! Turns a configuration into the store in which several managers elect their leader: etcd or PostgreSQL.
//!
//! The store provides two things: the election itself, and the *roster*, which lists the managers that run.

use super::manager::{configured, store_failure};
use super::replica::InUnit;
use super::store_url;
use crate::cli::{Exit, Failure};
use leasehold_config::{EtcdAccess, Leadership, ManagerConfig, StorageUrl};
use leasehold_credentials::File;
use leasehold_model::{Ttl, witness};
use leasehold_persistence::cluster::Error as StoreError;
use leasehold_persistence::election::{
    Elections, EtcdElections, EtcdRoster, PostgresElections, PostgresOptions, PostgresRoster, Roster,
};
use leasehold_persistence::etcd::{EtcdConnection, EtcdOptions, EtcdTls};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a start waits for etcd's first answer. It is short, because HTTP is served only after this wait, and health
/// probes fail until then.
const FIRST_ANSWER: Duration = Duration::from_secs(1);

/// A store that is configured and not yet reached.
pub(crate) struct ElectionStore<'a> {
    config: &'a ManagerConfig,
    backend: Backend,
    /// The length of the leader's lease that this manager asks for.
    pub ttl: Ttl,
}

enum Backend {
    Etcd(EtcdOptions),
    Postgres(PostgresOptions),
}

impl<'a> ElectionStore<'a> {
    /// Checks the configuration without connecting. Both a start and `config check` call this.
    ///
    /// # Errors
    /// Exit code 78, naming the key.
    pub fn new(config: &'a ManagerConfig, leadership: &Leadership) -> Result<Self, Failure> {
        let ttl = Ttl::from_duration(leadership.lease_ttl);
        let ttl = ttl.map_err(|error| Failure::new(Exit::BadConfiguration, error.to_string()))?;

        let EtcdAccess { endpoints, request_timeout, compaction_retention_revisions, user, ca_file, identity } =
            leadership.etcd.clone();
        let backend = if let StorageUrl::Postgres(url) = &config.store
            && endpoints.is_empty()
        {
            configured(config)?;
            Backend::Postgres(PostgresOptions::new(url.clone(), ttl, request_timeout))
        } else {
            let tls = ca_file.map(|ca| EtcdTls { ca, identity });
            let options = EtcdOptions { endpoints, user, tls, request_timeout, compaction_retention_revisions };
            let connection = EtcdConnection::lazy(options).map_err(|error| store_failure(config, &error))?;
            Backend::Etcd(connection.options().clone())
        };
        Ok(Self { config, backend, ttl })
    }

    /// The store's name, for messages.
    pub const fn name(&self) -> &'static str {
        match self.backend {
            Backend::Etcd(_) => "etcd",
            Backend::Postgres(_) => "PostgreSQL",
        }
    }

    /// The message that says that the store can elect a leader.
    pub const fn healthy(&self) -> &'static str {
        match self.backend {
            Backend::Etcd(_) => "etcd has a quorum",
            Backend::Postgres(_) => "PostgreSQL accepts writes",
        }
    }

    /// The file of the client certificate that this process presents to the store.
    pub fn certificate(&self) -> Option<File> {
        match &self.backend {
            Backend::Etcd(options) => Some(File::new("store.cert_file", &options.tls.as_ref()?.identity.as_ref()?.0)),
            Backend::Postgres(_) => store_url(&self.config.store, None).certificate(),
        }
    }

    /// The roster, which lists the managers and the store's own servers.
    pub fn roster(&self) -> Result<Arc<dyn Roster>, Failure> {
        let cluster = &self.config.cluster;
        let failed = |error| store_failure(self.config, &error);
        Ok(match &self.backend {
            Backend::Etcd(options) => Arc::new(EtcdRoster::new(options, cluster.clone()).map_err(failed)?),
            Backend::Postgres(options) => Arc::new(PostgresRoster::new(options, cluster).map_err(failed)?),
        })
    }

    /// The election and its roster. While this manager leads, it writes to the store on the runtime `storing`.
    ///
    /// The store need not answer yet: the election waits for it, and ends if the store then refuses this manager.
    pub async fn elections(
        &self,
        storing: Handle,
        witnesses: Option<&witness::Settings>,
        unit: Option<&InUnit>,
        hears_leader: watch::Receiver<bool>,
    ) -> Result<(Arc<dyn Elections>, Arc<dyn Roster>), Failure> {
        let cluster = &self.config.cluster;
        let failed = |error| store_failure(self.config, &error);
        let options = match &self.backend {
            Backend::Etcd(options) => options,
            Backend::Postgres(options) => {
                let has_demotion_time = witnesses.is_some_and(|it| it.demotion_time.is_some());
                let options = PostgresOptions {
                    is_witness: witnesses.is_some(),
                    has_demotion_time,
                    is_unit: unit.is_some(),
                    ..options.clone()
                };
                let elections = PostgresElections::hearing(&options, cluster, storing, hears_leader).map_err(failed)?;
                let roster = match unit.and_then(|it| it.values.as_deref()) {
                    Some(values) => elections.roster().sharing_session(values),
                    None => elections.roster(),
                };
                return Ok((Arc::new(elections), Arc::new(roster)));
            }
        };

        let connection = EtcdConnection::driven_by(storing, options.clone()).map_err(failed)?;
        let silent = || Err(StoreError::Unavailable(format!("no etcd endpoint answered within {FIRST_ANSWER:?}")));
        match timeout(FIRST_ANSWER, connection.reach(cluster)).await.unwrap_or_else(|_| silent()) {
            Err(error @ StoreError::Unavailable(_)) => tracing::warn!(%error, "etcd does not answer; trying on"),
            reached => reached.map_err(failed)?,
        }

        // The election gets a connection of its own, driven by its own thread, so that no other work delays a renewal.
        let electing = EtcdConnection::lazy(options.clone()).map_err(failed)?;
        let elections = EtcdElections::new(electing, cluster.clone()).storing_by(connection);
        Ok((Arc::new(elections), self.roster()?))
    }
}
