//! Keeps a unit out of service while the network cuts it off from the other units.
//!
//! Any unit may get a request for any key, and must forward it to the key's owner. A unit can reach the database and
//! still be unable to reach the other units. The network may have split, or the unit may run on a laptop that was given
//! production's database URL. If such a unit led or held shards, requests would fail. So every unit does the following,
//! and decides only for itself:
//!
//! 1. It *probes* the ports of the other units' managers and applications ([`probes`]). The way to one port is a *link*,
//!    which counts as broken when its probes have failed for a while, or for most of a minute.
//! 2. In each *round*, it writes a *note* with the state of its links into its own row of the table `leasehold.units`, and
//!    reads the rows of the other live units ([`rounds`]).
//! 3. From all notes it works out the *serving group*: as a rule, the largest set of units that reach each other and the
//!    database. A unit outside that group *steps aside* until its links work again. No process has to restart.
//!
//! The result is the unit's [`Verdict`]. A unit that steps aside fails its health check, its application gives up its
//! shards, and its manager stays out of the election. The verdict's part for the manager is the [`Mandate`].
//!
//! The probe of a manager and its answer are both a [`Greeting`], which says when the serving group last reached the
//! database. So a unit that cannot reach the database learns whether the others still can. If they can, it steps aside.
//! If the outage hits all units, each keeps its last verdict.
//!
//! The decisions are made by the *core*, [`leasehold_model::contact::Contact`]. This module does its I/O, in separate
//! tasks for probes, rounds and [`logins`], so that none waits for another. A wrong verdict costs time and never correctness,
//! because leases and epochs decide who owns a shard.

mod logins;
mod probes;
mod rounds;

pub(super) use probes::Dialers;

use super::secret::{TokenFiles, WAIVED};
use super::{Plan, only_unit};
use crate::serve::replica::ReplicaProcess;
use crate::unit::Statuses;
use leasehold_actors::manager::HostingUnit;
use leasehold_config::StandbyGrpc;
use leasehold_gateway::UnitLinks;
use leasehold_model::contact::{self, CopyPort, Greeting, Mandate, Note, UnitId, Verdict};
use leasehold_model::status::ClusterStatus;
use leasehold_model::{Address, Tick};
use leasehold_persistence::election::ClusterValues;
use leasehold_rpc::greeting::Greeter;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// What `status` says of a cluster without `--peers`.
const NO_PEERS: &str = "every unit is a manager, since --peers is not set: shards go out of service within a lease when \
    the database is away or after a failover that has lost commits, and each unit's manager keeps database sessions; see \
    docs/deploy/units.md";
/// How often the unit checks whether a probe or a round is due.
const STEP: Duration = Duration::from_millis(100);
/// The most that the core's clock advances at once. A longer gap means that this process was paused, and that time must not
/// count against a link.
const LONGEST_STEP: Duration = Duration::from_millis(500);
/// How long a stopping unit waits for the database to remove its row.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(200);
/// The most problems of units and copies that `status` lists.
const MAX_PROBLEMS: usize = 16;
/// The size of a large probe. It is more than three packets of the usual 1,500 bytes hold.
const PADDING_BYTES: usize = 5000;

/// The bytes that make a probe large. They are random, so that no tunnel compresses them into a small packet.
fn padding() -> Vec<u8> {
    let mut padding = vec![0; PADDING_BYTES];
    rand::fill(padding.as_mut_slice());
    padding
}

/// Runs this unit's probes and rounds, and publishes its verdict.
pub(super) struct Contact {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

/// What the probes, the rounds and the manager's server share.
struct Shared {
    /// The key of this unit's row. Each run of a unit draws a new one.
    id: UnitId,
    /// The unit's session with the database.
    values: Arc<ClusterValues>,
    /// The files through which the unit's parts learn of the waiver.
    files: Arc<TokenFiles>,
    has_witnesses: bool,
    /// `--ignore-broken-links`.
    ignores_links: bool,
    state: Mutex<State>,
    verdict: watch::Sender<Verdict>,
    /// The verdict's mandate alone, so that other changes of the verdict do not wake the election.
    mandate: watch::Sender<Mandate>,
    /// How the application's copies are doing. It is unset until they have been started, and always for a worker.
    statuses: OnceLock<Arc<Statuses>>,
}

struct State {
    core: contact::Contact,
    /// The core's clock, which leaves out the time in which this process was paused.
    now: Tick,
    /// When `now` was last advanced.
    advanced_at: Instant,
}

impl State {
    fn advance_clock(&mut self) {
        let instant = Instant::now();
        let passed = instant - self.advanced_at;
        self.advanced_at = instant;
        self.now = self.now.plus(passed.min(LONGEST_STEP));
    }
}

/// The part of this unit's note that follows from its settings. The core adds what it observes.
fn first_note(plan: &Plan) -> Note {
    // Only a manager that redirects answers at its port while it is a standby, so no other manager is probed.
    let config = &plan.manager.config;
    let manager = match &config.leadership {
        Some(leadership) if plan.place.runs_manager() && leadership.standby_grpc == StandbyGrpc::Redirect => {
            // `Plan::make` has already checked this address.
            leadership.reached_at(config.listen.grpc).ok()
        }
        Some(_) | None => None,
    };

    let (_, first_port) = plan.place.port(0);
    Note {
        manager,
        name: Some(first_port),
        is_worker: plan.options.worker,
        ignores_links: plan.options.ignore_broken_links,
        copies: plan.application_ports().map(|(_, address)| CopyPort::closed(address)).collect(),
        ..Note::default()
    }
}

impl Contact {
    /// The first verdict lets the unit neither lead nor take shards. Only the rounds, after [`Self::start`], change that.
    pub fn new(plan: &Plan, files: &Arc<TokenFiles>) -> Self {
        let note = first_note(plan);
        let id = UnitId::from(format!("{:016x}", rand::random::<u64>()));
        let core = contact::Contact::new(Arc::clone(&id), note, plan.place.peers.clone());
        let verdict = core.verdict(Tick::ZERO);

        let shared = Shared {
            id,
            values: Arc::clone(&plan.values),
            files: Arc::clone(files),
            has_witnesses: plan.manager.config.witnesses.is_some(),
            ignores_links: plan.options.ignore_broken_links,
            state: Mutex::new(State { core, now: Tick::ZERO, advanced_at: Instant::now() }),
            mandate: watch::Sender::new(verdict.mandate),
            verdict: watch::Sender::new(verdict),
            statuses: OnceLock::new(),
        };
        Self { shared: Arc::new(shared), tasks: JoinSet::new() }
    }

    /// What the unit's manager calls to answer greetings, and to add broken links to `status`.
    pub fn host(&self) -> Arc<dyn HostingUnit> {
        self.shared.clone()
    }

    /// What the unit's gateway calls to share what it sees of the links.
    pub fn links(&self) -> Arc<dyn UnitLinks> {
        self.shared.clone()
    }

    pub fn mandate(&self) -> watch::Receiver<Mandate> {
        self.shared.mandate.subscribe()
    }

    pub fn verdict(&self) -> watch::Receiver<Verdict> {
        self.shared.verdict.subscribe()
    }

    /// Starts the rounds and the probes. The unit's `manager` must already run, since others probe it once they see the row.
    pub fn start(&mut self, plan: &Plan, manager: Option<&ReplicaProcess>, dialers: Dialers) {
        let managers_have_other_store = !plan.has_one_store();
        self.tasks.spawn(rounds::run(Arc::clone(&self.shared), managers_have_other_store));
        self.tasks.spawn(logins::run(Arc::clone(&self.shared)));

        let leader_status = manager.map(|manager| manager.status.clone());
        self.tasks.spawn(probes::run(Arc::clone(&self.shared), leader_status, plan.place.ip, dialers));
    }

    /// From now on, this unit's note says which copies of the application listen, and whether the application has been ready.
    pub fn watch_application(&self, statuses: Arc<Statuses>) {
        self.shared.statuses.get_or_init(|| statuses);
    }

    /// Ends the rounds and the probes, and removes this unit's row.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        let removed = timeout(REMOVAL_TIMEOUT, self.shared.values.remove_unit(&self.shared.id)).await;
        if !matches!(removed, Ok(Ok(()))) {
            tracing::debug!(?removed, "this unit's row stays until another unit removes it");
        }
    }
}

impl Shared {
    /// Calls `work` with the core and the current time, and then publishes the core's verdict.
    fn with_core<T>(&self, work: impl FnOnce(&mut contact::Contact, Tick) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.advance_clock();
        let now = state.now;

        let result = work(&mut state.core, now);

        // The lock is still held, so that an older verdict cannot overwrite a newer one.
        self.publish(&state.core.verdict(now));
        result
    }

    fn publish(&self, verdict: &Verdict) {
        if *verdict == *self.verdict.borrow() {
            return;
        }

        self.mandate.send_if_modified(|mandate| {
            let has_changed = *mandate != verdict.mandate;
            *mandate = verdict.mandate;
            has_changed
        });
        let before = self.verdict.send_replace(verdict.clone());
        log_change(&before, verdict);
    }
}

fn log_change(before: &Verdict, after: &Verdict) {
    if after.not_ready != before.not_ready {
        match &after.not_ready {
            Some(why) => tracing::error!("{why}"),
            None => tracing::info!("this unit may lead and take shards from now on"),
        }
    }

    if after.leader != before.leader
        && let Some(leader) = &after.leader
    {
        tracing::warn!(%leader, "this unit's manager has missed the leader, and takes it from the other managers' rows");
    }

    if before.why_yield.is_none()
        && let Some(why) = &after.why_yield
    {
        tracing::error!(why, "this unit's manager yields; check the network between the units");
    }
}

impl Greeter for Shared {
    /// Answers another unit's probe of this unit's manager.
    fn greet(&self, greeting: Greeting) -> Greeting {
        self.with_core(|core, now| {
            let sender = Arc::clone(&greeting.from);
            core.greeted(now, greeting);
            core.greeting(now, sender)
        })
    }
}

impl UnitLinks for Shared {
    fn is_aside(&self) -> bool {
        self.verdict.borrow().not_ready.is_some()
    }

    fn is_of_other_unit(&self, address: &Address) -> bool {
        self.with_core(|core, _| core.is_of_other_unit(address))
    }

    fn heard(&self, address: &Address) {
        self.with_core(|core, now| core.heard(now, address));
    }

    fn call_failed(&self, address: &Address) {
        self.with_core(|core, _| core.call_failed(address));
    }
}

impl HostingUnit for Shared {
    /// Adds the units' broken links to `status`. They do not affect whether `status` allows a restart. Otherwise a unit
    /// that somebody started on a laptop by mistake could halt a rollout.
    fn add_to(&self, status: &mut ClusterStatus) {
        self.with_core(|core, _| only_unit::protect(status, |address| core.unit_of_copy(address)));

        if !self.has_witnesses {
            status.notes.push(NO_PEERS.to_owned());
        }

        if self.files.is_waived() {
            status.notes.push(WAIVED.to_owned());
        }

        // An executor that has stepped aside tells the leader why, so its problem may be listed already.
        let mut problems = self.with_core(|core, now| core.problems(now));
        problems.retain(|problem| !status.troubles.iter().any(|trouble| trouble.contains(problem)));

        // Troubles change the exit code of `status`, and notes do not. With `--ignore-broken-links`, broken links are
        // only notes.
        let list = if self.ignores_links { &mut status.notes } else { &mut status.troubles };
        list.extend(problems.into_iter().take(MAX_PROBLEMS));
    }

    fn missed_leader(&self) -> Option<Address> {
        self.verdict.borrow().leader.clone()
    }
}
