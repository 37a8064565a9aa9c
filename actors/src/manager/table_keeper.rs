//! Keeps the last routing table in a manager that does not lead, so that a gateway can start without a leader.
//!
//! A standby watches the leader's table, and a leader keeps its own when its leadership ends. A manager that starts without a
//! leader takes a copy from the other witnesses, so the table outlasts a restart of each manager in turn.

use super::front::LeaderStatus;
use futures::{StreamExt, future};
use leasehold_model::backoff::Backoff;
use leasehold_model::error::CallError;
use leasehold_model::membership::Routing;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::routing::Pace;
use leasehold_model::{Address, ClusterName};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::routing::{LastRouting, tables};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long each manager may take to answer.
const DEADLINE: Duration = Duration::from_secs(2);
/// The pauses before a watch is opened again.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The table that a [`TableKeeper`] has kept, and when it got that. Clones share it.
#[derive(Clone, Default)]
pub struct KeptTable(Arc<Mutex<Option<(LastRouting, Instant)>>>);

impl KeptTable {
    pub(super) fn get(&self) -> Option<LastRouting> {
        let (last, since) = self.0.lock().unwrap_or_else(abort_or_recover).clone()?;
        Some(LastRouting { age: last.age.saturating_add(since.elapsed()), ..last })
    }
}

/// Keeps a standby's copy of the routing table up to date.
pub struct TableKeeper {
    cluster: ClusterName,
    own: Address,
    witnesses: Vec<Address>,
    dialer: Dialer,
    table: KeptTable,
    hears_leader: watch::Sender<bool>,
}

impl TableKeeper {
    /// The keeper of the manager at `own`.
    #[must_use]
    pub fn new(cluster: ClusterName, own: Address, witnesses: Vec<Address>, dialer: Dialer) -> Self {
        Self { cluster, own, witnesses, dialer, table: KeptTable::default(), hears_leader: watch::Sender::new(false) }
    }

    /// A handle on the table that it keeps.
    #[must_use]
    pub fn table(&self) -> KeptTable {
        self.table.clone()
    }

    /// Whether the keeper has an open stream from a leader. The stream ends when the leader resigns or its process ends.
    #[must_use]
    pub fn hears_leader(&self) -> watch::Receiver<bool> {
        self.hears_leader.subscribe()
    }

    /// Keeps the table until the election ends.
    pub async fn run(self, mut status: watch::Receiver<LeaderStatus>) {
        let mut changed = Ok(());
        while changed.is_ok() {
            let now = status.borrow_and_update().clone();
            match now {
                LeaderStatus::Leading(leadership) => {
                    changed = status.changed().await;
                    match leadership.handle.routing().await {
                        Ok(routing) => self.keep(routing, Duration::ZERO),
                        Err(error) => tracing::warn!(%error, "the routing table of this leadership was not kept"),
                    }
                }
                LeaderStatus::Standby(leader) => {
                    changed = tokio::select! {
                        biased;
                        changed = status.changed() => changed,
                        never = self.follow(leader) => match never {},
                    };
                    self.hears_leader.send_replace(false);
                }
            }
        }
    }

    /// Watches the leader's table for ever. It asks the witnesses too, because a standby that is cut off from the store does
    /// not know who leads.
    async fn follow(&self, leader: Option<Address>) -> Infallible {
        let others = self.witnesses.iter().filter(|witness| Some(*witness) != leader.as_ref());
        let addresses: Vec<_> = leader.iter().chain(others).filter(|it| **it != self.own).cloned().collect();
        let Ok(count @ 1..) = u32::try_from(addresses.len()) else { return future::pending().await };
        let managers = Managers::dial(self.dialer.clone(), &addresses).deadline(DEADLINE * count);

        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        loop {
            if let Err(error) = self.watch(&managers, &mut backoff).await {
                tracing::debug!(%error, "this standby cannot watch the routing table");
            }
            self.hears_leader.send_replace(false);

            if self.table.get().is_none() {
                match managers.last_routing().await {
                    Ok(LastRouting { routing, age }) => self.keep(routing, age),
                    Err(error) => tracing::debug!(%error, "no other manager gives a routing table"),
                }
            }
            sleep(backoff.next(rand::random())).await;
        }
    }

    async fn watch(&self, managers: &Managers, backoff: &mut Backoff) -> Result<(), CallError> {
        let mut tables = tables(managers.watch_routing(Pace::AtOnce).await?);
        while let Some(routing) = tables.next().await.transpose()? {
            if routing.table.cluster != self.cluster {
                managers.pass_over();
                return Err(CallError::unreachable(format!("a manager of cluster {} answered", routing.table.cluster)));
            }

            self.keep(routing, Duration::ZERO);
            self.hears_leader.send_replace(true);
            backoff.reset();
        }
        Ok(())
    }

    fn keep(&self, routing: Routing, age: Duration) {
        if routing.table.cluster == self.cluster {
            let kept = (LastRouting { routing, age }, Instant::now());
            *self.table.0.lock().unwrap_or_else(abort_or_recover) = Some(kept);
        }
    }
}
