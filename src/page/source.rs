//! Gets the page's data from the leader, if this process leads. Otherwise it says why there is none, and who leads.

use leasehold_actors::manager::{ManagerFront, ManagerHandle};
use leasehold_model::Address;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::report::{ManagerStatus, StoreMember};
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_persistence::election::Roster;
use leasehold_rpc::blocking;
use leasehold_rpc::manager::Manager;
use serde::Serialize;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long the leader may take for a report.
const DEADLINE: Duration = Duration::from_secs(5);

/// This manager, with the address at which it serves gRPC.
pub enum Source {
    /// The only manager.
    Local(ManagerHandle, String),
    /// One of several.
    Replica(ManagerFront, Arc<dyn Roster>, Address),
}

/// The part of a report that comes from the store, not from the leader.
#[derive(Default)]
pub(super) struct Peers {
    pub managers: Vec<ManagerStatus>,
    pub store_members: Vec<StoreMember>,
    /// Why nothing may be restarted, if the reason is that no other executor or unit could take the shards.
    pub only_taker: Option<String>,
}

/// Why this manager has no report.
#[derive(Debug, Clone, Serialize)]
pub(super) struct NoReport {
    pub reason: String,
    /// `host:port` of the leader's page.
    pub leader_http: Option<Address>,
}

impl fmt::Display for NoReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        if let Some(address) = &self.leader_http {
            write!(f, " Its HTTP address is {address}.")?;
        }
        Ok(())
    }
}

impl Source {
    pub(super) fn address(&self) -> &str {
        match self {
            Self::Local(_, address) => address,
            Self::Replica(.., address) => address.as_str(),
        }
    }

    pub(super) fn leader(&self) -> Result<ManagerHandle, CallError> {
        match self {
            Self::Local(handle, _) => Ok(handle.clone()),
            Self::Replica(front, ..) => Ok(front.leadership()?.handle.clone()),
        }
    }

    /// The leader, if it is known and is another process.
    pub(super) fn other_leader(&self) -> Option<Address> {
        let Err(CallError::Refused(Refusal::NotLeader { leader })) = self.leader() else { return None };
        leader.filter(|leader| leader.as_str() != self.address())
    }

    /// The other managers and the store's members, or why no report can be had.
    pub(super) async fn peers(&self) -> Result<Peers, NoReport> {
        if let Self::Local(handle, _) = self {
            return self.answer(handle.check()).await.map(|()| Peers::default());
        }
        let report = self.report().await?;
        let peers = |report: ClusterStatus| Peers {
            only_taker: if report.only_taker.is_some() { report.restart_blocker(None) } else { None },
            managers: report.managers,
            store_members: report.store_members,
        };
        // Freeing the rest of a large report takes milliseconds, so it must not happen on this thread.
        Ok(blocking::if_large(report.executors.len(), move || peers(report)).await)
    }

    /// The report of `status`. With standbys this asks every member of the store.
    pub(super) async fn report(&self) -> Result<ClusterStatus, NoReport> {
        let report = match self {
            Self::Local(handle, _) => handle.status(Detail::Full),
            Self::Replica(front, ..) => front.status(Detail::Full),
        };
        self.answer(report).await
    }

    /// Why `manager` should not be restarted now, if there is a reason.
    pub(super) async fn restart_blocker(&self, manager: &Address) -> Option<String> {
        let Self::Replica(front, ..) = self else { return Some("this cluster has only one manager".to_owned()) };
        let late = |_| Some(format!("the managers were not listed within {DEADLINE:?}"));
        timeout(DEADLINE, front.restart_blocker(manager)).await.unwrap_or_else(late)
    }

    async fn answer<T>(&self, question: impl Future<Output = Result<T, CallError>>) -> Result<T, NoReport> {
        let mut leader_http = None;
        let reason = match timeout(DEADLINE, question).await {
            Ok(Ok(answer)) => return Ok(answer),
            // The last leader that this process saw may be the process itself, from before it lost the leadership. Do
            // not name that one.
            Ok(Err(CallError::Refused(Refusal::NotLeader { leader: Some(leader) })))
                if leader.as_str() != self.address() =>
            {
                leader_http = self.http_address(&leader).await;
                format!("This manager is a standby: {leader} leads.")
            }
            Ok(Err(CallError::Refused(Refusal::NotLeader { .. }))) => {
                "No leader is known. Executors serve their shards until their leases end.".to_owned()
            }
            Ok(Err(CallError::Refused(Refusal::StoreUnavailable { why }))) => format!("No leader is known: {why}."),
            Ok(Err(error)) => format!("The cluster's state is unknown: {error}."),
            Err(_) => format!("The cluster's state is unknown: the leader did not answer within {DEADLINE:?}."),
        };
        Err(NoReport { reason, leader_http })
    }

    /// Where `manager` serves HTTP, if the store says so.
    pub(super) async fn http_address(&self, manager: &Address) -> Option<Address> {
        let Self::Replica(_, roster, _) = self else { return None };
        let port = roster.http_port(manager).await;
        let port = port.inspect_err(|error| tracing::debug!(%error, "the leader's HTTP port is unknown")).ok()??;
        let (host, _) = manager.as_str().rsplit_once(':')?;
        format!("{host}:{port}").parse().ok()
    }
}
