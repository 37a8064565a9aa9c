//! The messages of the lease protocol.
//!
//! An executor joins with a [`Registration`], keeps its lease with [`Renewal`]s, and leaves with a [`Deregistration`].
//! The leader answers the first two with a [`Grant`]. A *life* is one registration, with its own id. The *host* is the
//! part of an executor that loads and serves shards.

use crate::follow::ExecutorKind;
use crate::holder::Life;
use crate::host_report::HostReport;
use crate::ids::{Address, ClusterName, ExecutorId, ExecutorName, GrantSeq, ShardCount, ShardEpoch, ShardId};
use crate::membership::SecretHash;
use crate::message::{Condition, LeaseKey, Weight};
use crate::oplog_store::OplogStoreRef;
use crate::problem::Problems;
use crate::program::Program;
use crate::progress::{Advice, Progress};
use crate::quota::{QuotaGrant, QuotaReport};
use crate::routing::HASH_SCHEME;
use crate::set::{Claim, ShardSet};
use crate::time::Ttl;
use crate::timeline::Timeline;
use crate::witness::Witnessing;
use std::collections::BTreeSet;
use std::time::Duration;

/// `Register`: an executor joins the cluster. Repeating it with the same `executor` changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Registration {
    /// The cluster it means to join.
    pub cluster: ClusterName,
    /// The shard count it was configured with, if it was.
    pub shard_count: Option<ShardCount>,
    /// How it maps keys to shards; must be [`crate::routing::HASH_SCHEME`].
    pub hash_scheme: String,
    /// The id of this life.
    pub executor: ExecutorId,
    /// Its name, which is stable across restarts.
    pub name: ExecutorName,
    /// Where managers and routers dial it.
    pub address: Address,
    /// Failure domain, if any.
    pub zone: Option<String>,
    /// Its share relative to others, `1..=1000`.
    pub weight: Weight,
    /// Its secret.
    pub lease_key: LeaseKey,
    /// How it gets its sets.
    pub kind: ExecutorKind,
    /// The oplog store that it uses. An executor that names none is not checked.
    pub oplog_store: Option<OplogStoreRef>,
    /// The id that this process had before it lost its registration. If set, it may not take the name from another
    /// process.
    pub previous_life: Option<ExecutorId>,
    /// What its host cannot serve.
    pub report: HostReport,
    /// Its service and version.
    pub program: Program,
    /// Hash of its tunnel secret, if callers reach it through a tunnel. Only a follower may have one.
    pub tunnel_hash: Option<SecretHash>,
    /// What it is loading and can prepare.
    pub progress: Option<Progress>,
    /// Whether it can call each witness at its own address.
    pub asks_witnesses: bool,
    /// The PostgreSQL timeline of the last grant to this process, in any life.
    pub timeline: Option<Timeline>,
}

impl Registration {
    /// A registration with only the required fields, and defaults for the others.
    #[must_use]
    pub fn new(cluster: ClusterName, life: Life, name: ExecutorName, address: Address) -> Self {
        Self {
            cluster,
            shard_count: None,
            hash_scheme: HASH_SCHEME.to_owned(),
            executor: life.executor,
            name,
            address,
            zone: None,
            weight: Weight::default(),
            lease_key: life.lease_key,
            kind: life.kind,
            oplog_store: None,
            previous_life: None,
            report: HostReport::default(),
            program: Program::of_this_release(),
            tunnel_hash: None,
            timeline: None,
            asks_witnesses: false,
            progress: None,
        }
    }
}

/// `RenewShardLease`: an executor lists what it holds, and asks for more time. Losing or duplicating one is harmless.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Renewal {
    /// The executor's id.
    pub executor: ExecutorId,
    /// Its secret.
    pub lease_key: LeaseKey,
    /// What it holds.
    pub claim: Claim,
    /// The last grant that it received from the manager named in the claim, or 0. It shows whether answers arrive.
    pub heard: GrantSeq,
    /// Shards for which storage has recorded a higher epoch than this executor was given, with that epoch.
    pub epoch_floors: Vec<(ShardId, ShardEpoch)>,
    /// How it is doing.
    pub condition: Condition,
    /// What its host cannot serve.
    pub report: HostReport,
    /// What its host needs an operator for.
    pub problems: Problems,
    /// Its service and version.
    pub program: Program,
    /// What it uses and wants of quotas. `None` from an executor without quota support.
    pub quotas: Option<QuotaReport>,
    /// What it is loading and preparing, and its load.
    pub progress: Option<Progress>,
    /// Whether it can call each witness at its own address.
    pub asks_witnesses: bool,
    /// The PostgreSQL timeline of its last grant.
    pub timeline: Option<Timeline>,
}

impl Renewal {
    /// A renewal that reports nothing but its claim.
    #[must_use]
    pub fn new(executor: ExecutorId, lease_key: LeaseKey, claim: Claim, heard: GrantSeq) -> Self {
        Self {
            executor,
            lease_key,
            claim,
            heard,
            epoch_floors: Vec::new(),
            condition: Condition::default(),
            report: HostReport::default(),
            problems: Problems::default(),
            program: Program::of_this_release(),
            quotas: None,
            timeline: None,
            asks_witnesses: false,
            progress: None,
        }
    }
}

/// `Deregister`: an executor gives everything back.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Deregistration {
    /// The executor's id.
    pub executor: ExecutorId,
    /// Its secret.
    pub lease_key: LeaseKey,
    /// Its final quota totals. Without them, the leader must assume that the executor has spent all the capacity that
    /// it held.
    pub quotas: Option<QuotaReport>,
    /// Whether it stopped or crashed.
    pub ending: Ending,
}

/// How a process came to leave.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Ending {
    /// It stopped cleanly.
    Stop,
    /// It has crashed. Either its lease holder (`shard-executor hold`) or the process that replaces it reports that.
    Crash {
        /// The shards that it was loading just then, if that is known.
        interrupted: Option<BTreeSet<ShardId>>,
    },
}

/// The answer to a registration or a renewal: a set and the time for which it may be used.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Grant {
    /// The full set.
    pub set: ShardSet,
    /// The time to live of the lease, counted by the executor from before it asked.
    pub ttl: Ttl,
    /// How soon the executor is to renew. It renews after a third of its lease if that is sooner, or if this is `None`.
    pub renew_after: Option<Duration>,
    /// Numbers this manager's grants to this executor, from 1. The next renewal repeats it in [`Renewal::heard`].
    pub seq: GrantSeq,
    /// `None` if no quota is defined, the manager has no quotas, or the renewal had no report. The executor then treats
    /// every quota as unknown.
    pub quotas: Option<QuotaGrant>,
    /// `None` if the host reports no progress.
    pub advice: Option<Advice>,
    /// The numbers of the host's problems that an operator has retried.
    pub retries: Vec<u64>,
    /// Who may extend the lease.
    pub witnessing: Witnessing,
    /// If set, the executor may go on serving shards of the set, but must start serving none. A leader sets it after a
    /// database failover.
    pub keep_only: bool,
    /// The timeline of the leader's PostgreSQL server. `None` with another store.
    pub timeline: Option<Timeline>,
}

impl Grant {
    /// A grant of only a set and a lease, with none of the optional parts.
    #[must_use]
    pub const fn new(set: ShardSet, ttl: Ttl, seq: GrantSeq) -> Self {
        Self {
            set,
            ttl,
            renew_after: None,
            seq,
            quotas: None,
            advice: None,
            retries: Vec::new(),
            witnessing: Witnessing::Off,
            keep_only: false,
            timeline: None,
        }
    }
}
