//! Opens the store that a URL names, to read it.

use super::OplogAudit;
use crate::oplog::Error;
use crate::url::StoreUrl;
use leasehold_model::ClusterName;

/// Opens the oplogs of `cluster` at `url` for an audit. This creates nothing, so a missing store is an error.
///
/// # Errors
/// [`Error::Invalid`] if the URL names no store that can be read, or one with another build's schema.
/// [`Error::Unavailable`] if the store is missing or unreachable. [`Error::Corrupt`] if it is not a valid store.
pub async fn open(url: &StoreUrl, cluster: &ClusterName) -> Result<Box<dyn OplogAudit>, Error> {
    // The two `let _` avoid warnings in builds that lack a backend, or have all of them.
    let _ = cluster;
    let absent = |name: &str, feature: &str| {
        Error::Invalid(format!("{url}: this build has no {name} store; build it with the cargo feature `{feature}`"))
    };
    let _ = &absent;

    match url {
        StoreUrl::Memory => {
            let why = "oplogs in memory are their executor's own, there is nothing to read; name sqlite:, postgres: or redis:";
            Err(Error::Invalid(format!("{url}: {why}")))
        }
        #[cfg(feature = "sqlite")]
        StoreUrl::Sqlite(folder) => {
            let store = crate::oplog::sqlite::SqliteAudit::open(folder).await?;
            crate::oplog::sqlite::owner::check(folder, cluster)?;
            Ok(Box::new(store))
        }
        #[cfg(not(feature = "sqlite"))]
        StoreUrl::Sqlite(_) => Err(absent("SQLite", "sqlite")),
        #[cfg(feature = "postgres")]
        StoreUrl::Postgres(url) => Ok(Box::new(crate::oplog::postgres::PostgresAudit::open(url, cluster).await?)),
        #[cfg(not(feature = "postgres"))]
        StoreUrl::Postgres(_) => Err(absent("PostgreSQL", "postgres")),
        #[cfg(feature = "redis")]
        StoreUrl::Redis { url, ca_file } => {
            let settings = crate::oplog::redis::Settings { ca_file: ca_file.clone(), ..Default::default() };
            Ok(Box::new(crate::oplog::redis::RedisAudit::open(url, cluster, settings).await?))
        }
        #[cfg(not(feature = "redis"))]
        StoreUrl::Redis { .. } => Err(absent("Redis", "redis")),
        StoreUrl::Etcd(_) => {
            Err(Error::Invalid(format!("{url}: etcd keeps no oplogs; name sqlite:, postgres: or redis:")))
        }
    }
}
