//! Does the I/O for [`leasehold_model::contact`], which decides whether this unit serves or steps aside.
//!
//! `rounds` renews the unit's row and reads the others, and `probes` tries their ports. Neither waits for the other.

mod probes;
mod rounds;

pub(super) use probes::Dialers;

use super::Plan;
use crate::serve::replica::ReplicaProcess;
use crate::unit::Statuses;
use leasehold_actors::manager::HostingUnit;
use leasehold_config::StandbyGrpc;
use leasehold_model::Tick;
use leasehold_model::contact::{self, CopyPort, Greeting, Mandate, Note, UnitId, Verdict};
use leasehold_model::status::ClusterStatus;
use leasehold_persistence::election::ClusterValues;
use leasehold_rpc::greeting::Greeter;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// U6: what `status` says of a cluster without `--peers`.
const NO_PEERS: &str = "every unit is a manager, since --peers is not set: shards go out of service within a lease when \
    the database is away, each unit's manager keeps database sessions, and an asynchronous failover of the database can \
    give a shard two owners; see docs/run/deployment.md";
/// How often the unit looks whether a probe or a round is due.
const STEP: Duration = Duration::from_millis(100);
/// Of a longer time between two steps, only this much counts: the unit itself stood still.
const LONGEST_STEP: Duration = Duration::from_millis(500);
/// How long a stop waits for the row's removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(200);
/// The most units and copies that `status` names.
const MAX_PROBLEMS: usize = 16;

/// This unit's place among the others.
pub(super) struct Contact {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    id: UnitId,
    values: Arc<ClusterValues>,
    has_witnesses: bool,
    ignores_links: bool,
    state: Mutex<State>,
    verdict: watch::Sender<Verdict>,
    mandate: watch::Sender<Mandate>,
    /// Set once the application is started.
    statuses: OnceLock<Arc<Statuses>>,
}

struct State {
    core: contact::Contact,
    now: Tick,
    stepped_at: Instant,
}

impl Contact {
    /// It allows nothing before [`Self::start`].
    pub fn new(plan: &Plan) -> Self {
        let config = &plan.manager.config;
        let open = config
            .leadership
            .as_ref()
            .filter(|it| plan.place.runs_manager() && it.standby_grpc == StandbyGrpc::Redirect);
        let note = Note {
            // Making the plan has checked it.
            manager: open.and_then(|it| it.reached_at(config.listen.grpc).ok()),
            name: Some(plan.place.port(0).1),
            is_worker: plan.options.worker,
            ignores_links: plan.options.ignore_broken_links,
            copies: plan.application_ports().map(|(_, address)| CopyPort { address, is_open: false }).collect(),
            ..Note::default()
        };
        let id = UnitId::from(format!("{:016x}", rand::random::<u64>()));
        let core = contact::Contact::new(Arc::clone(&id), note, plan.place.peers.clone());
        let verdict = core.verdict(Tick::ZERO);
        let shared = Shared {
            id,
            values: Arc::clone(&plan.values),
            has_witnesses: plan.manager.witnesses.is_some(),
            ignores_links: plan.options.ignore_broken_links,
            state: Mutex::new(State { core, now: Tick::ZERO, stepped_at: Instant::now() }),
            mandate: watch::Sender::new(verdict.mandate),
            verdict: watch::Sender::new(verdict),
            statuses: OnceLock::new(),
        };
        Self { shared: Arc::new(shared), tasks: JoinSet::new() }
    }

    pub fn host(&self) -> Arc<dyn HostingUnit> {
        self.shared.clone()
    }

    pub fn mandate(&self) -> watch::Receiver<Mandate> {
        self.shared.mandate.subscribe()
    }

    pub fn verdict(&self) -> watch::Receiver<Verdict> {
        self.shared.verdict.subscribe()
    }

    /// Begins, once the unit's `manager` answers probes.
    pub fn start(&mut self, plan: &Plan, manager: Option<&ReplicaProcess>, dialers: Dialers) {
        self.tasks.spawn(rounds::run(Arc::clone(&self.shared), !plan.has_one_store()));
        self.tasks.spawn(probes::run(Arc::clone(&self.shared), manager.map(|it| it.status.clone()), dialers));
    }

    /// Tells the others from now on how the application is doing.
    pub fn watch_application(&self, statuses: Arc<Statuses>) {
        self.shared.statuses.get_or_init(|| statuses);
    }

    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        let removed = timeout(REMOVAL_TIMEOUT, self.shared.values.remove_unit(&self.shared.id)).await;
        if !matches!(removed, Ok(Ok(()))) {
            tracing::debug!(?removed, "this unit's row stays until another unit removes it");
        }
    }
}

impl Shared {
    /// Uses the core, and passes on what it has decided.
    fn step<T>(&self, work: impl FnOnce(&mut contact::Contact, Tick) -> T) -> T {
        let State { core, now, stepped_at } = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let last = std::mem::replace(stepped_at, Instant::now());
        *now = now.plus((*stepped_at - last).min(LONGEST_STEP));
        let (result, verdict) = (work(core, *now), core.verdict(*now));
        if verdict != *self.verdict.borrow() {
            self.mandate.send_if_modified(|mandate| std::mem::replace(mandate, verdict.mandate) != verdict.mandate);
            log_change(&self.verdict.send_replace(verdict.clone()), &verdict);
        }
        result
    }
}

fn log_change(before: &Verdict, after: &Verdict) {
    match &after.not_ready {
        why if *why == before.not_ready => {}
        Some(why) => tracing::error!("{why}"),
        None => tracing::info!("this unit may lead and take shards from now on"),
    }
    if let (None, Some(why)) = (&before.why_yield, &after.why_yield) {
        tracing::error!(why, "this unit's manager yields; check the network between the units");
    }
}

impl Greeter for Shared {
    fn greet(&self, greeting: Greeting) -> Greeting {
        self.step(|core, now| {
            let sender = Arc::clone(&greeting.from);
            core.greeted(now, greeting);
            core.greeting(now, sender)
        })
    }
}

impl HostingUnit for Shared {
    /// These problems block no restart: a stray laptop must not halt a rollout.
    fn add_to(&self, status: &mut ClusterStatus) {
        status.notes.extend((!self.has_witnesses).then(|| NO_PEERS.to_owned()));
        let mut problems = self.step(|core, now| core.problems(now));
        // An executor that reaches the leader has said the same.
        problems.retain(|problem| !status.troubles.iter().any(|it| it.contains(problem)));
        // A note leaves the exit code as it is in 0.1.4.
        let list = if self.ignores_links { &mut status.notes } else { &mut status.troubles };
        list.extend(problems.into_iter().take(MAX_PROBLEMS));
    }
}
