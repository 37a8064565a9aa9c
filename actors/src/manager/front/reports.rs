//! The status that a manager reports in distributed mode.
//!
//! With a leader, that is the leader's status together with the managers and the store's members. Without one, it is
//! what this manager knows as a witness. An executor *rides through* while witnesses extend its lease without a leader.

use super::ManagerFront;
use leasehold_model::Address;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::report::ManagerRole;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_rpc::manager::Manager;

impl ManagerFront {
    /// The full status. Whether this process leads or not, it says which executors ride through and which witnesses fail.
    pub(super) async fn full_status(&self) -> Result<ClusterStatus, CallError> {
        let (status, missing) = tokio::join!(self.cluster_status(), self.missing_witnesses());
        let riding = self.witness.as_ref().and_then(|witness| witness.riding_through());

        let cause = match status {
            Ok(mut status) => {
                // An extension stays valid for some seconds after its executor has reached the leader again. So
                // executors that ride through are listed only if the status has other troubles.
                let riding = if status.troubles.is_empty() { None } else { riding };
                for trouble in missing {
                    status.add_trouble(trouble);
                }
                if let Some(riding) = riding {
                    status.add_trouble(riding.to_string());
                }
                return Ok(status);
            }
            Err(CallError::Refused(Refusal::StoreUnavailable { why })) => why,
            Err(CallError::Refused(Refusal::NotLeader { leader: None })) if riding.is_some() => {
                "no manager has been elected".to_owned()
            }
            Err(error) => return Err(error),
        };

        // There is no status, so the refusal says what this witness knows.
        let count = self.witness.as_ref().and_then(|witness| witness.peers.as_ref()).map(|peers| peers.shard_count);
        let known: Vec<String> = match riding {
            Some(riding) => {
                let unserved = count.and_then(|count| riding.unserved(count));
                let stands = format!("nothing joins or moves: {cause}");
                [riding.to_string()].into_iter().chain(unserved).chain(missing).chain([stands]).collect()
            }
            None => {
                let unserved = count.map(|_| "no executor rides through on this witness".to_owned());
                [cause].into_iter().chain(unserved).chain(missing).collect()
            }
        };
        Err(Refusal::StoreUnavailable { why: known.join("; ") }.into())
    }

    /// Whether `leader` appears to be granting leases: it is another process, and no executor rides through on this
    /// witness.
    fn is_granting(&self, leader: &Address) -> bool {
        // The last leader that this process saw may be its own former leadership.
        self.witness.as_ref().is_none_or(|own| own.address != *leader && own.riding_through().is_none())
    }

    /// A sentence for each witness that does not answer. Empty if another manager is going to report.
    async fn missing_witnesses(&self) -> Vec<String> {
        let asker = match self.leadership() {
            Ok(_) => "the leader",
            Err(CallError::Refused(Refusal::NotLeader { leader: Some(it) })) if self.is_granting(&it) => {
                return Vec::new();
            }
            Err(_) => "this manager",
        };

        let Some(peers) = self.witness.as_ref().and_then(|witness| witness.peers.as_ref()) else { return Vec::new() };
        let missing = peers.missing().await.into_iter();
        missing.map(|(witness, error)| format!("witness {witness} does not answer {asker}: {error}")).collect()
    }

    /// The leader's status, the managers and the store's members.
    async fn cluster_status(&self) -> Result<ClusterStatus, CallError> {
        let status = async { self.leadership()?.handle.status(Detail::Full).await }.await;
        let Some(roster) = &self.roster else { return status };
        let mut status = match status {
            Ok(status) => status,
            // Another process leads and still grants. Send the caller there, and do not probe the store from here.
            Err(CallError::Refused(Refusal::NotLeader { leader: Some(leader) })) if self.is_granting(&leader) => {
                return Err(Refusal::NotLeader { leader: Some(leader) }.into());
            }
            Err(error) => {
                return Err(roster.outage().await.map_or(error, |why| Refusal::StoreUnavailable { why }.into()));
            }
        };

        let (managers, members, outage, mut findings) =
            tokio::join!(roster.managers(), roster.members(), roster.outage(), roster.findings());
        match (managers, outage) {
            (Ok(managers), _) => status.add_managers(managers),
            (Err(_), Some(outage)) => {
                findings.problems.retain(|problem| *problem != outage);
                status.block_restarts(&outage);
                status.troubles.insert(0, outage);
            }
            (Err(error), None) => status.add_trouble(format!("the managers cannot be listed: {error}")),
        }

        status.add_store_members(members);
        for problem in findings.problems {
            status.add_trouble(problem);
        }
        status.notes.extend(findings.notes);
        if let Some(unit) = &self.unit {
            unit.add_to(&mut status);
        }
        Ok(status)
    }

    /// Why `manager` should not be restarted now, if there is a reason. For a witness, this needs no leader and no store.
    pub async fn restart_blocker(&self, manager: &Address) -> Option<String> {
        let peers = self.witness.as_ref().and_then(|witness| witness.peers.as_ref());
        if let Some(peers) = peers.filter(|peers| peers.addresses().contains(manager)) {
            if peers.addresses().len() == 1 {
                return Some(format!("{manager} is the only witness"));
            }
            let (other, error) = peers.missing().await.into_iter().find(|(other, _)| *other != manager)?;
            return Some(format!("witness {other} does not answer: {error}"));
        }

        let managers = match self.roster.as_ref()?.managers().await {
            Ok(managers) => managers,
            Err(error) => {
                return Some(format!(
                    "{manager} is not in witness.managers, and the managers cannot be listed: {error}"
                ));
            }
        };

        let (own, others): (Vec<_>, Vec<_>) = managers.iter().partition(|it| it.address == *manager);
        if own.is_empty() {
            return Some(format!("no manager {manager} is known; `shard-manager status` lists their addresses"));
        }

        if let Some(missing) = others.iter().find(|it| it.role == ManagerRole::Missing) {
            return Some(format!("manager {} is missing", missing.address));
        }
        if others.is_empty() {
            return Some(format!("{manager} is the only manager"));
        }
        None
    }
}
