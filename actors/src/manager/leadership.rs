//! A leadership: the parent of one `Leader` and one `Persistence`.
//!
//! The two share the committed state, so neither can go on without the other. When one fails, the other is stopped too, and a
//! new leadership loads the store. With standbys, the [`Election`](super::Election) resigns first. A manager that runs alone
//! restarts here, in [`start`].

use super::current_leader::{CurrentLeader, LeaderAccess};
use super::handle::ManagerHandle;
use super::history::{Recorded, SharedHistory};
use super::leader::Links;
use super::persistence::retry;
use super::{LEADER_MAILBOX, Leader, LeadershipEnd, ManagerContext, ManagerMetrics, Persistence, Running, Settings};
use crate::supervision::{self, FailedLeaderships, Failure, Kind};
use actix::AsyncContext;
use leasehold_model::ManagerId;
use leasehold_model::state::ClusterState;
use leasehold_model::timeline::ServerTimeline;
use leasehold_persistence::StateStore;
use leasehold_persistence::cluster::Error as StoreError;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

/// How a leadership ended: for a reason, or by the failure of one of its actors.
pub(super) type Outcome = Result<LeadershipEnd, Failure>;

/// What leaderships are made of. A manager that runs alone uses the same parts for all its leaderships.
pub(super) struct LeadershipParts {
    settings: Settings,
    store: Arc<dyn StateStore>,
    with: ManagerContext,
    history: watch::Sender<Recorded>,
    /// The `Leader` publishes its reason here. A failure publishes nothing.
    ended: watch::Sender<Option<LeadershipEnd>>,
}

/// A leadership whose actors run.
pub(super) struct Started {
    pub access: LeaderAccess,
    pub outcome: JoinHandle<Outcome>,
}

impl LeadershipParts {
    pub fn new(settings: Settings, store: Arc<dyn StateStore>, with: ManagerContext) -> Self {
        Self { settings, store, with, history: watch::Sender::default(), ended: watch::Sender::new(None) }
    }

    /// Takes over the store, and reads its state.
    pub async fn load(&self) -> Result<Arc<ClusterState>, StoreError> {
        let state = self.store.load(&self.settings.cluster, self.settings.shard_count).await?;
        let system = self.store.system();
        let timeline = self.store.timeline().await?.map(|number| ServerTimeline { system, number });
        Ok(Arc::new(state.read_from_server(timeline)))
    }

    /// Builds both actors on `state`, and starts them on the current `LocalSet`.
    pub fn start_actors(&self, state: Arc<ClusterState>) -> Result<Started, Failure> {
        let manager = ManagerId(uuid::Uuid::new_v4());
        tracing::info!(
            manager = %manager,
            cluster = %state.cluster,
            shard_count = state.shard_count.get(),
            revision = state.revision.0,
            executors = state.executors().len(),
            "took over the store"
        );

        self.history.send_modify(Recorded::begin_again);
        let persistence_context = supervision::context_with_capacity(LEADER_MAILBOX);
        let persistence = supervision::catch(Kind::Persistence, || {
            let store = Arc::clone(&self.store);
            Persistence::new(store, Arc::clone(&state), self.settings.store_patience, self.history.clone(), &self.with)
        })?;

        let leader_context = supervision::context_with_capacity(LEADER_MAILBOX);
        let leader = supervision::catch(Kind::Leader, || {
            let links = Links { persistence: persistence_context.address(), ended: self.ended.clone() };
            Leader::new(self.settings.clone(), manager, state, links, self.with.clone())
        })?;
        let access = leader.access(leader_context.address());

        let mut actors = JoinSet::new();
        actors.spawn_local(async {
            (Kind::Persistence, supervision::run(Kind::Persistence, persistence_context, || persistence).await)
        });
        actors.spawn_local(async { (Kind::Leader, supervision::run(Kind::Leader, leader_context, || leader).await) });

        let outcome = actix::spawn(supervise(actors, self.ended.subscribe(), self.with.metrics.clone()));
        Ok(Started { access, outcome })
    }

    /// Makes the handle through which servers reach the leadership behind `access`.
    pub fn handle(&self, access: LeaderAccess) -> ManagerHandle {
        ManagerHandle::new(access, SharedHistory(self.history.subscribe()))
    }
}

/// Waits until one of the two actors has stopped. After a failure, both are gone when this returns.
async fn supervise(
    mut actors: JoinSet<(Kind, Result<(), Failure>)>,
    ended: watch::Receiver<Option<LeadershipEnd>>,
    metrics: ManagerMetrics,
) -> Outcome {
    let Some(Ok((kind, result))) = actors.join_next().await else { return Ok(leader_is_gone()) };

    let reason = ended.borrow().clone();
    let Some(reason) = reason else {
        actors.shutdown().await;
        metrics.leads(false);
        return Err(result.err().unwrap_or_else(|| Failure::stopped_without_reason(kind)));
    };

    // The leader has published a reason, so the leadership was ending anyway and is not replaced. `Persistence` may
    // still finish its write.
    if let Err(failure) = result {
        failure.log_without_restart();
    }
    actix::spawn(async move {
        if let Some(Ok((_, Err(failure)))) = actors.join_next().await {
            failure.log_without_restart();
        }
    });
    Ok(reason)
}

/// Waits for the outcome of a leadership. It can be awaited on any thread.
pub(super) async fn wait_for(outcome: JoinHandle<Outcome>) -> Outcome {
    outcome.await.unwrap_or_else(|_| Ok(leader_is_gone()))
}

/// The end of a leadership whose runtime has shut down.
fn leader_is_gone() -> LeadershipEnd {
    LeadershipEnd::Lost("the leader is gone".to_owned())
}

/// Counts and logs the failure of a leadership that is replaced.
///
/// # Errors
/// Why the process must end instead.
pub(super) fn note_failure(
    failure: &Failure,
    failed: &mut FailedLeaderships,
    settings: &Settings,
    with: &ManagerContext,
) -> Result<(), String> {
    if !failed.allows_restart(with.clock.now()) {
        failure.log_without_restart();
        return Err(format!("too many leaderships have failed within a minute; {failure}"));
    }

    with.metrics.restarted(failure.kind);
    failure.log_restart(&settings.cluster, Duration::ZERO, 0);
    Ok(())
}

/// Starts a manager that runs alone: takes over the store, and starts the actors on the current `LocalSet`.
///
/// After a failure, a new leadership loads the same open store, and the handle follows it.
///
/// # Errors
/// What the store said: it belongs to somebody else, is corrupt, or was written with another shard count.
///
/// # Panics
/// At the third failed leadership within a minute. That panic is outside every actor, so it aborts a binary.
pub async fn start(
    settings: Settings,
    store: Arc<dyn StateStore>,
    with: ManagerContext,
) -> Result<Running, StoreError> {
    let parts = LeadershipParts::new(settings, store, with);
    let mut manager = LoneManager { parts, failed: FailedLeaderships::default() };

    let started = loop {
        let state = manager.parts.load().await?;
        match manager.parts.start_actors(state) {
            Ok(started) => break started,
            Err(failure) => manager.note_failure_or_panic(&failure),
        }
    };

    let handle = manager.parts.handle(started.access);
    let ended = manager.parts.ended.subscribe();
    actix::spawn(manager.replace_failed_leaderships(started.outcome, handle.downgrade()));
    Ok(Running { handle, ended })
}

/// The parent of the leaderships of a manager that has no standbys.
///
/// It keeps the store open between them. The open store finishes the writes under way before it runs a load, so the
/// next leadership sees them.
struct LoneManager {
    parts: LeadershipParts,
    failed: FailedLeaderships,
}

impl LoneManager {
    /// Returns when a leadership has ended for a reason, or when no handle is left.
    async fn replace_failed_leaderships(mut self, first: JoinHandle<Outcome>, current: Weak<CurrentLeader>) {
        let mut outcome = wait_for(first).await;

        while let Err(failure) = outcome {
            let Some(current) = current.upgrade() else {
                return self.end(LeadershipEnd::Lost(failure.to_string()));
            };
            if let Some(wanted) = current.wanted_end() {
                failure.log_without_restart();
                return self.end(wanted);
            }
            self.note_failure_or_panic(&failure);

            let state = match self.reload().await {
                Ok(state) => state,
                Err(why) => {
                    return self.end(LeadershipEnd::Lost(format!("{failure}; the store was not loaded again: {why}")));
                }
            };
            outcome = match self.parts.start_actors(state) {
                Ok(started) => {
                    current.replace(started.access);
                    drop(current);
                    wait_for(started.outcome).await
                }
                Err(failure) => Err(failure),
            };
        }
    }

    /// Loads the store, and retries for at most `store_patience`.
    async fn reload(&self) -> Result<Arc<ClusterState>, String> {
        let patience = self.parts.settings.store_patience;
        retry(Instant::now() + patience, patience, || self.parts.load()).await
    }

    fn note_failure_or_panic(&mut self, failure: &Failure) {
        if let Err(why) = note_failure(failure, &mut self.failed, &self.parts.settings, &self.parts.with) {
            // A program that embeds the manager may have no panic hook that aborts. So publish the end before the
            // panic.
            self.end(LeadershipEnd::Lost(why.clone()));
            panic!("{why}");
        }
    }

    fn end(&self, end: LeadershipEnd) {
        end.log();
        self.parts.ended.send_replace(Some(end));
    }
}
