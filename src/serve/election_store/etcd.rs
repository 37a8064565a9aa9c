//! etcd as the store in which managers elect their leader. Only the cargo feature `etcd` builds this file.

use super::{Backend, Candidate};
use async_trait::async_trait;
use leasehold_config::{EtcdAccess, StorageUrl};
use leasehold_credentials::File;
use leasehold_model::ClusterName;
use leasehold_persistence::cluster::Error as StoreError;
use leasehold_persistence::election::{Elections, EtcdElections, EtcdRoster, Roster};
use leasehold_persistence::etcd::{EtcdConnection, EtcdOptions, EtcdTls};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a start waits for etcd's first answer. It is short, because HTTP is served only after this wait, and health
/// probes fail until then.
const FIRST_ANSWER: Duration = Duration::from_secs(1);

/// Checks how etcd is to be reached, without connecting.
pub(super) fn backend(access: &EtcdAccess) -> Result<Box<dyn Backend>, StoreError> {
    let EtcdAccess { endpoints, request_timeout, compaction_retention_revisions, user, ca_file, identity } =
        access.clone();
    let tls = ca_file.map(|ca| EtcdTls { ca, identity });
    let options = EtcdOptions { endpoints, user, tls, request_timeout, compaction_retention_revisions };
    let connection = EtcdConnection::lazy(options)?;
    Ok(Box::new(connection.options().clone()))
}

#[async_trait]
impl Backend for EtcdOptions {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn healthy(&self) -> &'static str {
        "etcd has a quorum"
    }

    fn certificate(&self, _: &StorageUrl) -> Option<File> {
        let (certificate, _) = self.tls.as_ref()?.identity.as_ref()?;
        Some(File::new("store.cert_file", certificate))
    }

    fn roster(&self, cluster: &ClusterName) -> Result<Arc<dyn Roster>, StoreError> {
        Ok(Arc::new(EtcdRoster::new(self, cluster.clone())?))
    }

    async fn elections(&self, candidate: Candidate<'_>) -> Result<(Arc<dyn Elections>, Arc<dyn Roster>), StoreError> {
        let Candidate { config, storing, .. } = candidate;
        let cluster = &config.cluster;

        let connection = EtcdConnection::driven_by(storing, self.clone())?;
        let silent = || Err(StoreError::Unavailable(format!("no etcd endpoint answered within {FIRST_ANSWER:?}")));
        match timeout(FIRST_ANSWER, connection.reach(cluster)).await.unwrap_or_else(|_| silent()) {
            Err(error @ StoreError::Unavailable(_)) => tracing::warn!(%error, "etcd does not answer; trying on"),
            reached => reached?,
        }

        // The election gets a connection of its own, driven by its own thread, so that no other work delays a renewal.
        let electing = EtcdConnection::lazy(self.clone())?;
        let elections = EtcdElections::new(electing, cluster.clone()).storing_by(connection);
        Ok((Arc::new(elections), self.roster(cluster)?))
    }
}
