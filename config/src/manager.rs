//! Configuration of `shard-manager`.

use crate::key::Key;
use crate::keys;
use crate::kind::{self, StorageUrl};
use crate::leadership::Leadership;
use crate::reader::{Read, Reader};
use crate::sections::{Lease, Limits, Listen, Log};
use crate::show::ShownValue;
use crate::{Configuration, failover, membership, placement, service, witness};
use leasehold_model::{ClusterName, ShardCount};
use std::time::Duration;

/// The configuration of `shard-manager serve`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerConfig {
    /// `cluster.name`.
    pub cluster: ClusterName,
    /// `cluster.shard_count`.
    pub shard_count: ShardCount,
    /// `[lease]`.
    pub lease: Lease,
    /// `[rebalance]`.
    pub rebalance: Rebalance,
    /// `store.url`.
    pub store: StorageUrl,
    /// `[leadership]`. It is `Some` if the store is etcd, or PostgreSQL with `leadership.standbys`.
    pub leadership: Option<Leadership>,
    /// `[listen]`.
    pub listen: Listen,
    /// `[limits]`.
    pub limits: Limits,
    /// `[log]`.
    pub log: Log,
    /// `[membership]`.
    #[doc(hidden)]
    pub membership: leasehold_model::membership::Settings,
    /// `rebalance.by` and `rebalance.load_warning`.
    #[doc(hidden)]
    pub placement: leasehold_model::plan::Settings,
    /// `[witness]`, if `witness.managers` is set.
    #[doc(hidden)]
    pub witnesses: Option<leasehold_model::witness::Terms>,
    /// `leadership.demotion_time`. `None` if it is empty, or if the store is not PostgreSQL.
    pub demotion_time: Option<Duration>,
    /// `leadership.check_join_tokens`.
    pub check_join_tokens: bool,
    /// `cluster.service`, if it names a service.
    pub service: Option<leasehold_model::ServiceName>,
    /// Whether `cluster.service` is `*`.
    #[doc(hidden)]
    pub accepts_any_service: bool,
}

impl ManagerConfig {
    /// Whether `store.url` has its default value.
    #[must_use]
    pub fn has_built_in_store(&self) -> bool {
        keys::STORE_URL.is_default(&self.store, kind::shared_storage)
    }
}

/// `[rebalance]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rebalance {
    /// If no shard has an owner when an executor registers, the leader waits this long for more executors. Otherwise
    /// the first executor would get every shard. At most 10 s.
    pub settle: Duration,
    /// How many shards may be moving at once to balance the executors.
    pub max_moves_per_pass: u32,
}

impl Configuration for ManagerConfig {
    const BINARY: &'static str = "shard-manager";

    fn keys() -> &'static [&'static Key] {
        keys::MANAGER
    }
}

impl Read for ManagerConfig {
    fn read(reader: &mut Reader) -> Self {
        let cluster = reader.checked(&keys::CLUSTER_NAME, ClusterName::new);
        let shard_count = reader.value(&keys::SHARD_COUNT, crate::executor::shard_count);
        let lease = Lease::read(reader);
        let rebalance =
            Rebalance { settle: reader.duration(&keys::SETTLE), max_moves_per_pass: reader.whole(&keys::MAX_MOVES) };
        let store = reader.shared_storage(&keys::STORE_URL);
        if store == StorageUrl::Memory {
            reader.warnings.push("store.url is memory: the shard map is forgotten when the process ends".into());
        }
        let listen = Listen::read(reader, &keys::MANAGER_GRPC, &keys::MANAGER_HTTP);
        let leadership = Leadership::read(reader, &store, listen, &lease);
        let limits = Limits::read(reader);
        let demotion_time = failover::demotion_time(reader, &store);
        Self {
            cluster,
            shard_count,
            lease,
            rebalance,
            store,
            leadership,
            listen,
            limits,
            log: Log::read(reader),
            membership: membership::read(reader),
            placement: placement::read(reader),
            witnesses: witness::read(reader, demotion_time),
            demotion_time,
            check_join_tokens: reader.value(&keys::CHECK_JOIN_TOKENS, kind::yes),
            service: service::read(reader),
            accepts_any_service: service::accepts_any(reader),
        }
    }

    fn derived(&self) -> Vec<ShownValue> {
        self.lease.shown_of_manager()
    }
}
