//! What a manager of several tells operators: the leader's status with the managers and the store, or what it knows without
//! a leader.

use super::ManagerFront;
use leasehold_model::Address;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::report::ManagerRole;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_rpc::manager::Manager;

impl ManagerFront {
    /// W8, C7: says who rides through and which witnesses fail, whether this process leads or not.
    pub(super) async fn full_status(&self) -> Result<ClusterStatus, CallError> {
        let (status, missing) = tokio::join!(self.cluster_status(), self.missing_witnesses());
        let riding = self.witness.as_ref().and_then(|witness| witness.riding_through());
        let cause = match status {
            Ok(mut status) => {
                // An extension runs on for some seconds after its executor is back with the leader.
                let riding = riding.filter(|_| !status.troubles.is_empty());
                missing.into_iter().chain(riding.map(|it| it.to_string())).for_each(|it| status.add_trouble(it));
                return Ok(status);
            }
            Err(CallError::Refused(Refusal::StoreUnavailable { why })) => why,
            Err(CallError::Refused(Refusal::NotLeader { leader: None })) if riding.is_some() => {
                "no manager has been elected".to_owned()
            }
            Err(error) => return Err(error),
        };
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

    /// Whether `leader` is another process, and no executor has had to ride through.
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
            // A leader that grants knows better than a probe from here.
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
        findings.problems.into_iter().for_each(|problem| status.add_trouble(problem));
        status.notes.extend(findings.notes);
        self.unit.iter().for_each(|unit| unit.add_to(&mut status));
        Ok(status)
    }

    /// Why `manager` should not be restarted now, if there is a reason. Witnesses answer this without a leader or a store.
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
        let missing = others.iter().find(|it| it.role == ManagerRole::Missing);
        let missing = missing.map(|it| format!("manager {} is missing", it.address));
        missing.or_else(|| others.is_empty().then(|| format!("{manager} is the only manager")))
    }
}
