//! The managers of a cluster on etcd, and the members of etcd.
//!
//! Each manager keeps the key `/leasehold/CLUSTER/managers/ADDRESS` under a long lease, which it revokes when it stops
//! cleanly. A key without a place in the election's queue is therefore a manager that vanished, and any later leader
//! can report it as missing until the key's lease ends.

use super::join_tokens::{self, TokenEntry};
use super::{EtcdElections, Place, repeatable};
use crate::cluster::Error;
use crate::election::{Elections, JoinTokens, Roster};
use crate::etcd::{EtcdConnection, EtcdOptions, prefix};
use async_trait::async_trait;
use etcd_client::{GetOptions, Member, PutOptions, ResponseHeader, SortOrder, SortTarget};
use futures::future::{BoxFuture, join_all, select_ok};
use futures::stream::{FuturesUnordered, StreamExt};
use leasehold_model::election::{CandidacyId, Kept};
use leasehold_model::report::{MISSING_REPORTED_FOR, ManagerRole, ManagerStatus, MemberState, StoreMember};
use leasehold_model::{Address, ClusterName, Ttl};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long etcd may take to answer. It is short, because the command `status` must share its own timeout among all
/// managers.
const DEADLINE: Duration = Duration::from_millis(800);
/// How often a manager renews its key.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// The most managers that are read from one list.
const MAX_MANAGERS: i64 = 1024;

/// The roster of one cluster. It has its own connections, so that it delays neither the election nor a write.
#[derive(Debug)]
pub struct EtcdRoster {
    elections: EtcdElections,
    /// One connection for each configured endpoint. Members at other addresses are never contacted, so that they get no
    /// credentials.
    endpoints: Vec<EtcdConnection>,
    tokens: TokenEntry,
}

/// The value of a manager's key.
#[derive(serde::Serialize, serde::Deserialize)]
struct Listing {
    address: Address,
    http_port: u16,
}

async fn bounded<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| Err(Error::Unavailable(format!("etcd: no answer within {DEADLINE:?}")));
    timeout(DEADLINE, call).await.unwrap_or_else(late)
}

impl EtcdRoster {
    /// The roster of `cluster`. Connects when it is first used.
    ///
    /// # Errors
    /// As [`EtcdConnection::lazy`].
    pub fn new(options: &EtcdOptions, cluster: ClusterName) -> Result<Self, Error> {
        let single =
            |url: &String| EtcdConnection::lazy(EtcdOptions { endpoints: vec![url.clone()], ..options.clone() });
        let endpoints = options.endpoints.iter().map(single).collect::<Result<_, _>>()?;
        let elections = EtcdElections::new(EtcdConnection::lazy(options.clone())?, cluster);
        Ok(Self { elections, endpoints, tokens: TokenEntry::default() })
    }

    fn keys(&self) -> String {
        format!("{}managers/", prefix(&self.elections.cluster))
    }

    /// Keeps this manager's key alive. `lease` has the key's lease, and whether the key is known to be stored under it.
    async fn renew(&self, listing: &Listing, lease: &mut Option<(CandidacyId, bool)>) -> Result<(), Error> {
        if let Some((id, _)) = *lease
            && matches!(self.elections.keep_alive(id).await?, Kept::Gone)
        {
            *lease = None;
        }

        if lease.is_none() {
            let ttl = Ttl::from_duration(MISSING_REPORTED_FOR).expect("less than a day");
            let (id, _) = self.elections.join(ttl).await?;
            *lease = Some((id, false));
        }

        if let Some((id, false)) = *lease {
            let put = self.elections.connection.call(|mut client| async move {
                let value = serde_json::to_vec(listing).expect("an address is text");
                let key = format!("{}{}", self.keys(), listing.address);
                client.put(key, value, Some(PutOptions::new().with_lease(id.0))).await
            });
            put.await.map_err(repeatable)?;
            *lease = Some((id, true));
        }
        Ok(())
    }

    /// Calls all endpoints at once and takes the first success, so that a member that hangs costs no time.
    async fn on_any_endpoint<'a, T, F>(&'a self, call: impl Fn(&'a EtcdConnection) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let calls: Vec<_> = self.endpoints.iter().map(call).map(Box::pin).collect();
        bounded(select_ok(calls)).await.map(|(answer, _)| answer)
    }

    async fn revoke(&self, lease: CandidacyId) -> Result<(), Error> {
        let revoked = self.on_any_endpoint(|connection| async move {
            EtcdElections::new(connection.clone(), self.elections.cluster.clone()).leave(lease).await
        });
        revoked.await
    }

    async fn addresses(&self, keys: &str) -> Result<Vec<Address>, Error> {
        Ok(self.places(keys).await?.into_iter().map(|place| place.address).collect())
    }

    /// The managers under `keys`, oldest first.
    async fn places(&self, keys: &str) -> Result<Vec<Place>, Error> {
        let read = move |mut client: etcd_client::Client| async move {
            let oldest_first = GetOptions::new().with_sort(SortTarget::Create, SortOrder::Ascend);
            client.get(keys, Some(oldest_first.with_prefix().with_limit(MAX_MANAGERS))).await
        };
        let found = self.on_any_endpoint(|connection| connection.read(read)).await?;
        found.kvs().iter().map(Place::read).collect()
    }

    /// Probes one endpoint with a linearizable read, which needs a quorum but no special right. It also returns the id
    /// of the member that answered.
    async fn probe(&self, connection: &EtcdConnection) -> (StoreMember, Option<u64>) {
        let read = connection.call(|mut client| async move { client.get(self.keys(), None).await });
        let (state, id) = match timeout(DEADLINE, read).await {
            Ok(Ok(read)) => (MemberState::Healthy, read.header().map(ResponseHeader::member_id)),
            Ok(Err(failed)) if failed.is_no_leader() => (MemberState::NoLeader, None),
            Ok(Err(_)) | Err(_) => (MemberState::Unavailable, None),
        };
        (StoreMember { name: None, endpoint: connection.endpoint(), state }, id)
    }

    /// The members as etcd lists them. Without the list, endpoints are shown without names.
    async fn listed_members(&self) -> Vec<Member> {
        let list = |mut client: etcd_client::Client| async move { client.member_list().await };
        match self.on_any_endpoint(|connection| connection.read(list)).await {
            Ok(list) => list.members().to_vec(),
            Err(error) => {
                tracing::warn!(%error, "etcd did not list its members");
                Vec::new()
            }
        }
    }
}

#[async_trait]
impl Roster for EtcdRoster {
    async fn announce(&self, address: &Address, http_port: u16, stop: BoxFuture<'static, ()>) {
        let listing = Listing { address: address.clone(), http_port };
        let mut lease = None;
        let keep_listed = async {
            loop {
                if let Err(error) = self.renew(&listing, &mut lease).await {
                    tracing::warn!(%error, "this manager's entry for `status` was not renewed; trying again");
                }
                sleep(RENEW_EVERY).await;
            }
        };
        tokio::select! {
            () = keep_listed => {}
            () = stop => {}
        }

        let Some((id, _)) = lease else { return };
        if let Err(error) = self.revoke(id).await {
            tracing::warn!(%error, "this manager's entry was not removed: `status` reports it as missing for a while");
        }
    }

    async fn http_port(&self, address: &Address) -> Result<Option<u16>, Error> {
        let read = move |mut client: etcd_client::Client| async move {
            client.get(format!("{}{address}", self.keys()), None).await
        };
        let found = self.on_any_endpoint(|connection| connection.read(read)).await?;
        let listing = found.kvs().first().and_then(|pair| serde_json::from_slice::<Listing>(pair.value()).ok());
        Ok(listing.map(|listing| listing.http_port))
    }

    async fn managers(&self) -> Result<Vec<ManagerStatus>, Error> {
        let queue = self.elections.queue();
        let keys = self.keys();
        let (queued, mut missing) = tokio::try_join!(self.addresses(&queue), self.addresses(&keys))?;
        missing.retain(|address| !queued.contains(address));

        let mut managers = Vec::new();
        for address in queued {
            let role = if managers.is_empty() { ManagerRole::Leader } else { ManagerRole::Standby };
            managers.push(ManagerStatus { address, role });
        }
        for address in missing {
            managers.push(ManagerStatus { address, role: ManagerRole::Missing });
        }
        Ok(managers)
    }

    async fn list_join_tokens(&self, tokens: &JoinTokens) -> Result<(), Error> {
        self.tokens.renew(&self.elections, tokens).await
    }

    async fn unlist_join_tokens(&self) -> Result<(), Error> {
        let Some(lease) = self.tokens.take().await else { return Ok(()) };
        self.revoke(lease).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokens>, Error> {
        join_tokens::read(&self.elections, MAX_MANAGERS).await
    }

    async fn members(&self) -> Vec<StoreMember> {
        let probes = join_all(self.endpoints.iter().map(|connection| self.probe(connection)));
        let (mut members, listed) = tokio::join!(probes, self.listed_members());

        // Give each probed endpoint its member's name, and add the members that no configured endpoint leads to.
        for listed in listed {
            let name = Some(listed.name().to_owned());
            let urls = listed.client_urls();
            let probed = members.iter_mut().find(|(member, id)| match id {
                Some(id) => *id == listed.id(),
                None => urls.contains(&member.endpoint),
            });
            if let Some((member, _)) = probed {
                member.name = name;
            } else {
                let member = StoreMember { name, endpoint: urls.join(","), state: MemberState::Unchecked };
                members.push((member, Some(listed.id())));
            }
        }
        members.into_iter().map(|(member, _)| member).collect()
    }

    async fn outage(&self) -> Option<String> {
        let mut probes: FuturesUnordered<_> = self.endpoints.iter().map(|connection| self.probe(connection)).collect();
        let mut troubles = Vec::new();
        let mut cause = "etcd has no quorum, or cannot be reached";
        while let Some((member, _)) = probes.next().await {
            // One healthy member proves that there is a quorum. There is no outage then, and `?` returns `None`.
            let trouble = member.trouble()?;
            troubles.push(trouble);
            if member.state == MemberState::NoLeader {
                cause = "etcd has no quorum";
            }
        }

        troubles.sort();
        Some(format!("{cause}: {}. No manager can lead until a majority of the members is back", troubles.join("; ")))
    }
}
