//! `Election` takes a manager process back and forth between standby and leader, until it is told to stop.
//!
//! In distributed mode, each process has one. It runs on a thread of its own ([`elect_on_own_thread`]), so that the work
//! of the leader and of the network delays no keepalive. [`Stage`] says where the actors of a leadership run.
//!
//! It turns the store's answers into events of `leasehold_model::election`, and performs the effects: it calls
//! [`Elections`], and starts and ends leaderships. Each leadership has fresh actors and a new `ManagerId`, and the
//! election resigns when one of those actors fails. It touches no shard state. It publishes who leads as
//! [`LeaderStatus`], and its own end as [`ElectionEnd`].
//!
//! At most one call of each kind is under way. Each is given up once the store has been silent for `call_deadline`,
//! except the one that waits for the leader to change. When the election stops for any reason, it closes the [`Gate`] of
//! its leadership. If it only hangs, the gate closes at its deadline.

use super::election_metrics::ElectionMetrics;
use super::front::{LeaderStatus, Leadership};
use super::gate::{Gate, GatedLinks};
use super::handle::ManagerHandle;
use super::leadership::{self, LeadershipParts};
use super::stage::{NotStarted, RunningTerm};
use super::{LeadershipEnd, ManagerContext, Settings, Stage};
use crate::clock::SharedClock;
use crate::supervision::{self, FailedLeaderships, Failure, Kind};
use crate::throttle::Throttle;
use actix::prelude::*;
use leasehold_model::contact::Mandate;
use leasehold_model::election::{self, Call, CandidacyId, Effect, End, Event, Kept, Leading, Note};
use leasehold_model::{Address, Tick};
use leasehold_persistence::Elections;
use leasehold_persistence::cluster::{Class, Error as StoreError};
use leasehold_persistence::silence;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Asks the election to give up its leadership and its candidacy, because the process is going to end.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StopElection;

/// Why an `Election` is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ElectionEnd {
    /// It was asked to stop.
    Stopped,
    /// This process can never lead this store, or the store refuses it for good.
    Failed(StoreError),
}

/// What an `Election` is made of.
pub struct ElectionParts {
    /// The store in which managers are elected.
    pub elections: Arc<dyn Elections>,
    /// Says whether this process may be a candidate, and whether it must give up leading. With `None`, it is always a
    /// candidate.
    pub mandate: Option<watch::Receiver<Mandate>>,
    /// The timing of the candidacy.
    pub election: election::Settings,
    /// How long one exchange with the store may take.
    pub call_deadline: Duration,
    /// The gRPC address that this process publishes while it leads.
    pub address: Address,
    /// The clock that counts the machine's sleep, because a leadership is a lease that this process holds.
    pub clock: SharedClock,
    /// The settings of each leadership.
    pub manager: Settings,
    /// The context of each leadership.
    pub with: ManagerContext,
    /// Where the actors of a leadership run.
    pub stage: Stage,
    /// The election's metrics.
    pub metrics: ElectionMetrics,
}

/// A leadership, from the moment that it is won.
struct LeadershipTerm {
    id: CandidacyId,
    gate: Gate,
    /// `None` while the state is being loaded.
    handle: Option<ManagerHandle>,
    /// The future that loads the state and starts the actors.
    starting: SpawnHandle,
    /// Whether the leadership is being taken down.
    ending: bool,
}

/// The actor that campaigns for this process, and starts and ends its leaderships.
pub struct Election {
    core: election::Election,
    parts: ElectionParts,
    term: Option<LeadershipTerm>,
    leader: Option<Address>,
    timer: Option<SpawnHandle>,
    failure: Option<StoreError>,
    /// Whether the store has ever accepted this process.
    has_joined: bool,
    failed_calls: BTreeMap<Call, Throttle>,
    failed_leaderships: FailedLeaderships,
    status: watch::Sender<LeaderStatus>,
    ended: watch::Sender<Option<ElectionEnd>>,
}

/// A new [`Election`], with receivers of its status and of its end.
pub type NewElection = (Election, watch::Receiver<LeaderStatus>, watch::Receiver<Option<ElectionEnd>>);

impl Election {
    /// Creates an election, which begins to campaign once it is launched.
    #[must_use]
    pub fn new(parts: ElectionParts) -> NewElection {
        let core = election::Election::new(parts.election, parts.clock.now());
        let (status, statuses) = watch::channel(LeaderStatus::Standby(None));
        let (ended, end) = watch::channel(None);
        let election = Self {
            core,
            parts,
            term: None,
            leader: None,
            timer: None,
            failure: None,
            has_joined: false,
            failed_calls: BTreeMap::new(),
            failed_leaderships: FailedLeaderships::default(),
            status,
            ended,
        };
        (election, statuses, end)
    }

    /// Starts it on the current `LocalSet`.
    pub fn launch(self) -> Addr<Self> {
        supervision::spawn_vital(Kind::Election, Context::new(), self)
    }

    fn step(&mut self, event: Event, ctx: &mut Context<Self>) {
        let mut out = Vec::new();
        self.core.step(self.parts.clock.now(), event, &mut out);
        for effect in out {
            self.perform(effect, ctx);
        }
    }

    fn perform(&mut self, effect: Effect, ctx: &mut Context<Self>) {
        let elections = Arc::clone(&self.parts.elections);
        let sent_at = self.parts.clock.now();

        match effect {
            Effect::Join(ttl) => {
                let cluster = self.parts.manager.cluster.clone();
                let count = self.parts.manager.shard_count;
                let deadline = self.parts.call_deadline;
                let join = async move {
                    bounded(deadline, elections.check(&cluster, count)).await?;
                    bounded(deadline, elections.join(ttl)).await
                };
                self.ask(join, move |joined| (joined.is_ok().then_some(sent_at), Event::Joined(joined)), ctx);
            }
            Effect::Enlist(id) => {
                let address = self.parts.address.clone();
                let deadline = self.parts.call_deadline;
                let enlist = async move { bounded(deadline, elections.enlist(id, &address)).await };
                self.ask(enlist, move |kept| (None, Event::Enlisted(id, kept)), ctx);
            }
            Effect::KeepAlive(id) => {
                let deadline = self.parts.call_deadline;
                let keep_alive = async move { bounded(deadline, elections.keep_alive(id)).await };
                let answered = move |kept: Result<Kept<_>, String>| {
                    (matches!(kept, Ok(Kept::Held(_))).then_some(sent_at), Event::KeptAlive(id, kept))
                };
                self.ask(keep_alive, answered, ctx);
            }
            Effect::Observe(known) => {
                let observe = async move { elections.observe(known.as_ref()).await };
                self.ask(observe, |leading| (None, Event::Observed(leading)), ctx);
            }
            Effect::Leave(id) => {
                let deadline = self.parts.call_deadline;
                let leave = async move { bounded(deadline, elections.leave(id)).await };
                self.ask(leave, move |left| (None, Event::Left(id, left)), ctx);
            }
            Effect::Lead(leading, until) => self.lead(&leading, until, ctx),
            Effect::AskLeader(id) => self.ask_leader(id, ctx),
            Effect::Extend(until) => {
                if let Some(term) = &self.term {
                    term.gate.extend(until);
                }
            }
            Effect::TakeDown(end) => self.take_down(end, ctx),
            Effect::Follow(leader) => {
                match &leader {
                    Some(leader) => tracing::info!(leader = leader.as_str(), "another leader is followed"),
                    None => tracing::info!("no other leader is known"),
                }
                self.leader = leader;
                self.publish();
            }
            Effect::Arm(at) => self.arm(at, ctx),
            Effect::Note(note) => self.note(&note),
            Effect::Exit => {
                let end = self.failure.take().map_or(ElectionEnd::Stopped, ElectionEnd::Failed);
                self.ended.send_replace(Some(end));
                ctx.stop();
            }
        }
    }

    /// Makes a call to the store, and takes a step with its answer. A fatal error ends the election.
    ///
    /// `event` turns the answer into an event. If the answer acknowledges the election's lease, `event` also returns when
    /// the request was sent.
    fn ask<T: 'static>(
        &self,
        call: impl Future<Output = Result<T, StoreError>> + 'static,
        event: impl FnOnce(Result<T, String>) -> (Option<Tick>, Event) + 'static,
        ctx: &mut Context<Self>,
    ) {
        ctx.spawn(call.into_actor(self).map(move |answer, actor, ctx| {
            // Executors' leases depend on the witnesses. So a witness that the store has accepted once keeps running,
            // whatever the store answers later.
            let must_stay = actor.has_joined && actor.parts.manager.leader.witnesses.is_some();
            let fatal = answer.as_ref().err().filter(|error| error.class() == Class::Fatal && !must_stay).cloned();

            let (acknowledged, event) = event(answer.map_err(|error| error.to_string()));
            if acknowledged.is_some() {
                actor.has_joined = true;
                actor.parts.metrics.acknowledged(acknowledged);
            }

            actor.step(event, ctx);
            if let Some(fatal) = fatal {
                actor.fail(fatal, ctx);
            }
        }));
    }

    /// Applies `mandate` now and whenever it changes. If its sender is dropped, the last value stays in force.
    fn obey(&mut self, mut mandate: watch::Receiver<Mandate>, ctx: &mut Context<Self>) {
        let present = *mandate.borrow_and_update();
        self.step(Event::MayStand(present != Mandate::StayOut), ctx);
        if let (Mandate::Yield, Some(term)) = (present, &self.term) {
            self.step(Event::Yield(term.id), ctx);
        }

        let changed = async move { mandate.changed().await.map(|()| mandate) };
        ctx.spawn(changed.into_actor(self).map(|changed, actor, ctx| {
            if let Ok(mandate) = changed {
                actor.obey(mandate, ctx);
            }
        }));
    }

    fn fail(&mut self, failure: StoreError, ctx: &mut Context<Self>) {
        tracing::error!(%failure, "this process cannot lead");
        self.failure.get_or_insert(failure);
        self.step(Event::Stop, ctx);
    }

    /// Loads the state and starts the actors of a leadership.
    fn lead(&mut self, leading: &Leading, until: Tick, ctx: &mut Context<Self>) {
        let gate = Gate::new(Arc::clone(&self.parts.clock), until);
        let id = leading.candidacy;
        let store = self.parts.elections.store(leading);

        let mut with = self.parts.with.clone();
        with.metrics.leads_while(gate.clone());
        with.links = Arc::new(GatedLinks { links: with.links, gate: gate.clone() });
        let parts = LeadershipParts::new(self.parts.manager.clone(), store, with);

        let ttl = self.parts.election.ttl.as_duration();
        let stage = self.parts.stage.clone();
        // The start may take at most the TTL of the election's lease.
        let started = async move {
            let late = || StoreError::Unavailable(format!("the state was not loaded within {ttl:?}"));
            timeout(ttl, stage.start(parts)).await.unwrap_or_else(|_| Err(NotStarted::Store(late())))
        };

        let starting = ctx.spawn(started.into_actor(self).map(move |started, actor, ctx| match started {
            Ok(running) => actor.term_started(running, ctx),
            Err(NotStarted::Actor(failure)) => actor.leadership_failed(id, &failure, ctx),
            Err(NotStarted::Store(error)) => {
                let hopeless = matches!(error, StoreError::Incompatible(_) | StoreError::Corrupt { .. });
                actor.term_ended(id, format!("could not take over: {error}"), ctx);
                if hopeless {
                    actor.fail(error, ctx);
                }
            }
        }));
        self.term = Some(LeadershipTerm { id, gate, handle: None, starting, ending: false });
    }

    fn term_started(&mut self, RunningTerm { handle, outcome }: RunningTerm, ctx: &mut Context<Self>) {
        // If the term has ended, its start was cancelled.
        let Some(term) = &mut self.term else { return };
        term.handle = Some(handle.clone());
        let id = term.id;

        ctx.spawn(async move { handle.yields().await }.into_actor(self).map(move |yields, actor, ctx| {
            if yields {
                actor.step(Event::Yield(id), ctx);
            }
        }));
        ctx.spawn(leadership::wait_for(outcome).into_actor(self).map(move |outcome, actor, ctx| match outcome {
            Ok(LeadershipEnd::Stopped) => actor.term_ended(id, "it was given up".to_owned(), ctx),
            Ok(LeadershipEnd::Lost(why)) => actor.term_ended(id, why, ctx),
            Err(failure) => actor.leadership_failed(id, &failure, ctx),
        }));

        self.parts.metrics.changed("gained");
        tracing::info!(candidacy = %id, "this process leads");
        self.publish();
    }

    /// Resigns, so that a standby can lead. This process becomes a candidate again, unless too many of its leaderships
    /// have failed.
    fn leadership_failed(&mut self, id: CandidacyId, failure: &Failure, ctx: &mut Context<Self>) {
        let counted =
            leadership::note_failure(failure, &mut self.failed_leaderships, &self.parts.manager, &self.parts.with);
        if let Err(why) = counted {
            // The election is never restarted, so in Leasehold's binaries this panic aborts the process.
            panic!("{why}");
        }

        self.term_ended(id, failure.to_string(), ctx);
    }

    /// Checks that the `Leader` still reads its mailbox. A leader that is still starting passes the check, because the
    /// start has its own time limit.
    fn ask_leader(&mut self, id: CandidacyId, ctx: &mut Context<Self>) {
        let handle = self.term.as_ref().filter(|term| term.id == id).and_then(|term| term.handle.clone());
        let patience = self.parts.election.patience;
        let asked = async move {
            match handle {
                Some(handle) => timeout(patience, handle.is_there()).await.is_ok(),
                None => true,
            }
        };

        ctx.spawn(asked.into_actor(self).map(move |answered, actor, ctx| {
            if answered {
                actor.step(Event::LeaderAnswered(id), ctx);
            }
        }));
    }

    /// Closes the gate, so that the leadership neither answers nor pushes any more, and then ends its actors.
    fn take_down(&mut self, end: End, ctx: &mut Context<Self>) {
        let Some(term) = &mut self.term else { return };
        term.gate.close();
        term.ending = true;
        let id = term.id;
        let handle = term.handle.clone();
        let starting = term.starting;
        self.publish();

        match (handle, end) {
            (None, end) => {
                ctx.cancel_future(starting);
                let why = match end {
                    End::Asked => "asked to stop".to_owned(),
                    End::Lost(why) | End::Silent(why) => why,
                };
                self.end_after_this_step(id, why, ctx);
            }
            (Some(handle), End::Lost(why)) => handle.abandon(why),
            (Some(handle), End::Silent(why)) => {
                handle.abandon(why.clone());
                self.end_after_this_step(id, why, ctx);
            }
            (Some(handle), End::Asked) => {
                let patience = self.parts.call_deadline;
                let stop = async move {
                    if timeout(patience, handle.stop()).await.is_err() {
                        tracing::warn!(waited = ?patience, "a write is still in flight; the next leader will read its outcome");
                        handle.abandon("it was asked to stop".to_owned());
                    }
                };
                ctx.spawn(stop.into_actor(self));
            }
        }
    }

    fn end_after_this_step(&self, id: CandidacyId, why: String, ctx: &mut Context<Self>) {
        ctx.spawn(async {}.into_actor(self).map(move |(), actor, ctx| actor.term_ended(id, why, ctx)));
    }

    fn term_ended(&mut self, id: CandidacyId, why: String, ctx: &mut Context<Self>) {
        let Some(term) = self.term.take_if(|term| term.id == id) else { return };
        term.gate.close();
        if term.handle.is_some() {
            self.parts.metrics.changed("lost");
        }
        self.publish();
        self.step(Event::Ended(id, why), ctx);
    }

    fn publish(&self) {
        let leading = self.term.as_ref().filter(|term| !term.ending).and_then(|term| {
            let handle = term.handle.clone()?;
            Some(LeaderStatus::Leading(Arc::new(Leadership { handle, gate: term.gate.clone() })))
        });
        self.status.send_replace(leading.unwrap_or_else(|| LeaderStatus::Standby(self.leader.clone())));
    }

    fn arm(&mut self, at: Tick, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        let after = at.since(self.parts.clock.now());
        self.timer = Some(ctx.run_later(after, |actor, ctx| {
            actor.timer = None;
            actor.step(Event::Timer, ctx);
        }));
    }

    fn note(&mut self, note: &Note) {
        match note {
            Note::Failed(call, why) => {
                self.parts.metrics.failed(*call);
                if let Some(suppressed) = self.failed_calls.entry(*call).or_default().admit(self.parts.clock.now()) {
                    let call = call.as_str();
                    tracing::warn!(call, why, suppressed, "a call of the election failed; it will be repeated");
                }
            }
            Note::CandidacyLost(why) => {
                self.parts.metrics.acknowledged(None);
                tracing::warn!(why, "the place in the queue was lost");
            }
            Note::LeadershipEnded(why) => {
                self.parts.metrics.acknowledged(None);
                tracing::warn!(why, "a standby again");
            }
        }
    }
}

async fn bounded<T>(deadline: Duration, call: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
    let late = |_| Err(StoreError::Unavailable(format!("no answer within {deadline:?}")));
    silence::timeout(deadline, call).await.unwrap_or_else(late)
}

impl Actor for Election {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        match self.parts.mandate.take() {
            Some(mandate) => self.obey(mandate, ctx),
            None => self.step(Event::Timer, ctx),
        }
    }
}

/// Closes the gate and publishes the election's end. This is not in `stopped`, which does not run after a panic.
impl Drop for Election {
    fn drop(&mut self) {
        if let Some(term) = &self.term {
            term.gate.close();
            if let Some(handle) = &term.handle {
                handle.abandon("the election has ended".to_owned());
            }
        }

        self.ended.send_if_modified(|known| {
            if known.is_some() {
                return false;
            }
            let why = "the election ended without a reason".to_owned();
            *known = Some(ElectionEnd::Failed(StoreError::Unavailable(why)));
            true
        });
    }
}

impl Handler<StopElection> for Election {
    type Result = ();
    fn handle(&mut self, _: StopElection, ctx: &mut Self::Context) {
        self.step(Event::Stop, ctx);
    }
}

/// A running [`Election`], with receivers of its status and of its end.
pub type Elected = (Addr<Election>, watch::Receiver<LeaderStatus>, watch::Receiver<Option<ElectionEnd>>);

/// Runs an [`Election`] on a thread and a runtime of its own, so that no other work of this process delays its keepalive.
///
/// # Errors
/// The thread or its runtime cannot be created.
pub fn elect_on_own_thread(parts: ElectionParts) -> std::io::Result<Elected> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (started, begun) = std::sync::mpsc::sync_channel(1);

    std::thread::Builder::new().name("election".to_owned()).spawn(move || {
        let local = tokio::task::LocalSet::new();
        local.block_on(&runtime, async move {
            let (election, status, end) = Election::new(parts);
            let mut ended = end.clone();

            // Sending fails only if the caller has gone meanwhile.
            let _ = started.send((election.launch(), status, end));

            // The thread lives until the election has ended. An error means that it was dropped, which is an end too.
            let _ = ended.wait_for(Option::is_some).await;
        });
    })?;

    begun.recv().map_err(|_| std::io::Error::other("the election's thread ended before it began"))
}
