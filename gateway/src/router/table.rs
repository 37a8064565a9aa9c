//! The router's copy of the routing table, and the three tasks that keep it fresh.
//!
//! - The *watcher* receives changes from the leader, and opens a new watch with back-off when one ends.
//! - The *refresher* asks for the table when a call wants a fresh one. It makes one request at a time however many
//!   calls ask, and pauses between requests.
//! - Until a leader has answered, a third task asks all managers for the last table that they know. Such a table is
//!   called *stale*.
//!
//! The first two hand each table to [`Tables::accept`]. While no manager answers, the last table stays in use. That is
//! safe, because the table is only advice.

use super::RouterSettings;
use super::hosts::Hosts;
use super::metrics::RouterMetrics;
use super::policy::back_off;
use futures::{StreamExt, TryStreamExt};
use leasehold_model::backoff::doubled;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::Routing;
use leasehold_model::message::{Owner, RoutingTable};
use leasehold_model::routing::{Heard, judge, shard_of};
use leasehold_model::routing::{Pace, Update};
use leasehold_model::{Address, AgentId, ClusterName, ExecutorId, ShardCount, ShardEpoch, ShardId};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::routing::{LastRouting, Routings, Updates, tables};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info, warn};

/// The least time between two warnings that a manager of another cluster has answered.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// A router that has a table gives up only after the managers have refused its credentials for this long. During a
/// failover, a manager of another cluster may briefly answer at one of our addresses, and its refusals must not stop
/// the router.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(30);

/// An agent's shard and its owner, according to one routing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    /// The agent's shard.
    pub shard: ShardId,
    /// The shard's owner and its epoch. `None` while the shard is unassigned or is being handed over.
    pub owner: Option<(Owner, ShardEpoch)>,
}

impl Located {
    /// Finds `agent` in `table`; `None` if the table has no shard at all.
    #[must_use]
    pub fn within(table: &RoutingTable, agent: &AgentId) -> Option<Self> {
        let count = u32::try_from(table.routes.len()).ok().and_then(|count| ShardCount::new(count).ok())?;
        let shard = shard_of(agent, count);
        Some(Self { shard, owner: table.owner(shard).map(|(owner, epoch)| (owner.clone(), epoch)) })
    }

    /// The shard's owner and epoch, if it has an owner.
    pub(super) fn ownership(&self) -> Option<Ownership> {
        self.owner.as_ref().map(|(owner, epoch)| (owner.executor, *epoch))
    }
}

/// An owner's id and its epoch. The pair changes whenever the shard changes hands.
pub(super) type Ownership = (ExecutorId, ShardEpoch);

/// The table in use, and the state that the router shares with the three tasks.
pub(super) struct Tables {
    /// All tasks use this one client, so that they find the leader only once.
    pub(super) managers: Managers,
    table: watch::Sender<Option<Arc<RoutingTable>>>,
    /// The same table with its members, and when a manager last sent it. It changes before `table` does.
    routing: RwLock<Option<(Routing, Instant)>>,
    /// Set while the managers refuse this router's credentials for good.
    pub(super) rejected: watch::Sender<Option<Refusal>>,
    /// Why there is no first table, if a certificate is the cause.
    pub(super) certificate_refused: watch::Sender<Option<CallError>>,
    pub(super) hosts: Hosts,
    /// Wakes the refresher.
    wanted: Notify,
    /// Notified each time that [`Self::accept`] sets `routing`.
    pub(super) received: Notify,
    metrics: Arc<RouterMetrics>,
    /// The cluster whose tables are used, if one is configured.
    cluster: Option<ClusterName>,
    /// How long older tables must keep arriving before one replaces the table in use.
    doubt: Duration,
    /// Since when only older tables have arrived.
    only_older_since: Mutex<Option<Instant>>,
    /// Set when a refresh fails, and cleared when a leader's table arrives.
    lacks_leader: AtomicBool,
    /// Whether the table in use is stale: a manager supplied it before any leader had answered. This flag changes under
    /// the lock of `table`.
    stale: AtomicBool,
    /// Notified each time that a watch could not be opened.
    watch_failed: Notify,
    /// Whether a watch is open.
    watched: AtomicBool,
    /// When the last warning about another cluster's table was logged.
    warned: Mutex<Option<Instant>>,
}

impl Tables {
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Arc<RoutingTable>>> {
        self.table.subscribe()
    }

    pub(super) fn routing(&self) -> Option<(Routing, Instant)> {
        self.routing.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn lacks_leader(&self) -> bool {
        self.lacks_leader.load(Ordering::Relaxed)
    }

    pub(super) fn is_stale(&self) -> bool {
        self.stale.load(Ordering::Relaxed)
    }

    /// Whether `executor` is reached through a tunnel.
    pub(super) fn is_tunnelled(&self, executor: ExecutorId) -> bool {
        let routing = self.routing.read().unwrap_or_else(PoisonError::into_inner);
        routing.as_ref().is_some_and(|(routing, _)| routing.members.tunnels.contains_key(&executor))
    }

    /// Chooses the gateway for retry number `turn` of a call through a tunnel. `named` is the gateway that holds the
    /// tunnel according to the table.
    ///
    /// Without a manager, the table cannot show that a tunnel has moved, so the retries cycle through `named` and all
    /// other gateways. Returns `None` while the table is kept up to date.
    pub(super) fn gateway_to_try(&self, named: &Address, turn: u32) -> Option<Address> {
        let is_up_to_date = !self.lacks_leader() && self.watched.load(Ordering::Relaxed);
        if is_up_to_date {
            return None;
        }

        let (routing, _) = self.routing()?;
        let others = routing.members.gateways.iter().map(|(_, it)| &it.address).filter(|other| *other != named);
        std::iter::once(named).chain(others).cycle().nth(turn as usize).cloned()
    }

    /// The cluster that was configured, or else that of the table in use.
    pub(super) fn cluster(&self) -> Option<ClusterName> {
        self.cluster.clone().or_else(|| self.table.borrow().as_ref().map(|table| table.cluster.clone()))
    }

    pub(super) fn locate(&self, agent: &AgentId) -> Option<Located> {
        self.table.borrow().as_ref().and_then(|table| Located::within(table, agent))
    }

    /// Why no call can be routed yet.
    pub(super) fn not_ready(&self) -> Option<&'static str> {
        let saw_other_cluster = self.warned.lock().unwrap_or_else(PoisonError::into_inner).is_some();
        match (self.table.borrow().is_some(), saw_other_cluster) {
            (true, _) => None,
            (false, false) => Some("no manager has answered with a routing table yet"),
            (false, true) => {
                Some("only managers of another cluster have answered: check cluster.name and route.managers")
            }
        }
    }

    /// Asks for a refresh that begins after now, and does not wait for it.
    pub(super) fn refresh(&self) {
        self.wanted.notify_one();
    }

    /// Waits until the table names an owner of `agent` for which `accepts` returns true.
    pub(super) async fn wait_for_owner(&self, agent: &AgentId, accepts: impl Fn(Ownership) -> bool) {
        let mut table = self.subscribe();
        let named = table.wait_for(|table| {
            let located = table.as_ref().and_then(|table| Located::within(table, agent));
            located.and_then(|located| located.ownership()).is_some_and(&accepts)
        });
        if named.await.is_err() {
            // This cannot happen, because `self` owns the sender. Returning would claim that an owner was found.
            std::future::pending::<()>().await;
        }
    }

    /// Compares a table that a leader has sent with the table in use, and switches to it if it is newer.
    ///
    /// An older table from another manager process is used only once nothing else has arrived for the time `doubt`.
    /// So two managers that both answer cannot make the table flap, and the router still follows a restored store soon.
    fn accept(&self, routing: Routing) -> Heard {
        let heard = Arc::clone(&routing.table);
        if self.lacks_leader.swap(false, Ordering::Relaxed) {
            info!(manager = %heard.manager, revision = heard.revision.0, "a manager answers again");
        }

        let mut only_older_since = self.only_older_since.lock().unwrap_or_else(PoisonError::into_inner);
        let mut judgement = Heard::Nothing;
        let is_our_cluster = self.cluster.as_ref().is_none_or(|cluster| *cluster == heard.cluster);
        self.table.send_if_modified(|known| {
            judgement = if is_our_cluster { judge(known.as_deref(), &heard) } else { Heard::Foreign };
            let was_stale = judgement != Heard::Foreign && self.stale.swap(false, Ordering::Relaxed);
            if judgement == Heard::Older {
                let since = *only_older_since.get_or_insert_with(Instant::now);
                if was_stale || since.elapsed() >= self.doubt {
                    judgement = Heard::News;
                }
            }

            if judgement == Heard::News
                && let Some(before) = known.replace(Arc::clone(&heard))
            {
                self.hosts.follow(&before, &heard);
            }

            // An unchanged table is stored too, because the time of its arrival is the table's age.
            if !judgement.is_of_no_use() && known.as_ref().is_some_and(|known| known.revision == heard.revision) {
                *self.routing.write().unwrap_or_else(PoisonError::into_inner) = Some((routing, Instant::now()));
                self.received.notify_waiters();
            }
            judgement == Heard::News
        });

        match judgement {
            Heard::News => {
                *only_older_since = None;
                self.metrics.table(heard.revision.0);
                debug!(manager = %heard.manager, revision = heard.revision.0, "routing table changed");
            }
            Heard::Nothing => *only_older_since = None,
            Heard::Older => {
                info!(manager = %heard.manager, revision = heard.revision.0, "an older routing table is not used yet");
            }
            Heard::Foreign => self.warn_of(&heard),
        }
        judgement
    }

    /// Uses a stale table if the router has no table, or an older stale one. A stale table never replaces one that a
    /// leader has sent (W14).
    fn accept_stale(&self, LastRouting { routing, age }: LastRouting) {
        let heard = Arc::clone(&routing.table);
        if self.cluster().is_some_and(|cluster| cluster != heard.cluster) {
            return self.warn_of(&heard);
        }

        let is_taken = self.table.send_if_modified(|known| {
            if known.as_ref().is_some_and(|known| !self.is_stale() || known.revision >= heard.revision) {
                return false;
            }
            if let Some(before) = known.replace(Arc::clone(&heard)) {
                self.hosts.follow(&before, &heard);
            }
            let received = Instant::now().checked_sub(age).unwrap_or_else(Instant::now);
            *self.routing.write().unwrap_or_else(PoisonError::into_inner) = Some((routing, received));
            self.stale.store(true, Ordering::Relaxed);
            true
        });

        if is_taken {
            self.metrics.table(heard.revision.0);
            warn!(revision = heard.revision.0, ?age, "no leader answers; a stale routing table is used until one does");
        }
    }

    /// Warns that a manager of another cluster has answered, at most once in [`WARN_EVERY`].
    fn warn_of(&self, foreign: &RoutingTable) {
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        *warned = Some(Instant::now());

        let ours = self.cluster().map(|cluster| cluster.to_string());
        let cluster = &foreign.cluster;
        let manager = &foreign.manager;
        warn!(%cluster, %manager, ours, "a manager of another cluster answers at an address of ours; its routing table is not used. If ours was renamed, mend cluster.name or restart this process");
    }
}

/// Aborts the three tasks when the router is dropped.
pub(super) struct Tasks([JoinHandle<()>; 3]);

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

/// Creates the empty table, and starts its tasks on the current tokio runtime.
pub(super) fn start(
    managers: Managers,
    settings: &RouterSettings,
    metrics: Arc<RouterMetrics>,
) -> (Arc<Tables>, Tasks) {
    let manager_count = u32::try_from(managers.count()).unwrap_or(u32::MAX);
    let tables = Arc::new(Tables {
        managers: managers.deadline(settings.refresh_timeout.saturating_mul(manager_count)),
        table: watch::Sender::new(None),
        routing: RwLock::default(),
        rejected: watch::Sender::new(None),
        certificate_refused: watch::Sender::new(None),
        hosts: Hosts::default(),
        wanted: Notify::new(),
        received: Notify::new(),
        metrics,
        cluster: settings.cluster.clone(),
        doubt: settings.doubt,
        only_older_since: Mutex::default(),
        lacks_leader: AtomicBool::new(false),
        stale: AtomicBool::new(false),
        watch_failed: Notify::new(),
        watched: AtomicBool::new(false),
        warned: Mutex::default(),
    });

    let refresher = Refresher { tables: Arc::clone(&tables), settings: settings.clone() };
    let watcher = Watcher { tables: Arc::clone(&tables), settings: settings.clone() };
    let without_leader = start_without_leader(Arc::clone(&tables));
    let tasks = Tasks([tokio::spawn(refresher.run()), tokio::spawn(watcher.run()), tokio::spawn(without_leader)]);
    (tables, tasks)
}

/// Asks for a stale table after each failed watch, so the watcher's back-off sets the pace. Ends once a leader has sent
/// a table.
async fn start_without_leader(tables: Arc<Tables>) {
    loop {
        tables.watch_failed.notified().await;
        if tables.table.borrow().is_some() && !tables.is_stale() {
            return;
        }
        match tables.managers.last_routing().await {
            Ok(last) => tables.accept_stale(last),
            Err(error) => debug!(%error, "no manager gives a stale routing table"),
        }
    }
}

/// The task that asks for the table whenever a call wants a fresh one.
struct Refresher {
    tables: Arc<Tables>,
    settings: RouterSettings,
}

impl Refresher {
    async fn run(self) {
        // How many refreshes in a row brought nothing new. The pause grows with this number, because the callers of a
        // shard without an owner keep asking, possibly for as long as a lease lasts.
        let mut fruitless = 0_u32;
        loop {
            let idle_since = Instant::now();
            self.tables.wanted.notified().await;
            let begun = Instant::now();
            if begun - idle_since >= self.settings.back_off_most {
                fruitless = 0;
            }

            match self.tables.managers.routing().await {
                Ok(table) => {
                    let heard = self.tables.accept(table);
                    fruitless = if heard == Heard::News { 0 } else { fruitless.saturating_add(1) };
                    if heard.is_of_no_use() {
                        self.tables.managers.pass_over();
                    }
                    self.tables.metrics.refreshed(match heard {
                        Heard::News | Heard::Nothing => "answered",
                        Heard::Older => "older",
                        Heard::Foreign => "foreign",
                    });
                }
                Err(error) => {
                    if !self.tables.lacks_leader.swap(true, Ordering::Relaxed) {
                        warn!(%error, "no manager answers; the last routing table stays in use");
                    }
                    fruitless = fruitless.saturating_add(1);
                    self.tables.metrics.refreshed("no_manager");
                }
            }

            let RouterSettings { refresh_pace, back_off_most, .. } = self.settings;
            sleep_until(begun + doubled(refresh_pace, fruitless, back_off_most).max(refresh_pace)).await;
        }
    }
}

/// Since when and how often the managers have refused the router's credentials. A watch that opens resets this.
struct Refusals {
    since: Instant,
    count: usize,
}

/// The task that keeps a watch of the routing table open.
struct Watcher {
    tables: Arc<Tables>,
    settings: RouterSettings,
}

impl Watcher {
    async fn run(self) {
        let mut failures = 0_u32;
        let mut refused = None;
        loop {
            match self.tables.managers.watch_routing(Pace::AtOnce).await {
                Ok(updates) => {
                    let stream = tables(self.noting_failures(updates));
                    refused = None;
                    self.tables.rejected.send_replace(None);
                    self.tables.certificate_refused.send_replace(None);
                    self.tables.metrics.watch("begun");
                    self.tables.watched.store(true, Ordering::Relaxed);

                    if self.follow(stream).await {
                        failures = 0;
                    }

                    self.tables.metrics.watch("ended");
                    self.tables.watched.store(false, Ordering::Relaxed);
                }
                Err(error) => {
                    self.tables.metrics.watch("failed");
                    self.tables.watch_failed.notify_one();
                    if let CallError::Refused(refusal @ Refusal::BadCredential(_)) = error {
                        let refusals = refused.get_or_insert(Refusals { since: Instant::now(), count: 0 });
                        self.note_refusal(refusal, refusals);
                    } else if error.is_certificate_refused() && self.tables.table.borrow().is_none() {
                        self.tables.certificate_refused.send_replace(Some(error));
                    }
                }
            }

            sleep(back_off(failures, self.settings.watch_first, self.settings.watch_most, rand::random())).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Passes `updates` on, and records the failures of executors that they report.
    fn noting_failures(&self, updates: Updates) -> Updates {
        let tables = Arc::clone(&self.tables);
        Box::pin(updates.inspect_ok(move |update| {
            if let Update::Failures(failures) = update.update() {
                for failure in failures.iter() {
                    tables.hosts.note(*failure);
                }
            }
        }))
    }

    /// Counts a refusal of the router's credentials, and turns to the next manager. The refusal becomes final once
    /// there have been as many refusals as there are managers. If the router has a table, the refusals must also have
    /// lasted for [`REFUSAL_PATIENCE`].
    fn note_refusal(&self, refusal: Refusal, refusals: &mut Refusals) {
        refusals.count += 1;
        self.tables.managers.pass_over();

        let is_patient = self.tables.table.borrow().is_some() && refusals.since.elapsed() < REFUSAL_PATIENCE;
        if refusals.count >= self.tables.managers.count() && !is_patient {
            self.tables.rejected.send_replace(Some(refusal));
        }
    }

    /// Follows one watch until it ends. Returns whether it brought usable tables, and no unusable one.
    ///
    /// The watch is abandoned if it brings an older or a foreign table, or if a refresh brings the table of another
    /// manager process. The watched manager is then not our leader, whether or not it knows that.
    async fn follow(&self, mut stream: Routings) -> bool {
        let mut used = self.tables.subscribe();
        let mut watched_manager = None;
        loop {
            tokio::select! {
                item = stream.next() => match item {
                    Some(Ok(routing)) => {
                        let manager = routing.table.manager;
                        if self.tables.accept(routing).is_of_no_use() {
                            self.tables.managers.pass_over();
                            return false;
                        }
                        watched_manager = Some(manager);
                    }
                    Some(Err(_)) | None => return watched_manager.is_some(),
                },
                changed = used.changed() => {
                    let current = used.borrow_and_update().as_ref().map(|table| table.manager);
                    if changed.is_err() || (watched_manager.is_some() && current != watched_manager) {
                        return watched_manager.is_some();
                    }
                }
            }
        }
    }
}
