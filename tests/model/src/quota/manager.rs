//! The leading manager and its store. A successor reads the records back from their stored form.

use super::action::{Delivery, LastWrite};
use super::cluster::{Cluster, LEASE, MIDNIGHT, Message};
use crate::mark::Mark;
use crate::state::{UNIT, key_hash};
use leasehold_model::command::Changes;
use leasehold_model::commits::{Begun, Commits, Due, Ended, WriteEnd};
use leasehold_model::error::CallError;
use leasehold_model::holder::{Attempt, Request};
use leasehold_model::leader::{Confirmation, Effect, Event, Leader, Reply, RequestId, Settings};
use leasehold_model::protocol::Ending;
use leasehold_model::protocol::Renewal;
use leasehold_model::quota::{QuotaChange, QuotaReport};
use leasehold_model::state::{ClusterState, Executor, Head};
use leasehold_model::{ManagerId, Tick, Ttl};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The process that waits for an answer, its call, and what the network does to the answer.
type Caller = (usize, Attempt, Delivery);

/// The request of an operator, who waits for no answer.
const OPERATOR: RequestId = RequestId(u64::MAX);

#[derive(Debug, Clone, Hash)]
pub struct Manager {
    number: u8,
    leader: Leader,
    commits: Commits<()>,
    callers: BTreeMap<RequestId, Caller>,
    pub writing: Option<Due>,
    pub stalled: bool,
}

impl Manager {
    pub fn take_over(number: u8, witnessed: bool, state: ClusterState, now: Tick, effects: &mut Vec<Effect>) -> Self {
        let lease = Ttl::from_duration(UNIT * LEASE.into()).expect("a valid lease");
        let witnesses = witnessed.then(super::witness::terms);
        let (settings, state) =
            (Settings { max_moves: 1, witnesses, ..crate::manager::settings(lease) }, Arc::new(state));
        let leader = Leader::take_over(
            settings,
            ManagerId::from_u128(number.into()),
            Arc::clone(&state),
            Default::default(),
            now,
            effects,
        );
        Self { number, leader, commits: Commits::new(state), callers: BTreeMap::new(), writing: None, stalled: false }
    }

    pub fn stored(&self) -> &Arc<ClusterState> {
        self.commits.committed()
    }

    /// What a successor loads if this manager dies now.
    fn load(&self, last: LastWrite) -> ClusterState {
        let stored = self.stored();
        let (mut revision, mut records, mut changes) = (stored.revision, stored.stored_records(), Changes::default());
        if let Some(due) = self.writing.as_ref().filter(|_| last != LastWrite::Lost) {
            revision = due.next;
            if last == LastWrite::Stored {
                changes = Changes::clone(&due.changes);
                due.records.apply_to(&mut records);
            } else if due.records.is_empty() {
                changes = due.changes.beginning(|id| stored.executor(id), 1);
            }
        }
        let head = Head { cluster: stored.cluster.clone(), shard_count: stored.shard_count, revision };
        let shards = stored.shards().map(|(shard, row)| (shard, *row)).chain(changes.shards);
        let executors = stored.executors().chain(changes.executors.iter().map(|(id, row)| (*id, row)));
        let executors = executors.filter(|(id, _)| !changes.removed.contains(id));
        let state = ClusterState::from_rows(head, shards, executors.map(|(id, row)| (id, Executor::clone(row))));
        state.expect("the stored rows are sound").with_records(records).expect("the stored records are sound")
    }
}

impl Cluster {
    pub fn fail_over(&mut self, last: LastWrite) {
        let (before, mut effects) = (Arc::clone(self.manager.stored()), Vec::new());
        let (number, witnessed) = (self.manager.number + 1, self.witness.is_some());
        self.manager = Manager::take_over(number, witnessed, self.manager.load(last), self.now(), &mut effects);
        self.marks.add(Mark::TookOver);
        self.check_write(&before);
        let utc_ms = (86_400 - i64::from(MIDNIGHT) + i64::from(self.ticks)) * 1000;
        self.step(Event::Utc(utc_ms), &mut effects);
        self.perform(effects);
    }

    pub fn change_quota(&mut self, change: QuotaChange) {
        self.tell_leader(Event::Quota(OPERATOR, change));
    }

    pub fn serve(&mut self, caller: Caller, call: Request, quotas: Option<QuotaReport>) {
        let request = RequestId(self.manager.callers.last_key_value().map_or(0, |(last, _)| last.0 + 1));
        self.manager.callers.insert(request, caller);
        let (executor, key_hash) = (caller.1.executor, key_hash(caller.1.executor));
        self.tell_leader(match call {
            Request::Register(mut registration) => {
                registration.asks_witnesses = true;
                Event::Register { request, registration, key_hash, at_ms: 0 }
            }
            Request::Renew(renewal) => Event::Renew {
                request,
                renewal: Box::new(Renewal { quotas, asks_witnesses: true, ..*renewal }),
                key_hash,
            },
            Request::Deregister(_) => {
                Event::Deregister { request, id: executor, key_hash, quotas, ending: Ending::Stop }
            }
        });
    }

    pub fn tell_leader(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.step(event, &mut effects);
        self.perform(effects);
    }

    pub fn resume_store(&mut self, stored: bool) {
        let mut effects = Vec::new();
        self.manager.stalled = false;
        self.end_write(&if stored { WriteEnd::Applied } else { WriteEnd::Refused("full".to_owned()) }, &mut effects);
        self.perform(effects);
    }

    fn step(&mut self, event: Event, effects: &mut Vec<Effect>) {
        let now = self.now();
        self.manager.leader.step(now, event, effects);
    }

    fn end_write(&mut self, end: &WriteEnd, effects: &mut Vec<Effect>) {
        let before = Arc::clone(self.manager.stored());
        self.manager.writing = None;
        let ended = self.manager.commits.end(end);
        self.check_write(&before);
        self.tell_ended(ended, effects);
    }

    fn tell_ended(&mut self, ended: Vec<Ended<()>>, effects: &mut Vec<Effect>) {
        for Ended { batch, result, .. } in ended {
            self.step(Event::CommitEnded { batch, result }, effects);
        }
    }

    /// Runs the leader until it is idle. Writes end before a confirmation does, unless the store is stalled.
    fn perform(&mut self, mut effects: Vec<Effect>) {
        const MAX_ROUNDS: usize = 100;
        let mut confirming = false;
        for _ in 0..MAX_ROUNDS {
            for effect in std::mem::take(&mut effects) {
                confirming |= effect == Effect::Confirm;
                self.perform_one(effect, &mut effects);
            }
            match self.manager.commits.begin() {
                Begun::Write(due) if self.manager.stalled => self.manager.writing = Some(due),
                Begun::Write(_) => self.end_write(&WriteEnd::Applied, &mut effects),
                Begun::Unchanged(ended) => self.tell_ended(ended, &mut effects),
                Begun::Nothing if std::mem::take(&mut confirming) => {
                    self.step(Event::Confirmed(Confirmation::Leads), &mut effects)
                }
                Begun::Nothing if effects.is_empty() => return,
                Begun::Nothing => {}
            }
        }
        panic!("the leader does not come to rest: {effects:?}");
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "hints and timers are left out: a renewal may come at any time")]
    fn perform_one(&mut self, effect: Effect, effects: &mut Vec<Effect>) {
        match effect {
            Effect::Commit { batch, commands } => {
                let ended = self.manager.commits.add(batch, commands, ());
                self.tell_ended(ended, effects);
            }
            Effect::Poll { id, poll, .. } => {
                let answer = self.poll_witness(id, &poll);
                self.step(answer, effects);
            }
            Effect::Probe { request, .. } => {
                let process = self.processes[self.manager.callers[&request].0].as_ref();
                let answered_by = process.map(|process| process.holder.life().executor);
                self.step(Event::Probed { request, answered_by }, effects);
            }
            Effect::Reply(request, reply) => {
                let Some((at, attempt, delivery)) = self.manager.callers.remove(&request) else { return };
                let result = match reply {
                    Reply::Granted(grant) => Ok(Some(grant)),
                    Reply::Done
                    | Reply::Reservation(_)
                    | Reply::Joined(_)
                    | Reply::Beat(_)
                    | Reply::Reachability(_) => Ok(None),
                    Reply::Refused(refusal) => Err(CallError::Refused(refusal)),
                    Reply::Unknown(why) => Err(CallError::Unknown(why)),
                };
                self.send(Message::Answer(at, attempt, result), delivery);
            }
            _ => {}
        }
    }
}
