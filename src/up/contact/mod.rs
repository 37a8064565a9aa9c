//! Keeps a unit that has the database's URL, but no contact with the other units, from leading and from taking shards.
//!
//! In each round a unit renews its row, reads those of the live units, and probes their managers. `rules` says what follows, and
//! `patience` when. Without the database the last verdict stands.

mod patience;
mod rules;

use super::Plan;
use super::secret::{self, READ_EVERY};
use crate::serve::replica::ReplicaProcess;
use crate::unit::Clearance;
use leasehold_actors::manager::{LeaderStatus, Mandate};
use leasehold_config::StandbyGrpc;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::witness::Poll;
use leasehold_model::{Address, Ttl};
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::{ClusterValues, UnitRow};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::witness::{WitnessClient, Witnesses};
use patience::{Patience, Verdict};
use rules::{LiveUnit, Note};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const PROBE_TIMEOUT: Duration = Duration::from_millis(1800);
/// The shortest round: that of a unit which has news, or waits for its first verdict.
const SHORTEST_ROUND: Duration = Duration::from_millis(100);
/// The pause of such a unit after the database has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often the table may fail while the database works. Then the unit goes on without it, and tries seldom.
const MAX_FAILURES: u32 = 3;
const UNUSABLE_PAUSE: Duration = Duration::from_secs(30);
/// Above so many contacts, those that are not live are forgotten.
const MAX_CONTACTS: usize = 4096;
/// How long a stop waits for the row's removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(200);

/// This unit's place among the others.
pub(super) struct Contact {
    shared: Arc<Shared>,
    rounds: JoinSet<()>,
}

struct Shared {
    id: String,
    values: Arc<ClusterValues>,
    mandate: watch::Sender<Mandate>,
    clearance: watch::Sender<Clearance>,
    application_was_ready: AtomicBool,
}

impl Contact {
    /// It allows nothing before [`Self::start`].
    pub fn new(values: Arc<ClusterValues>) -> Self {
        let shared = Shared {
            id: format!("{:016x}", rand::random::<u64>()),
            values,
            mandate: watch::Sender::new(Mandate::StayOut),
            clearance: watch::Sender::new(Clearance::Pending),
            application_was_ready: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared), rounds: JoinSet::new() }
    }

    pub fn mandate(&self) -> watch::Receiver<Mandate> {
        self.shared.mandate.subscribe()
    }

    pub fn clearance(&self) -> watch::Receiver<Clearance> {
        self.shared.clearance.subscribe()
    }

    /// Begins the rounds, once the unit's `manager` answers probes.
    pub fn start(&mut self, plan: &Plan, manager: Option<&ReplicaProcess>, dialer: Dialer) {
        let config = &plan.manager.config;
        let is_open = config.leadership.as_ref().is_some_and(|it| it.standby_grpc == StandbyGrpc::Redirect);
        let rounds = Rounds {
            shared: Arc::clone(&self.shared),
            has_application: !plan.options.command.is_empty(),
            elects_elsewhere: !plan.has_one_store(),
            leader: manager.map(|it| it.status.clone()),
            client: Arc::new(WitnessClient::new(dialer)),
            note: Note { manager: manager.filter(|_| is_open).map(|it| it.address.clone()), ..Note::default() },
            contacts: BTreeSet::new(),
            probing: BTreeSet::new(),
            probes: JoinSet::new(),
            patience: Patience::default(),
            verdict: Verdict::Pending,
            failures: 0,
        };
        self.rounds.spawn(rounds.run());
    }

    /// Tells the others once `not_ready` finds nothing wrong with the application.
    pub fn await_readiness(&mut self, not_ready: Arc<dyn Fn() -> Option<String> + Send + Sync>) {
        let shared = Arc::clone(&self.shared);
        self.rounds.spawn(async move {
            while not_ready().is_some() {
                sleep(SHORTEST_ROUND).await;
            }
            shared.application_was_ready.store(true, Ordering::Relaxed);
        });
    }

    pub async fn stop(mut self) {
        self.rounds.shutdown().await;
        let removed = timeout(REMOVAL_TIMEOUT, self.shared.values.remove_unit(&self.shared.id)).await;
        if !matches!(removed, Ok(Ok(()))) {
            tracing::debug!(?removed, "this unit's row stays until another unit removes it");
        }
    }
}

struct Rounds {
    shared: Arc<Shared>,
    has_application: bool,
    /// Whether the managers have another store, so that they can work without this database.
    elects_elsewhere: bool,
    leader: Option<watch::Receiver<LeaderStatus>>,
    client: Arc<WitnessClient>,
    note: Note,
    /// The units with which it has had contact.
    contacts: BTreeSet<String>,
    probing: BTreeSet<String>,
    probes: JoinSet<(String, bool)>,
    patience: Patience,
    verdict: Verdict,
    failures: u32,
}

impl Rounds {
    async fn run(mut self) {
        loop {
            let (began, told, executors) = (Instant::now(), self.note.clone(), self.executors());
            if let Err(error) = self.round().await {
                sleep(self.pause_after(&error).await).await;
                continue;
            }
            self.listen().await;
            // A new executor's unit waits for contact.
            let is_quiet = |it: &Self| it.verdict != Verdict::Pending && it.note == told && it.executors() <= executors;
            while began.elapsed() < READ_EVERY && is_quiet(&self) {
                self.listen().await;
            }
        }
    }

    /// How many executors are registered, if this unit leads.
    fn executors(&self) -> Option<usize> {
        Some(self.leader.as_ref()?.borrow().leadership()?.handle.published().state.executors().len())
    }

    /// Waits for the shortest round, and brings the note up to date.
    async fn listen(&mut self) {
        sleep(SHORTEST_ROUND).await;
        // A probe is cancelled only when the runtime stops.
        while let Some(Ok((id, is_reached))) = self.probes.try_join_next() {
            let Note { reaches, misses, .. } = &mut self.note;
            let (to, from) = if is_reached { (reaches, misses) } else { (misses, reaches) };
            self.probing.remove(&id);
            from.remove(&id);
            to.insert(id);
        }
        self.note.leads = self.executors().is_some();
        self.note.was_ready |= if self.has_application {
            self.shared.application_was_ready.load(Ordering::Relaxed)
        } else {
            self.note.leads || self.note.has_contact
        };
    }

    async fn round(&mut self) -> Result<(), Error> {
        let corrupt = |what: String| Error::Corrupt { place: "table units".to_owned(), what };
        let note = serde_json::to_string(&self.note).expect("it has only strings and flags");
        let rows = self.shared.values.renew_unit(&self.shared.id, &note).await?;
        let read = |UnitRow { id, note, seen_ms }| Ok(LiveUnit { id, note: serde_json::from_str(&note)?, seen_ms });
        let units: serde_json::Result<Vec<_>> = rows.into_iter().map(read).collect();
        let mut units = units.map_err(|error| corrupt(error.to_string()))?;
        let at = units.iter().position(|it| it.id == self.shared.id);
        let at = at.ok_or_else(|| corrupt("this unit's row was not written".to_owned()))?;
        self.failures = 0;
        self.note_contacts(&units, &units[at]);
        units[at].note = self.note.clone();
        if let Some(verdict) = self.patience.next(&self.verdict, rules::judge(&units, at), &units[at]) {
            self.apply(verdict);
        }
        self.probe(&rules::probed(&units, &units[at]));
        Ok(())
    }

    fn note_contacts(&mut self, units: &[LiveUnit], own: &LiveUnit) {
        if self.contacts.len() > MAX_CONTACTS {
            self.contacts.retain(|id| units.iter().any(|it| it.id == *id));
        }
        self.contacts.extend(units.iter().filter(|it| own.is_in_contact(it)).map(|it| it.id.clone()));
        self.note.has_contact = units.iter().any(|it| self.contacts.contains(&it.id));
        self.note.had_contact |= self.note.has_contact;
        self.note.is_stranger &= !self.note.has_contact;
    }

    fn probe(&mut self, targets: &[(&String, &Address)]) {
        for results in [&mut self.note.reaches, &mut self.note.misses] {
            results.retain(|id| targets.iter().any(|(target, _)| *target == id));
        }
        for &(id, address) in targets {
            if self.probing.insert(id.clone()) {
                // Two networks may have the same address. Here it leads to this unit.
                let is_own = self.note.manager.as_ref() == Some(address);
                let (id, address, client) = (id.clone(), address.clone(), Arc::clone(&self.client));
                self.probes.spawn(async move { (id, !is_own && answers(&client, address).await) });
            }
        }
    }

    fn apply(&mut self, verdict: Verdict) {
        match (&self.verdict, &verdict) {
            (before, after) if before == after => return,
            (_, Verdict::Barred(why)) => tracing::error!("{why}"),
            (_, Verdict::Yield(why)) => {
                tracing::error!(why, "this unit's manager yields; check the network between the units")
            }
            (Verdict::Barred(_), _) => tracing::info!("this unit may lead and take shards from now on"),
            (_, Verdict::Pending | Verdict::Member) => {}
        }
        self.note.is_stranger |= matches!(verdict, Verdict::Barred(_));
        self.shared.mandate.send_replace(verdict.mandate());
        self.shared.clearance.send_replace(verdict.clearance());
        self.verdict = verdict;
    }

    /// A role that may not make or use the table must not keep its unit from starting.
    async fn pause_after(&mut self, error: &Error) -> Duration {
        // The manager and the application log the database's failures.
        tracing::debug!(%error, "this unit's row was not renewed");
        let is_starting = self.verdict == Verdict::Pending;
        let is_needless = is_starting && self.elects_elsewhere;
        let is_unusable = is_needless || self.shared.values.read(secret::VALUE).await.is_ok();
        self.failures = if is_unusable { self.failures.saturating_add(1) } else { 0 };
        if self.failures < MAX_FAILURES {
            return if is_starting { RETRY_PAUSE } else { READ_EVERY };
        }
        if self.failures == MAX_FAILURES {
            tracing::warn!(%error, "the table leasehold.units cannot be used, so an unreachable unit is not kept out");
        }
        if is_starting {
            self.apply(Verdict::Member);
        }
        // Each attempt costs a new session. A unit that has used the table must be back soon, to count as live.
        if self.patience.has_looked() { READ_EVERY } else { UNUSABLE_PAUSE }
    }
}

/// Every manager answers an empty poll, and only under its own address. Tokens differ for a moment when the secret is replaced.
async fn answers(client: &WitnessClient, manager: Address) -> bool {
    let poll = Poll::empty(manager, Ttl::from_duration(READ_EVERY).expect("it is within the range"));
    let answer = timeout(PROBE_TIMEOUT, client.poll(poll)).await;
    matches!(answer, Ok(Ok(_) | Err(CallError::Refused(Refusal::BadCredential(_)))))
}
