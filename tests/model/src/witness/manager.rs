//! Leaders and their stores. A `side` is an index into [`Cluster::managers`].

use super::cluster::Cluster;
use super::executor::name;
use super::memories::PROCESSES;
use super::network::{Message, Node};
use super::settings::{Config, DEMOTION, seconds, witness_at};
use crate::mark::Mark;
use crate::state::key_hash;
use leasehold_model::commits::{Begun, Commits, Ended, WriteEnd};
use leasehold_model::error::CallError;
use leasehold_model::holder::{Attempt, Request};
use leasehold_model::leader::{Confirmation, Effect, Event, Leader, Note, Reply, RequestId};
use leasehold_model::state::ClusterState;
use leasehold_model::steering::Steer;
use leasehold_model::timeline::ServerTimeline;
use leasehold_model::timeline::memory::KnownTimelines;
use leasehold_model::{ClusterName, ManagerId, ShardCount, Tick};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub const SHARDS: u32 = 2;
/// The request of an operator, who waits for no answer.
const OPERATOR: RequestId = RequestId(u64::MAX);
/// More writes and confirmations than this in one instant are a loop.
const MAX_ROUNDS: usize = 100;

/// PostgreSQL with an asynchronous replica. Each primary's state is with its leader.
#[derive(Debug, Clone, Hash, Default)]
pub struct Store {
    pub failovers: u32,
    /// How many of them lie before the primary's timeline.
    promotions: u32,
    /// What the replica has, if it lags.
    pub replica: Option<Arc<ClusterState>>,
    pub demoted_at: Duration,
    /// For each executor, whether it calls the leader on the former primary.
    pub calls_former: [bool; 2],
    /// The server that was stopped last, with its `promotions`.
    pub stopped: Option<(u32, Arc<ClusterState>)>,
    /// Whether a stopped server was ever started again.
    pub has_swapped: bool,
}

impl Store {
    pub fn empty() -> ClusterState {
        let count = ShardCount::new(SHARDS).expect("a valid count");
        ClusterState::empty(ClusterName::new("model").expect("a valid name"), count)
    }

    /// The primary.
    pub const fn server(&self) -> ServerTimeline {
        server_after(self.promotions)
    }
}

const fn server_after(promotions: u32) -> ServerTimeline {
    ServerTimeline { system: 1, number: promotions + 1 }
}

/// Reads the records back from their stored form.
fn load(state: &ClusterState, server: ServerTimeline) -> Arc<ClusterState> {
    let state = state.clone().with_records(state.stored_records()).expect("the stored records are sound");
    Arc::new(state.read_from_server(Some(server)))
}

#[derive(Debug, Clone, Hash)]
pub struct Manager {
    pub config: Config,
    /// The index of its process in [`super::memories::Memories`].
    pub process: usize,
    leader: Leader,
    commits: Commits<()>,
    callers: BTreeMap<RequestId, (usize, Attempt)>,
    timer: Option<Tick>,
    confirming: bool,
    pub stalled: bool,
}

impl Manager {
    pub fn id(&self) -> ManagerId {
        self.leader.manager()
    }

    pub const fn stored(&self) -> &Arc<ClusterState> {
        self.commits.committed()
    }

    pub const fn is_writing(&self) -> bool {
        self.commits.in_flight()
    }
}

impl Cluster {
    /// `process` begins to lead on the primary.
    pub fn take_over(&mut self, process: usize, config: Config, stored: &ClusterState) {
        self.begin_leading(0, process, config, load(stored, self.store.server()));
    }

    fn begin_leading(&mut self, side: usize, process: usize, config: Config, state: Arc<ClusterState>) {
        self.ids += 1;
        let id = ManagerId::from_u128(self.ids.into());
        let now = self.network.clock(Node::Leader);
        let known = match &mut self.memories {
            Some(memories) => memories.of[process].begin_leading(now, id, &state),
            None => KnownTimelines::default(),
        };

        let mut effects = Vec::new();
        let leader = Leader::take_over(config.settings(), id, Arc::clone(&state), known, now, &mut effects);
        let manager = Manager {
            config,
            process,
            leader,
            commits: Commits::new(state),
            callers: BTreeMap::new(),
            timer: None,
            confirming: false,
            stalled: false,
        };
        self.managers.insert(side, manager);
        self.perform(side, effects);
    }

    fn end_leading(&mut self, side: usize) -> Manager {
        let ended = self.managers.remove(side);
        if let Some(memories) = &mut self.memories {
            memories.of[ended.process].stop_leading(ended.id());
        }
        ended
    }

    pub fn fail_over(&mut self, config: Config, stored: bool) {
        if stored {
            self.end_write(0, &WriteEnd::Applied, &mut Vec::new());
        }
        let dead = self.end_leading(0);
        self.take_over(dead.process, config, dead.stored());
    }

    pub fn elect(&mut self, process: usize) {
        let dead = self.end_leading(0);
        self.take_over(process, dead.config, dead.stored());
    }

    pub fn promote(&mut self) {
        let replica = self.store.replica.take().unwrap_or_else(|| Arc::clone(self.managers[0].stored()));
        self.store.failovers += 1;
        let former = std::mem::replace(&mut self.store.promotions, self.store.failovers);
        self.store.stopped = Some((former, Arc::clone(self.managers[0].stored())));
        (self.store.demoted_at, self.store.calls_former) = (self.network.time + seconds(DEMOTION), [true; 2]);
        if let Some(memories) = &mut self.memories {
            memories.are_new = [false; PROCESSES];
        }
        self.take_over((self.managers[0].process + 1) % PROCESSES, self.managers[0].config, &replica);
    }

    pub fn end_former_leader(&mut self) {
        if self.managers.len() > 1 {
            let former = self.end_leading(1);
            self.store.stopped.iter_mut().for_each(|(_, state)| *state = Arc::clone(former.stored()));
        }
    }

    pub fn lead_former_primary(&mut self, process: usize) {
        self.end_former_leader();
        let (promotions, state) = self.store.stopped.as_ref().expect("there is a former primary");
        let server = server_after(*promotions);
        self.begin_leading(1, process, self.managers[0].config, load(state, server));

        if let Some(memories) = &mut self.memories {
            let list = memories.list(server);
            memories.of[process].read(self.network.clock(Node::Leader), &list);
        }
    }

    pub fn demote_if_due(&mut self) {
        if self.network.time >= self.store.demoted_at {
            self.end_former_leader();
        }
    }

    pub fn swap_primaries(&mut self) {
        let dead = self.end_leading(0);
        let stopped = (self.store.promotions, Arc::clone(dead.stored()));
        let (promotions, state) = self.store.stopped.replace(stopped).expect("a server was stopped");
        (self.store.promotions, self.store.replica, self.store.has_swapped) = (promotions, None, true);
        self.take_over(dead.process, dead.config, &state);
    }

    pub fn accept_timeline(&mut self) {
        let steer = Steer::AcceptTimeline(self.store.promotions + 1);
        self.tell_leader(self.managers[0].id(), Event::Steer { request: OPERATOR, steer, by: None });
        self.fail_over(self.managers[0].config, false);
    }

    pub fn resume_store(&mut self, stored: bool) {
        let mut effects = Vec::new();
        self.managers[0].stalled = false;
        self.end_write(0, &if stored { WriteEnd::Applied } else { WriteEnd::Refused("full".to_owned()) }, &mut effects);
        self.perform(0, effects);
    }

    /// The leader that this executor calls.
    pub fn leader_of(&self, at: usize) -> &Manager {
        self.managers.get(usize::from(self.store.calls_former[at])).unwrap_or(&self.managers[0])
    }

    pub fn set_draining(&mut self, at: usize, change: fn(bool) -> bool) {
        let (manager, name) = (self.leader_of(at), name(at));
        let draining = change(manager.stored().named(&name).is_some_and(|(_, row)| row.draining));
        self.tell_leader(manager.id(), Event::SetDraining { request: OPERATOR, name, draining });
    }

    pub fn fire_leaders_timers(&mut self) {
        for side in 0..self.managers.len() {
            if self.managers[side].timer.take_if(|due| *due <= self.network.clock(Node::Leader)).is_some() {
                self.tell_leader(self.managers[side].id(), Event::Timer);
            }
        }
    }

    pub fn serve(&mut self, to: ManagerId, caller: (usize, Attempt), call: Request) {
        let Some(manager) = self.managers.iter_mut().find(|manager| manager.id() == to) else { return };
        let request = RequestId(manager.callers.last_key_value().map_or(0, |(last, _)| last.0 + 1));
        manager.callers.insert(request, caller);
        let key_hash = key_hash(caller.1.executor);
        let event = match call {
            Request::Register(registration) => Event::Register { request, registration, key_hash, at_ms: 0 },
            Request::Renew(renewal) => Event::Renew { request, renewal, key_hash },
            Request::Deregister(_) => panic!("executor {} leaves unasked", caller.0),
        };
        self.tell_leader(to, event);
    }

    pub fn tell_leader(&mut self, to: ManagerId, event: Event) {
        let Some(side) = self.managers.iter().position(|manager| manager.id() == to) else { return };
        let mut effects = Vec::new();
        self.step(side, event, &mut effects);
        self.perform(side, effects);
    }

    fn step(&mut self, side: usize, event: Event, effects: &mut Vec<Effect>) {
        self.managers[side].leader.step(self.network.clock(Node::Leader), event, effects);
    }

    fn end_write(&mut self, side: usize, end: &WriteEnd, effects: &mut Vec<Effect>) {
        let ended = self.managers[side].commits.end(end);
        if let Some(Ended { result: Ok(committed), .. }) = ended.first() {
            self.check_write(side, &committed.changes);
        }
        self.tell_ended(side, ended, effects);
    }

    fn tell_ended(&mut self, side: usize, ended: Vec<Ended<()>>, effects: &mut Vec<Effect>) {
        for Ended { batch, result, .. } in ended {
            self.step(side, Event::CommitEnded { batch, result }, effects);
        }
    }

    /// Runs the leader until it is idle. A confirmation overtakes a write, so a grant can find lengths not stored yet.
    fn perform(&mut self, side: usize, mut effects: Vec<Effect>) {
        for _ in 0..MAX_ROUNDS {
            for effect in std::mem::take(&mut effects) {
                self.perform_one(side, effect, &mut effects);
            }
            let stalled = self.managers[side].stalled;
            if !stalled && std::mem::take(&mut self.managers[side].confirming) {
                self.step(side, Event::Confirmed(Confirmation::Leads), &mut effects);
            }
            match self.managers[side].commits.begin() {
                Begun::Write(_) if !stalled => self.end_write(side, &WriteEnd::Applied, &mut effects),
                Begun::Unchanged(ended) => self.tell_ended(side, ended, &mut effects),
                Begun::Nothing if effects.is_empty() => return,
                Begun::Write(_) | Begun::Nothing => {}
            }
        }
        panic!("the leader does not come to rest: {effects:?}");
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "sessions and hints are left out: renewals carry the same")]
    fn perform_one(&mut self, side: usize, effect: Effect, effects: &mut Vec<Effect>) {
        let manager = &mut self.managers[side];
        match effect {
            Effect::Commit { batch, commands } => {
                let ended = manager.commits.add(batch, commands, ());
                self.tell_ended(side, ended, effects);
            }
            Effect::Publish(..) => {
                if let Some(memories) = &mut self.memories {
                    memories.of[manager.process].follow(&manager.leader);
                }
            }
            Effect::Confirm => manager.confirming = true,
            Effect::Arm(at) => manager.timer = Some(at),
            Effect::Reply(request, reply) => self.reply(side, request, reply),
            Effect::Poll { id, poll, .. } => {
                self.network.send(Message::Poll(manager.id(), witness_at(&poll.witness), id, poll));
            }
            Effect::Push(push) => {
                self.check_told(push.executor, &push.set);
                if let Some(at) = self.process_of(push.executor) {
                    self.network.send(Message::Push(at, push));
                }
            }
            Effect::Probe { request, .. } => {
                let answered_by = self.processes[manager.callers[&request].0].as_ref().map(|process| process.id());
                self.step(side, Event::Probed { request, answered_by }, effects);
            }
            Effect::Look(executor, _) => {
                self.step(side, Event::Looked { executor, found: self.process_of(executor).is_some() }, effects);
            }
            // It leads on until an action replaces it, as if the election were slow.
            Effect::Yield(_) => self.observer.marks.add(Mark::Yielded),
            Effect::Note(Note::Reconciled) => self.observer.marks.add(Mark::Reconciled),
            Effect::Note(Note::SwitchedOver) => self.observer.marks.add(Mark::SwitchedOver),
            Effect::Note(Note::Outranked(_)) => self.observer.marks.add(Mark::Outranked),
            Effect::EndLeadership(_) => self.observer.marks.add(Mark::EraBegun),
            _ => {}
        }
    }

    fn reply(&mut self, side: usize, request: RequestId, reply: Reply) {
        let Some((at, attempt)) = self.managers[side].callers.remove(&request) else { return };
        let result = match reply {
            Reply::Granted(grant) => {
                self.check_told(attempt.executor, &grant.set);
                Ok(grant)
            }
            Reply::Refused(refusal) => Err(CallError::Refused(refusal)),
            Reply::Unknown(why) => Err(CallError::Unknown(why)),
            Reply::Done | Reply::Reservation(_) | Reply::Joined(_) | Reply::Beat(_) | Reply::Reachability(_) => return,
        };
        self.network.send(Message::Answer(at, attempt, result));
    }
}
