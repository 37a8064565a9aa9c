//! The router's copy of the routing table, and the tasks that keep it fresh.
//!
//! The *refresher* asks for the table when somebody wants it: one request at a time however many calls ask, and no more often
//! than its pace allows. The *follower* watches for changes and comes back with back-off when the watch ends. Both hand what
//! they hear to [`Tables::accept`]. While no manager answers the last table stays: it is advisory anyway.
//!
//! Until a leader has answered, a third task asks all managers for the last table that they know.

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

/// The least time between two warnings of another cluster's manager.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// How long managers must refuse the credentials of a router that has a table before that is final. It outlasts a
/// failover during which another cluster's manager answers at one of our addresses.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(30);

/// Where an agent's calls go, by one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    /// The agent's shard.
    pub shard: ShardId,
    /// The owner that may admit work, and its epoch; `None` while there is none.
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

    /// The owner's life and epoch: what changes when the shard changes hands.
    pub(super) fn hold(&self) -> Option<Hold> {
        self.owner.as_ref().map(|(owner, epoch)| (owner.executor, *epoch))
    }
}

pub(super) type Hold = (ExecutorId, ShardEpoch);

/// The table in use; the tasks behind it end with it.
pub(super) struct Tables {
    /// One for all tasks: who leads is learned once.
    pub(super) managers: Managers,
    table: watch::Sender<Option<Arc<RoutingTable>>>,
    /// The same table with its members, and when a manager last sent it. It changes before `table` does.
    routing: RwLock<Option<(Routing, Instant)>>,
    /// Set while the managers refuse this router's credentials for good.
    pub(super) rejected: watch::Sender<Option<Refusal>>,
    /// Why there is no first table, if a certificate is the cause.
    pub(super) certificate_refused: watch::Sender<Option<CallError>>,
    pub(super) hosts: Hosts,
    wanted: Notify,
    /// Told each time that `routing` is set.
    pub(super) received: Notify,
    metrics: Arc<RouterMetrics>,
    /// Whose tables are used, if that was said.
    cluster: Option<ClusterName>,
    doubt: Duration,
    /// Since when only older tables were heard.
    doubted: Mutex<Option<Instant>>,
    /// Whether no manager answered lately.
    away: AtomicBool,
    /// Whether the table in use came from a manager that need not lead. It changes under the lock of `table`.
    stale: AtomicBool,
    /// Told each time that a watch could not be opened.
    watch_failed: Notify,
    /// Whether a watch is open.
    watched: AtomicBool,
    /// When another cluster's table was last warned of.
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
        self.away.load(Ordering::Relaxed)
    }

    pub(super) fn is_stale(&self) -> bool {
        self.stale.load(Ordering::Relaxed)
    }

    /// Whether `executor` is reached through a tunnel.
    pub(super) fn is_tunnelled(&self, executor: ExecutorId) -> bool {
        let routing = self.routing.read().unwrap_or_else(PoisonError::into_inner);
        routing.as_ref().is_some_and(|(routing, _)| routing.members.tunnels.contains_key(&executor))
    }

    /// Without a manager the table cannot show that a tunnel moved. This then gives `named` and each other gateway in turn.
    pub(super) fn gateway_to_try(&self, named: &Address, turn: u32) -> Option<Address> {
        let stale = self.lacks_leader() || !self.watched.load(Ordering::Relaxed);
        let (routing, _) = self.routing().filter(|_| stale)?;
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
        let strangers = self.warned.lock().unwrap_or_else(PoisonError::into_inner).is_some();
        match (self.table.borrow().is_some(), strangers) {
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

    /// Waits until the table names an owner of `agent` that `accepts` likes.
    pub(super) async fn owner(&self, agent: &AgentId, accepts: impl Fn(Hold) -> bool) {
        let mut table = self.subscribe();
        let named = table.wait_for(|table| {
            let located = table.as_ref().and_then(|table| Located::within(table, agent));
            located.and_then(|located| located.hold()).is_some_and(&accepts)
        });
        if named.await.is_err() {
            // The sender lives in `self`, so this cannot be; waiting for ever is what "no such owner" means.
            std::future::pending::<()>().await;
        }
    }

    /// Takes a table that was heard. An older one of another manager process is used once nothing else was heard for the time of
    /// doubt: so two managers that both answer cannot make the table flap, and a restored store is not held against anybody for long.
    fn accept(&self, routing: Routing) -> Heard {
        let heard = Arc::clone(&routing.table);
        if self.away.swap(false, Ordering::Relaxed) {
            info!(manager = %heard.manager, revision = heard.revision.0, "a manager answers again");
        }
        let mut doubted = self.doubted.lock().unwrap_or_else(PoisonError::into_inner);
        let mut judgement = Heard::Nothing;
        let expected = self.cluster.as_ref().is_none_or(|cluster| *cluster == heard.cluster);
        self.table.send_if_modified(|known| {
            judgement = if expected { judge(known.as_deref(), &heard) } else { Heard::Foreign };
            let was_stale = judgement != Heard::Foreign && self.stale.swap(false, Ordering::Relaxed);
            if judgement == Heard::Older {
                let since = *doubted.get_or_insert_with(Instant::now);
                if was_stale || since.elapsed() >= self.doubt {
                    judgement = Heard::News;
                }
            }
            if judgement == Heard::News
                && let Some(before) = known.replace(Arc::clone(&heard))
            {
                self.hosts.follow(&before, &heard);
            }
            if !judgement.is_of_no_use() && known.as_ref().is_some_and(|known| known.revision == heard.revision) {
                *self.routing.write().unwrap_or_else(PoisonError::into_inner) = Some((routing, Instant::now()));
                self.received.notify_waiters();
            }
            judgement == Heard::News
        });
        match judgement {
            Heard::News => {
                *doubted = None;
                self.metrics.table(heard.revision.0);
                debug!(manager = %heard.manager, revision = heard.revision.0, "routing table changed");
            }
            Heard::Nothing => *doubted = None,
            Heard::Older => {
                info!(manager = %heard.manager, revision = heard.revision.0, "an older routing table is not used yet");
            }
            Heard::Foreign => self.warn_of(&heard),
        }
        judgement
    }

    /// W14: takes a stale table if there is none, or an older stale one. It never replaces what a leader has sent.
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

    fn warn_of(&self, foreign: &RoutingTable) {
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        *warned = Some(Instant::now());
        let ours = self.cluster().map(|cluster| cluster.to_string());
        let (cluster, manager) = (&foreign.cluster, &foreign.manager);
        warn!(%cluster, %manager, ours, "a manager of another cluster answers at an address of ours; its routing table is not used. If ours was renamed, mend cluster.name or restart this process");
    }
}

/// Ends the tasks when the router goes.
pub(super) struct Tasks([JoinHandle<()>; 3]);

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

/// Starts the tasks on the present tokio runtime.
pub(super) fn start(
    managers: Managers,
    settings: &RouterSettings,
    metrics: Arc<RouterMetrics>,
) -> (Arc<Tables>, Tasks) {
    let each = u32::try_from(managers.count()).unwrap_or(u32::MAX);
    let tables = Arc::new(Tables {
        managers: managers.deadline(settings.refresh_timeout.saturating_mul(each)),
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
        doubted: Mutex::default(),
        away: AtomicBool::new(false),
        stale: AtomicBool::new(false),
        watch_failed: Notify::new(),
        watched: AtomicBool::new(false),
        warned: Mutex::default(),
    });
    let refresher = Refresher { tables: Arc::clone(&tables), settings: settings.clone() };
    let follower = Follower { tables: Arc::clone(&tables), settings: settings.clone() };
    let without_leader = start_without_leader(Arc::clone(&tables));
    (tables, Tasks([tokio::spawn(refresher.run()), tokio::spawn(follower.run()), tokio::spawn(without_leader)]))
}

/// Asks for a stale table after each failed watch, whose back-off sets the pace. Ends once a leader has sent a table.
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

struct Refresher {
    tables: Arc<Tables>,
    settings: RouterSettings,
}

impl Refresher {
    async fn run(self) {
        // How many refreshes in a row brought nothing new: a shard without an owner keeps its callers asking, for a lease if need be.
        let mut vain = 0_u32;
        loop {
            let rested = Instant::now();
            self.tables.wanted.notified().await;
            let begun = Instant::now();
            if begun - rested >= self.settings.back_off_most {
                vain = 0;
            }
            match self.tables.managers.routing().await {
                Ok(table) => {
                    let heard = self.tables.accept(table);
                    vain = if heard == Heard::News { 0 } else { vain.saturating_add(1) };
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
                    if !self.tables.away.swap(true, Ordering::Relaxed) {
                        warn!(%error, "no manager answers; the last routing table stays in use");
                    }
                    vain = vain.saturating_add(1);
                    self.tables.metrics.refreshed("no_manager");
                }
            }
            let RouterSettings { refresh_pace, back_off_most, .. } = self.settings;
            sleep_until(begun + doubled(refresh_pace, vain, back_off_most).max(refresh_pace)).await;
        }
    }
}

struct Follower {
    tables: Arc<Tables>,
    settings: RouterSettings,
}

impl Follower {
    async fn run(self) {
        let mut failures = 0_u32;
        // Since when, and how often, the credentials were refused without a watch in between.
        let mut refused = None;
        loop {
            match self
                .tables
                .managers
                .watch_routing(Pace::AtOnce)
                .await
                .map(|updates| tables(self.noting_failures(updates)))
            {
                Ok(stream) => {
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
                        self.note_refusal(refusal, refused.get_or_insert((Instant::now(), 0)));
                    } else if error.is_certificate_refused() && self.tables.table.borrow().is_none() {
                        self.tables.certificate_refused.send_replace(Some(error));
                    }
                }
            }
            sleep(back_off(failures, self.settings.watch_first, self.settings.watch_most, rand::random())).await;
            failures = failures.saturating_add(1);
        }
    }

    fn noting_failures(&self, updates: Updates) -> Updates {
        let tables = Arc::clone(&self.tables);
        Box::pin(updates.inspect_ok(move |update| {
            if let Update::Failures(failures) = update.update() {
                failures.iter().for_each(|failure| tables.hosts.note(*failure));
            }
        }))
    }

    /// Tries the next manager. The refusal is final once each has had its turn.
    fn note_refusal(&self, refusal: Refusal, (since, times): &mut (Instant, usize)) {
        *times += 1;
        self.tables.managers.pass_over();
        let patient = self.tables.table.borrow().is_some() && since.elapsed() < REFUSAL_PATIENCE;
        if *times >= self.tables.managers.count() && !patient {
            self.tables.rejected.send_replace(Some(refusal));
        }
    }

    /// Follows one watch to its end; true if it brought anything of use. Also ends it when a refresh heard of another manager
    /// process, and when it brings what is older than the table in use: that manager's leadership is over, whether or not it knows.
    async fn follow(&self, mut stream: Routings) -> bool {
        let mut used = self.tables.subscribe();
        let mut mine = None;
        loop {
            tokio::select! {
                item = stream.next() => match item {
                    Some(Ok(routing)) => {
                        let manager = routing.table.manager;
                        if self.tables.accept(routing).is_of_no_use() {
                            self.tables.managers.pass_over();
                            return false;
                        }
                        mine = Some(manager);
                    }
                    Some(Err(_)) | None => return mine.is_some(),
                },
                changed = used.changed() => {
                    let current = used.borrow_and_update().as_ref().map(|table| table.manager);
                    if changed.is_err() || (mine.is_some() && current != mine) {
                        return mine.is_some();
                    }
                }
            }
        }
    }
}
