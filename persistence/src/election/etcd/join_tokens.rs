//! The join tokens of live managers: the keys `/leasehold/CLUSTER/join-tokens/LEASE`, each under a short lease of its
//! own.

use super::{EtcdElections, repeatable};
use crate::cluster::Error;
use crate::election::{Elections, JoinTokens};
use crate::etcd::prefix;
use etcd_client::{GetOptions, KeyValue, PutOptions};
use leasehold_model::Ttl;
use leasehold_model::election::{CandidacyId, Kept};
use tokio::sync::Mutex;

/// This process's key, once it has a lease.
#[derive(Debug, Default)]
pub(super) struct TokenEntry(Mutex<Option<Entry>>);

#[derive(Debug)]
struct Entry {
    lease: CandidacyId,
    /// The tokens that are known to be stored under the lease.
    stored: Option<JoinTokens>,
}

fn keys(etcd: &EtcdElections) -> String {
    format!("{}join-tokens/", prefix(&etcd.cluster))
}

impl TokenEntry {
    /// Keeps `tokens` listed. It writes the key only when the tokens have changed, or the lease has ended.
    pub async fn renew(&self, etcd: &EtcdElections, tokens: &JoinTokens) -> Result<(), Error> {
        let mut kept = self.0.lock().await;
        if let Some(Entry { lease, .. }) = *kept
            && matches!(etcd.keep_alive(lease).await?, Kept::Gone)
        {
            *kept = None;
        }

        let entry = match &mut *kept {
            Some(entry) => entry,
            none => {
                let ttl = Ttl::from_duration(JoinTokens::LISTED_FOR).expect("a few seconds");
                let (lease, _) = etcd.join(ttl).await?;
                none.insert(Entry { lease, stored: None })
            }
        };
        if entry.stored.as_ref() == Some(tokens) {
            return Ok(());
        }

        // If the put fails, it is unknown which tokens are stored.
        entry.stored = None;
        let key = format!("{}{:016x}", keys(etcd), entry.lease.0);
        let value = serde_json::to_vec(tokens).expect("it is all text");
        let options = PutOptions::new().with_lease(entry.lease.0);
        let put = etcd.connection.call(|mut client| {
            let key = key.clone();
            let value = value.clone();
            let options = options.clone();
            async move { client.put(key, value, Some(options)).await }
        });
        put.await.map_err(repeatable)?;
        entry.stored = Some(tokens.clone());
        Ok(())
    }

    /// Forgets the key, and returns its lease, which the caller must revoke.
    pub async fn take(&self) -> Option<CandidacyId> {
        let entry = self.0.lock().await.take()?;
        Some(entry.lease)
    }
}

pub(super) async fn read(etcd: &EtcdElections, most: i64) -> Result<Vec<JoinTokens>, Error> {
    let options = move || GetOptions::new().with_prefix().with_limit(most);
    let found = etcd.connection.read(|mut client| async move { client.get(keys(etcd), Some(options())).await }).await?;
    let decode = |pair: &KeyValue| {
        let place = String::from_utf8_lossy(pair.key()).into_owned();
        serde_json::from_slice(pair.value()).map_err(|error| Error::Corrupt { place, what: error.to_string() })
    };
    found.kvs().iter().map(decode).collect()
}
