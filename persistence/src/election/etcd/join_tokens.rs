//! The join tokens of live managers: the keys `/leasehold/CLUSTER/join-tokens/LEASE`, each under a short lease of its own.

use super::{EtcdElections, repeatable};
use crate::cluster::Error;
use crate::election::{Elections, JoinTokens};
use crate::etcd::prefix;
use etcd_client::{GetOptions, KeyValue, PutOptions};
use leasehold_model::Ttl;
use leasehold_model::election::{CandidacyId, Kept};
use tokio::sync::Mutex;

/// This process's entry: its lease, and the value that is known to be under it.
#[derive(Debug, Default)]
pub(super) struct TokenEntry(Mutex<Option<(CandidacyId, Option<JoinTokens>)>>);

fn keys(etcd: &EtcdElections) -> String {
    format!("{}join-tokens/", prefix(&etcd.cluster))
}

impl TokenEntry {
    /// Writes only when the tokens have changed, or the lease has ended.
    pub async fn renew(&self, etcd: &EtcdElections, tokens: &JoinTokens) -> Result<(), Error> {
        let mut entry = self.0.lock().await;
        if let Some((id, _)) = *entry
            && matches!(etcd.keep_alive(id).await?, Kept::Gone)
        {
            *entry = None;
        }
        let (id, stored) = match &mut *entry {
            Some(entry) => entry,
            none => {
                let ttl = Ttl::from_duration(JoinTokens::LISTED_FOR).expect("a few seconds");
                none.insert((etcd.join(ttl).await?.0, None))
            }
        };
        if stored.as_ref() != Some(tokens) {
            *stored = None;
            let (key, lease) = (format!("{}{:016x}", keys(etcd), id.0), PutOptions::new().with_lease(id.0));
            let value = serde_json::to_vec(tokens).expect("it is all text");
            let put = etcd.connection.call(|mut client| {
                let (key, value, lease) = (key.clone(), value.clone(), lease.clone());
                async move { client.put(key, value, Some(lease)).await }
            });
            put.await.map_err(repeatable)?;
            *stored = Some(tokens.clone());
        }
        Ok(())
    }

    /// The lease, which the caller must end.
    pub async fn take(&self) -> Option<CandidacyId> {
        Some(self.0.lock().await.take()?.0)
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
