//! A manager that stores what gateways tell it. Tests decide when it reaps, and whom it does not hear.

use async_trait::async_trait;
use futures::{StreamExt, future};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::{
    Beat, BeatAnswer, Gateway, Join, Joined, Member, Members, Routing, TunnelRecord, TunnelState,
};
use leasehold_model::message::{Owner, Route, RoutingTable};
use leasehold_model::routing::{Pace, Update};
use leasehold_model::{Address, ManagerId, Revision, ShardEpoch, Ttl};
use leasehold_rpc::routing::{LastRouting, Updates};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

pub const HEARTBEAT: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub struct State {
    revision: u64,
    pub members: Members,
    /// Hosts whose calls fail.
    pub cut_off: BTreeSet<&'static str>,
    /// It does not lead, and gives out its table as stale.
    pub stands_by: bool,
    /// It knows no tunnels.
    pub old: bool,
    /// What gateways said, such as `g1 joins` or `g1 claims e0#1`.
    pub heard: Vec<String>,
}

impl State {
    pub fn reap(&mut self, host: &str) {
        let Members { gateways, tunnels } = self.members.clone();
        for (id, _) in gateways.iter().filter(|(_, gateway)| gateway.address == address(host)) {
            self.members.gateways.remove(id);
            for (executor, record) in tunnels.iter().filter(|(_, record)| record.holder() == Some(*id)) {
                let state = TunnelState::Departed { since_ms: 0, ended: false };
                self.members.tunnels.insert(*executor, TunnelRecord { state, ..record.clone() });
            }
        }
    }

    /// Executor number N owns shard N.
    fn routing(&self) -> Routing {
        let owners = self.members.tunnels.iter().map(|(executor, record)| Owner {
            executor: *executor,
            name: record.name.clone(),
            address: record.address.clone().unwrap_or_else(|| address("nowhere")),
        });
        let owners: Vec<_> = owners.collect();
        let table = RoutingTable {
            cluster: "test".parse().unwrap(),
            manager: ManagerId::from_u128(1),
            revision: Revision(self.revision),
            routes: (0..).take(owners.len()).map(|at| Route::Owned(at, ShardEpoch::new(1).unwrap())).collect(),
            owners,
        };
        Routing { members: Arc::new(self.members.clone()), ..Arc::new(table).into() }
    }
}

pub fn address(host: &str) -> Address {
    format!("{host}:1").parse().unwrap()
}

/// The manager as `host` reaches it.
#[derive(Clone, Default)]
pub struct Manager {
    pub state: watch::Sender<State>,
    pub host: &'static str,
}

impl Manager {
    pub fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut result = None;
        self.state.send_modify(|state| {
            state.revision += 1;
            result = Some(change(state));
        });
        result.unwrap()
    }

    /// What it has heard since this was last asked.
    pub fn heard(&self) -> Vec<String> {
        self.change(|state| std::mem::take(&mut state.heard))
    }

    fn reach(&self) -> Result<(), CallError> {
        if self.state.borrow().cut_off.contains(self.host) {
            Err(CallError::unreachable("cut off"))
        } else if self.state.borrow().stands_by {
            Err(Refusal::NotLeader { leader: None }.into())
        } else {
            Ok(())
        }
    }
}

#[async_trait]
impl leasehold_rpc::manager::Manager for Manager {
    async fn routing(&self) -> Result<Routing, CallError> {
        self.reach().map(|()| self.state.borrow().routing())
    }

    async fn last_routing(&self) -> Result<LastRouting, CallError> {
        Ok(LastRouting { routing: self.state.borrow().routing(), age: Duration::ZERO })
    }

    async fn watch_routing(&self, _: Pace) -> Result<Updates, CallError> {
        if self.state.borrow().stands_by {
            return Err(Refusal::NotLeader { leader: None }.into());
        }
        let (states, host) = (WatchStream::new(self.state.subscribe()), self.host);
        Ok(states
            .filter(move |state| future::ready(!state.cut_off.contains(host)))
            .map(|it| Ok(Update::Table(it.routing()).into()))
            .boxed())
    }

    async fn join_gateway(&self, Join { gateway, address, peer_hash, .. }: Join) -> Result<Joined, CallError> {
        self.reach()?;
        self.change(|state| {
            if state.old {
                return Err(Refusal::UnknownMethod { what: "gateway membership".into() }.into());
            }
            let (membership, liveness) = (Revision(state.revision), Ttl::from_ms(30_000).unwrap());
            let row = Gateway { address, membership, key_hash: peer_hash, peer_hash, liveness, leaving: false };
            state.members.gateways.insert(gateway, row);
            state.heard.push(format!("{} joins", self.host));
            Ok(Joined { membership, heartbeat: HEARTBEAT })
        })
    }

    async fn beat_gateway(&self, Beat { member, leaving, notices }: Beat) -> Result<BeatAnswer, CallError> {
        self.reach()?;
        self.change(|state| {
            let row = state.members.gateways.get_mut(&member.gateway).filter(|row| row.membership == member.membership);
            row.ok_or(Refusal::UnknownExecutor)?.leaving = leaving;
            for notice in notices {
                let record = state.members.tunnels.get_mut(&notice.executor).unwrap();
                if notice.ended && record.accepts_clean_up(notice.number) {
                    (record.number, record.state) = (notice.number, TunnelState::Departed { since_ms: 0, ended: true });
                } else if !notice.ended && record.accepts_opening(notice.number) {
                    (record.number, record.state) = (notice.number, TunnelState::Held(member.gateway));
                    record.address = Some(address(self.host));
                }
                let verb = if notice.ended { "clears" } else { "claims" };
                state.heard.push(format!("{} {verb} {}#{}", self.host, record.name, notice.number));
            }
            Ok(BeatAnswer { unknown: Vec::new(), revision: Revision(state.revision), heartbeat: HEARTBEAT })
        })
    }

    async fn leave_gateway(&self, _: Member) -> Result<(), CallError> {
        if self.reach().is_err() {
            future::pending::<()>().await;
        }
        self.change(|state| {
            state.reap(self.host);
            state.heard.push(format!("{} leaves", self.host));
        });
        Ok(())
    }
}
