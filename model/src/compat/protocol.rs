//! The released shapes of [`crate::protocol`]. Their fields are fixed, so later ones travel in structs beside them.

use super::follower_mark::kind_of;
use crate::host_report::HostReport;
use crate::ids::{Address, ClusterName, ExecutorId, ExecutorName, GrantSeq, ShardCount, ShardEpoch, ShardId};
use crate::membership::SecretHash;
use crate::message::{Condition, LeaseKey, Weight};
use crate::oplog_store::OplogStoreRef;
use crate::program::Program;
use crate::progress::{Advice, Progress};
use crate::protocol;
use crate::protocol::Ending;
use crate::quota::{QuotaGrant, QuotaReport};
use crate::set::{Claim, ShardSet};
use crate::time::Ttl;
use serde::{Deserialize, Serialize};

/// `Register`: an executor life introduces itself. Idempotent by `executor` (R34).
///
/// Kept for released programs. Its successor is [`crate::protocol::Registration`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Registration {
    /// The cluster it means to join.
    pub cluster: ClusterName,
    /// The shard count it was configured with, if it was.
    pub shard_count: Option<ShardCount>,
    /// How it maps keys to shards; must be [`crate::routing::HASH_SCHEME`].
    pub hash_scheme: String,
    /// This life.
    pub executor: ExecutorId,
    /// Stable across restarts.
    pub name: ExecutorName,
    /// Where managers and routers dial it.
    pub address: Address,
    /// Failure domain, if any.
    pub zone: Option<String>,
    /// Its share relative to others, `1..=1000`.
    pub weight: Weight,
    /// Its secret.
    pub lease_key: LeaseKey,
}

/// What an executor may add to its registration. The default adds nothing.
///
/// Kept for released programs. Its successor is [`crate::protocol::Registration`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct RegistrationExtras {
    /// The oplog store that it uses. An executor that names none is not checked.
    pub oplog_store: Option<OplogStoreRef>,
    /// The id that this process had before it lost its registration. Such a process takes the name from no other process.
    pub previous_life: Option<ExecutorId>,
    /// What its host cannot serve.
    pub report: HostReport,
    /// Its service and version.
    pub program: Program,
    /// Hash of its tunnel secret, if callers reach it through a tunnel. Only a follower may have one.
    pub tunnel_hash: Option<SecretHash>,
    /// What it can do for moves.
    pub progress: Option<Progress>,
}

/// `RenewShardLease`: an executor claims what it holds. Repeated, lost or doubled it is harmless (R12).
///
/// Kept for released programs. Its successor is [`crate::protocol::Renewal`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Renewal {
    /// Who.
    pub executor: ExecutorId,
    /// Its secret.
    pub lease_key: LeaseKey,
    /// What it holds.
    pub claim: Claim,
    /// The last grant that it heard from the manager named in the claim; 0 if none (R46).
    pub heard: GrantSeq,
    /// Epochs that storage has recorded above the ones this executor was told (R40).
    pub epoch_floors: Vec<(ShardId, ShardEpoch)>,
    /// How it is doing.
    pub condition: Condition,
}

/// `Deregister`: an executor gives everything back.
///
/// Kept for released programs. Its successor is [`crate::protocol::Deregistration`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Deregistration {
    /// Who.
    pub executor: ExecutorId,
    /// Its secret.
    pub lease_key: LeaseKey,
}

/// What travels beside a [`Renewal`].
///
/// Kept for released programs. Its successor is [`crate::protocol::Renewal`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct RenewalExtras {
    /// What the host cannot serve.
    pub report: HostReport,
    /// Its service and version.
    pub program: Program,
    /// What it uses and wants of quotas. `None` from an executor without quota support.
    pub quotas: Option<QuotaReport>,
    /// What it is loading and preparing, and its load.
    pub progress: Option<Progress>,
}

impl From<HostReport> for RenewalExtras {
    fn from(report: HostReport) -> Self {
        Self { report, ..Self::default() }
    }
}

/// The answer to a registration or a renewal: a set and the time for which it may be used.
///
/// Kept for released programs. Its successor is [`crate::protocol::Grant`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The full set.
    pub set: ShardSet,
    /// The time to live of the lease, counted by the executor from before it asked (R2).
    pub ttl: Ttl,
    /// Numbers this manager's grants to this executor, from 1; the next renewal names it (R46).
    pub seq: GrantSeq,
}

/// A grant with what travels beside it.
///
/// Kept for released programs. Its successor is [`crate::protocol::Grant`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Granted {
    /// The shard lease.
    pub grant: Grant,
    /// `None` if no resource is defined, the manager has no quotas, or the renewal had no report. Every name is unknown then.
    pub quotas: Option<QuotaGrant>,
    /// What the leader says about moves.
    pub advice: Option<Advice>,
}

impl Granted {
    /// Puts the two together.
    #[must_use]
    pub const fn new(grant: Grant, quotas: Option<QuotaGrant>) -> Self {
        Self { grant, quotas, advice: None }
    }
}

impl From<Grant> for Granted {
    fn from(grant: Grant) -> Self {
        Self::new(grant, None)
    }
}

impl From<(Registration, RegistrationExtras)> for protocol::Registration {
    fn from((registration, extras): (Registration, RegistrationExtras)) -> Self {
        let Registration { cluster, shard_count, hash_scheme, executor, name, address, zone, weight, lease_key } =
            registration;
        let RegistrationExtras { oplog_store, previous_life, report, program, tunnel_hash, progress } = extras;
        let kind = kind_of(executor);
        Self {
            cluster,
            shard_count,
            hash_scheme,
            executor,
            name,
            address,
            zone,
            weight,
            lease_key,
            kind,
            oplog_store,
            previous_life,
            report,
            program,
            tunnel_hash,
            progress,
            asks_witnesses: false,
            timeline: None,
        }
    }
}

impl From<protocol::Registration> for (Registration, RegistrationExtras) {
    fn from(it: protocol::Registration) -> Self {
        let protocol::Registration { cluster, shard_count, hash_scheme, executor, name, address, zone, .. } = it;
        let protocol::Registration {
            weight,
            lease_key,
            oplog_store,
            previous_life,
            report,
            program,
            tunnel_hash,
            progress,
            ..
        } = it;
        (
            Registration { cluster, shard_count, hash_scheme, executor, name, address, zone, weight, lease_key },
            RegistrationExtras { oplog_store, previous_life, report, program, tunnel_hash, progress },
        )
    }
}

impl From<(Renewal, RenewalExtras)> for protocol::Renewal {
    fn from((renewal, RenewalExtras { report, program, quotas, progress }): (Renewal, RenewalExtras)) -> Self {
        let Renewal { executor, lease_key, claim, heard, epoch_floors, condition } = renewal;
        Self {
            epoch_floors,
            condition,
            report,
            program,
            quotas,
            progress,
            ..Self::new(executor, lease_key, claim, heard)
        }
    }
}

impl From<protocol::Renewal> for (Renewal, RenewalExtras) {
    fn from(it: protocol::Renewal) -> Self {
        let protocol::Renewal {
            executor,
            lease_key,
            claim,
            heard,
            epoch_floors,
            condition,
            report,
            program,
            quotas,
            progress,
            ..
        } = it;
        (
            Renewal { executor, lease_key, claim, heard, epoch_floors, condition },
            RenewalExtras { report, program, quotas, progress },
        )
    }
}

impl From<Granted> for protocol::Grant {
    fn from(Granted { grant: Grant { set, ttl, seq }, quotas, advice }: Granted) -> Self {
        Self { quotas, advice, ..Self::new(set, ttl, seq) }
    }
}

impl From<protocol::Grant> for Granted {
    fn from(protocol::Grant { set, ttl, seq, quotas, advice, .. }: protocol::Grant) -> Self {
        Self { grant: Grant { set, ttl, seq }, quotas, advice }
    }
}

/// How a process of an earlier release has ended. It leaves with its quota totals, and a successor reports it without.
#[must_use]
pub const fn ending_of(quotas: Option<&QuotaReport>) -> Ending {
    if quotas.is_some() { Ending::Stop } else { Ending::Crash { interrupted: None } }
}
