//! The election on etcd. A place in the queue is a key under the lease of its candidacy. The queue is ordered by the
//! keys' creation revisions, as in etcd's own election service.
//!
//! That service is not used, because a campaign that times out at its client would stay in the queue unnoticed. This
//! module uses plain calls, each of which is bounded and may be repeated.
//!
//! A place is `/leasehold/CLUSTER/election/LEASE` (the lease's id, 16 hexadecimal digits) with
//! `{"address":"HOST:PORT","format":3}`.

mod join_tokens;
mod roster;

pub use roster::EtcdRoster;

use super::Elections;
use crate::cluster::etcd::check_stored;
use crate::cluster::{Error, EtcdClusterStore, StateStore};
use crate::etcd::{EtcdConnection, Failure, LeaderKey, failure};
use async_trait::async_trait;
use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, PutOptions, SortOrder, SortTarget, Txn, TxnOp, WatchOptions,
};
use leasehold_model::election::{CandidacyId, Kept, Leading};
use leasehold_model::{Address, ClusterName, ShardCount, Ttl};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Managers of 0.1.7 refuse quota reservations while a manager in the queue names a lower format than this.
const FORMAT: u32 = 3;
/// etcd's answer to a put or a revocation under a lease that is gone. etcd's own clients also recognize this error by
/// its text.
const LEASE_GONE: &str = "requested lease not found";
/// etcd's answer to a user who may read the queue, but may not write a place into it.
const PERMISSION_DENIED: &str = "permission denied";
/// The error of etcd's client for a keepalive that was answered with a ttl of 0.
const KEEPALIVE_LEASE_GONE: &str = "lease not found";
/// How long a watch runs before the queue is read again. So if a watch silently loses its packets, a change is noticed
/// at most this much later.
const WATCH_FOR: Duration = Duration::from_secs(1);

/// One process's client for the election of a cluster.
#[derive(Debug, Clone)]
pub struct EtcdElections {
    connection: EtcdConnection,
    /// The connection on which a leader writes the cluster's state.
    storing: EtcdConnection,
    cluster: ClusterName,
}

/// The value of a key in the queue.
#[derive(Serialize, Deserialize)]
struct Place {
    address: Address,
    #[serde(skip_deserializing)]
    format: u32,
}

impl Place {
    fn read(pair: &KeyValue) -> Result<Self, Error> {
        let place = String::from_utf8_lossy(pair.key()).into_owned();
        serde_json::from_slice(pair.value()).map_err(|error| Error::Corrupt { place, what: error.to_string() })
    }
}

/// The error for a failed call that may be repeated.
fn repeatable(failed: Failure) -> Error {
    match failed {
        Failure::Unknown(why) => Error::Unknown(why),
        Failure::NotSent(why)
        | Failure::Refused(why)
        | Failure::TooLarge(_, why)
        | Failure::Ended(why)
        | Failure::Compacted(why) => Error::Unavailable(why),
    }
}

/// `Gone` if etcd refused because there is no such lease.
fn gone<T>(answer: Result<T, Failure>) -> Result<Kept<T>, Error> {
    match answer {
        Ok(answer) => Ok(Kept::Held(answer)),
        Err(Failure::Refused(why)) if why.contains(LEASE_GONE) => Ok(Kept::Gone),
        Err(failed) => Err(repeatable(failed)),
    }
}

impl EtcdElections {
    /// The election of `cluster`.
    #[must_use]
    pub fn new(connection: EtcdConnection, cluster: ClusterName) -> Self {
        Self { storing: connection.clone(), connection, cluster }
    }

    /// Makes a leader write on the connection `storing`, so that no keepalive waits behind its writes.
    #[must_use]
    pub fn storing_by(self, storing: EtcdConnection) -> Self {
        Self { storing, ..self }
    }

    fn queue(&self) -> String {
        format!("{}election/", self.connection.prefix(&self.cluster))
    }

    fn place(&self, id: CandidacyId) -> String {
        format!("{}{:016x}", self.queue(), id.0)
    }

    /// The first candidacy in the queue, by a linearizable read, and etcd's revision at that read.
    async fn first(&self) -> Result<(Option<Leading>, i64), Error> {
        let options = GetOptions::new().with_prefix().with_limit(1).with_sort(SortTarget::Create, SortOrder::Ascend);
        let read = self.connection.read(|mut client| {
            let queue = self.queue();
            let options = options.clone();
            async move { client.get(queue, Some(options)).await }
        });
        let read = read.await?;

        let revision = read.header().map_or(0, etcd_client::ResponseHeader::revision);
        Ok((read.kvs().first().map(leading).transpose()?, revision))
    }

    /// Waits until the queue changes after `revision`, but no longer than [`WATCH_FOR`].
    async fn changed(&self, revision: i64) {
        let Ok(picked) = self.connection.client().await else { return sleep(WATCH_FOR).await };
        let mut client = picked.client.clone();
        let options = WatchOptions::new().with_prefix().with_start_revision(revision + 1);
        let heard = timeout(WATCH_FOR, async {
            let mut watch = client.watch(self.queue(), Some(options)).await?;
            loop {
                match watch.message().await? {
                    Some(message) if message.events().is_empty() && !message.canceled() => {}
                    // After a change, a compaction or the end of the stream, the caller reads the queue again.
                    Some(_) | None => return Ok::<_, etcd_client::Error>(()),
                }
            }
        });

        if let Ok(Err(error)) = heard.await {
            if failure(&error).is_of_the_endpoint() {
                self.connection.failed(&picked);
            }
            // The caller's next read reports what is wrong. The pause keeps it from reading in a tight loop.
            sleep(WATCH_FOR / 10).await;
        }
    }
}

fn leading(pair: &KeyValue) -> Result<Leading, Error> {
    Ok(Leading {
        candidacy: CandidacyId(pair.lease()),
        since: pair.create_revision(),
        address: Place::read(pair)?.address,
    })
}

#[async_trait]
impl Elections for EtcdElections {
    async fn check(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error> {
        self.connection.admitted(cluster).await?;
        check_stored(&self.connection, cluster, shard_count).await
    }

    async fn join(&self, ttl: Ttl) -> Result<(CandidacyId, Ttl), Error> {
        // etcd counts in seconds, so the ttl is rounded up. etcd raises it further if it is below its own minimum.
        let seconds = i64::try_from(ttl.as_duration().as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let grant = self.connection.call(|mut client| async move { client.lease_grant(seconds, None).await });
        let granted = grant.await.map_err(repeatable)?;
        Ok((CandidacyId(granted.id()), seconds_granted(granted.ttl())?))
    }

    async fn enlist(&self, id: CandidacyId, address: &Address) -> Result<Kept<()>, Error> {
        let key = self.place(id);
        let value =
            serde_json::to_vec(&Place { address: address.clone(), format: FORMAT }).expect("an address is text");
        let put = self.connection.call(|mut client| {
            let absent = Compare::create_revision(key.clone(), CompareOp::Equal, 0);
            let put = TxnOp::put(key.clone(), value.clone(), Some(PutOptions::new().with_lease(id.0)));
            async move { client.txn(Txn::new().when([absent]).and_then([put])).await }
        });

        match put.await {
            Err(Failure::Refused(why)) if why.contains(PERMISSION_DENIED) => Err(self.connection.refused(&why)),
            answer => gone(answer.map(drop)),
        }
    }

    async fn keep_alive(&self, id: CandidacyId) -> Result<Kept<Ttl>, Error> {
        // Each keepalive opens its own stream, so that a dead stream cannot block the next one. Opening a stream
        // already sends a keepalive, but the client library hides the ttl in that answer. So send a second keepalive to
        // learn the ttl.
        let kept = self.connection.call(|mut client| async move {
            let (mut keeper, mut answers) = match client.lease_keep_alive(id.0).await {
                Err(etcd_client::Error::LeaseKeepAliveError(why)) if why == KEEPALIVE_LEASE_GONE => return Ok(Some(0)),
                opened => opened?,
            };
            keeper.keep_alive().await?;
            Ok(answers.message().await?.map(|answer| answer.ttl()))
        });

        match kept.await.map_err(repeatable)? {
            Some(seconds) if seconds > 0 => Ok(Kept::Held(seconds_granted(seconds)?)),
            Some(_) => Ok(Kept::Gone),
            None => Err(Error::Unavailable("etcd: a keepalive was not answered".into())),
        }
    }

    async fn observe(&self, known: Option<&Leading>) -> Result<Option<Leading>, Error> {
        loop {
            let (first, revision) = self.first().await?;
            if first.as_ref() != known {
                return Ok(first);
            }
            self.changed(revision).await;
        }
    }

    fn store(&self, leading: &Leading) -> Arc<dyn StateStore> {
        let key = LeaderKey { key: self.place(leading.candidacy).into_bytes(), create_revision: leading.since };
        Arc::new(EtcdClusterStore::new(self.storing.clone(), &self.cluster, key))
    }

    async fn leave(&self, id: CandidacyId) -> Result<(), Error> {
        let revoked = self.connection.call(|mut client| async move { client.lease_revoke(id.0).await });
        gone(revoked.await).map(drop)
    }
}

/// A ttl as etcd grants it.
fn seconds_granted(seconds: i64) -> Result<Ttl, Error> {
    let ttl = u64::try_from(seconds).ok().and_then(|seconds| Ttl::from_duration(Duration::from_secs(seconds)).ok());
    ttl.ok_or_else(|| Error::Unavailable(format!("etcd granted a lease of {seconds} s, which is not accepted")))
}
