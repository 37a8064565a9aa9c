//! Registering: who may come in, and what becomes of a predecessor of the same name (R34, R35).

use super::leases::Lease;
use super::{Effect, Leader, Purpose, RequestId};
use crate::command::Command;
use crate::error::Refusal;
use crate::follow::ExecutorKind;
use crate::ids::{ExecutorId, ExecutorName, InvalidValue, LeaseKeyHash};
use crate::membership::Change;
use crate::protocol::Registration;
use crate::refusal::Mismatch;
use crate::routing::HASH_SCHEME;
use crate::state::Executor;
use crate::time::Tick;
use crate::witness::WitnessedLease;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A registration that is being decided on, with the row that it would become.
#[derive(Debug, Clone, Hash)]
struct Applicant {
    request: RequestId,
    registration: Box<Registration>,
    row: Executor,
}

/// Who has the name that an applicant asks for, or is about to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Predecessor {
    id: ExecutorId,
    kind: ExecutorKind,
}

/// How many departed lives are remembered. A copy of a registration that is older than that many departures is not expected.
const REMEMBERED_DEPARTURES: usize = 4096;

/// The registrations under way, and the lives that must not register again.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Registrations {
    probing: BTreeMap<RequestId, (Applicant, Predecessor)>,
    /// Those that are on their way into the store, by name, oldest first.
    entering: BTreeMap<ExecutorName, Vec<Predecessor>>,
    /// Lives that left under this leadership: a late copy of their registration must not bring them back.
    departed: BTreeSet<ExecutorId>,
    departure_order: VecDeque<ExecutorId>,
    /// For a registered executor, the follower that last asked for its name, and the number of that registration's report.
    challengers: BTreeMap<ExecutorId, (ExecutorId, u64)>,
}

impl Registrations {
    /// The write of a registration has ended.
    pub fn written(&mut self, Registration { executor, name, .. }: &Registration) {
        let Some(lives) = self.entering.get_mut(name) else { return };
        if let Some(at) = lives.iter().position(|life| life.id == *executor) {
            lives.remove(at);
        }
        if lives.is_empty() {
            self.entering.remove(name);
        }
    }

    pub fn depart(&mut self, id: ExecutorId) {
        self.challengers.remove(&id);
        if self.departed.insert(id) {
            self.departure_order.push_back(id);
        }
        if self.departure_order.len() > REMEMBERED_DEPARTURES
            && let Some(oldest) = self.departure_order.pop_front()
        {
            self.departed.remove(&oldest);
        }
    }

    /// Notes that `id` asks for the name of `holder` with this report `number`. Returns the number of its first request.
    pub fn challenge(&mut self, holder: ExecutorId, id: ExecutorId, number: u64) -> u64 {
        let challenger = self.challengers.entry(holder).or_insert((id, number));
        if challenger.0 != id {
            *challenger = (id, number);
        }
        challenger.1
    }

    /// Gives up on those that wait for a probe.
    pub fn take_probing(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        std::mem::take(&mut self.probing).into_keys()
    }
}

impl Leader {
    /// R34, R35: a life that was here before and left stays gone; whoever takes over a name is called first.
    pub(super) fn on_register(
        &mut self,
        request: RequestId,
        registration: Box<Registration>,
        (key_hash, registered_at_ms): (LeaseKeyHash, i64),
        out: &mut Vec<Effect>,
    ) {
        let screened = self.screen(&registration).map(|()| self.hear_timeline(registration.timeline, out));
        if let Some(refusal) = screened.err().or_else(|| self.timeline_refusal()) {
            return Self::refuse(request, refusal, out);
        }
        let terms = self.leases.terms_for(registration.asks_witnesses);
        let row = Executor {
            name: registration.name.clone(),
            address: registration.address.clone(),
            zone: registration.zone.clone(),
            weight: registration.weight,
            lease_length: terms.map_or(self.settings.lease, |terms| terms.ride_through),
            key_hash,
            draining: false,
            superseded: false,
            registered_at_ms,
        };
        let applicant = Applicant { request, registration, row };
        if self.state.executor(applicant.registration.executor).is_some() {
            return self.register_again(applicant, out);
        }
        match (self.predecessor(&applicant.registration), applicant.registration.kind) {
            (Some(predecessor), ExecutorKind::Follower) => {
                let returning = self.screen_returning(&applicant.registration, None);
                match returning.and_then(|()| self.challenge(&applicant.registration, predecessor.id)) {
                    // Nothing proves that the predecessor is gone: it is superseded and keeps its lease.
                    Ok(()) => self.admit(applicant, None, out),
                    Err(refusal) => Self::refuse(request, refusal, out),
                }
            }
            (Some(predecessor), ExecutorKind::Dialled) => {
                out.push(Effect::Probe { request, address: applicant.row.address.clone() });
                self.registrations.probing.insert(request, (applicant, predecessor));
            }
            (None, _) => self.admit(applicant, None, out),
        }
    }

    /// Two clusters, two services or two hash schemes must never mix. The oplog store is checked by the write.
    fn screen(&self, registration: &Registration) -> Result<(), Refusal> {
        let differs = |what, expected: String, actual: String| Err(Refusal::Mismatch { what, expected, actual });
        let (cluster, count) = (&self.state.cluster, self.state.shard_count);
        if registration.cluster != *cluster {
            return differs(Mismatch::Cluster, cluster.to_string(), registration.cluster.to_string());
        }
        if registration.hash_scheme != HASH_SCHEME {
            return differs(Mismatch::HashScheme, HASH_SCHEME.to_owned(), registration.hash_scheme.clone());
        }
        self.settings.program.accept(&registration.program)?;
        if registration.tunnel_hash.is_some() && registration.kind == ExecutorKind::Dialled {
            let accepted = "the id of a follower, because no set is pushed through a tunnel";
            return Err(Refusal::InvalidField(InvalidValue::new("executor_id", registration.executor, accepted)));
        }
        match registration.shard_count {
            Some(other) if other != count => differs(Mismatch::ShardCount, count.to_string(), other.to_string()),
            Some(_) | None => Ok(()),
        }
    }

    fn predecessor(&self, Registration { executor, name, .. }: &Registration) -> Option<Predecessor> {
        let entering = self.registrations.entering.get(name).into_iter().flatten();
        entering.rev().copied().find(|other| other.id != *executor).or_else(|| {
            let (id, _) = self.state.named(name)?;
            Some(Predecessor { id, kind: self.records.get(id)?.kind })
        })
    }

    /// Its row is not written again, so a late copy cannot bring back a life whose removal is being written.
    fn register_again(&mut self, applicant: Applicant, out: &mut Vec<Effect>) {
        let (request, id) = (applicant.request, applicant.registration.executor);
        // A leader may have died between storing the executor and storing its tunnel record.
        if let Some(command) = applicant.await_tunnel().filter(|_| !self.state.members().tunnels.contains_key(&id)) {
            return self.store_registration(request, applicant.registration, vec![command], out);
        }
        match self.authenticated(id, applicant.row.key_hash) {
            Ok(_) => self.await_first_grant(request, id, applicant.registration.asks_witnesses, out),
            Err(refusal) => Self::refuse(request, refusal, out),
        }
    }

    /// An earlier leader may have stored the executor without witnesses. The next pass stores them.
    fn await_first_grant(&mut self, request: RequestId, id: ExecutorId, asks_witnesses: bool, out: &mut Vec<Effect>) {
        self.leases.hear_witness_support(self.active, (&self.state, id), asks_witnesses, false);
        self.await_confirmation(request, id, Some(0), out);
    }

    /// R35: a port is bound once. So if the new process itself answers, its predecessor at that address is gone; and if it does not, it is
    /// not there: most likely it is the one that died, and its registration was late.
    pub(super) fn on_probed(&mut self, request: RequestId, answered_by: Option<ExecutorId>, out: &mut Vec<Effect>) {
        let Some((applicant, predecessor)) = self.registrations.probing.remove(&request) else { return };
        let Registration { executor: id, name, address, .. } = &*applicant.registration;
        if self.state.executor(*id).is_some() {
            // Another copy of this registration was quicker.
            return self.register_again(applicant, out);
        }
        // A follower need not have bound its address, so another process there does not prove that it is gone.
        let replaces = (predecessor.kind == ExecutorKind::Dialled).then_some(predecessor.id);
        let same_address = self.state.executor(predecessor.id).is_some_and(|earlier| earlier.address == *address);
        let gone = replaces.filter(|earlier| same_address && answered_by != Some(*earlier));
        if let Err(refusal) = self.screen_returning(&applicant.registration, gone) {
            return Self::refuse(request, refusal, out);
        }
        if answered_by != Some(*id) && self.predecessor(&applicant.registration).is_some() {
            let who = answered_by.map_or_else(|| "nobody".to_owned(), |other| format!("executor {other}"));
            let why = format!("{who} answered the manager at {address} in its place");
            return Self::refuse(request, Refusal::NameTaken { name: name.to_string(), why }, out);
        }
        self.admit(applicant, replaces, out);
    }

    /// A process that lost its registration is no newcomer: it takes the name only from its own previous life, or from one that is
    /// `gone` from the same address. It is superseded once the name's holder is seen to run, and waits until then: the holder may have died, or be a row of a
    /// restored backup.
    fn screen_returning(&self, registration: &Registration, gone: Option<ExecutorId>) -> Result<(), Refusal> {
        let holder = self.predecessor(registration).map(|predecessor| predecessor.id);
        let (Some(previous), Some(holder)) = (registration.previous_life, holder) else { return Ok(()) };
        if holder == previous || Some(holder) == gone {
            return Ok(());
        }
        // A registration alone is no sign of life: it may arrive after its process has died.
        let seen = self.records.get(holder).is_some_and(|it| it.is_found() == Some(true))
            || self.leases.executors().get(holder).is_some_and(Lease::was_renewed);
        if seen && self.fleet(self.active).renews(holder) {
            return Err(Refusal::Superseded);
        }
        let why = format!("executor {holder} has it until its lease ends");
        Err(Refusal::NameTaken { name: registration.name.to_string(), why })
    }

    fn admit(&mut self, applicant: Applicant, replaces: Option<ExecutorId>, out: &mut Vec<Effect>) {
        let tunnel = applicant.await_tunnel();
        let Applicant { request, registration, row } = applicant;
        if self.registrations.departed.contains(&registration.executor) {
            return Self::refuse(request, Refusal::UnknownExecutor, out);
        }
        let mut command = Command::Register { id: registration.executor, executor: row, replaces };
        if let Some(store) = registration.oplog_store.clone() {
            command = Command::WithOplogStore(store, Box::new(command));
        }
        let mut commands = self.after_last_totals(replaces.as_slice(), command);
        commands.extend(tunnel);
        if let Some(terms) = self.leases.terms_for(registration.asks_witnesses) {
            let lease = WitnessedLease { terms: vec![terms.clone()], longest_grant: None };
            commands.push(Command::SetWitnessedLease(registration.executor, Some(lease)));
        }
        self.store_registration(request, registration, commands, out);
    }

    /// The registration is stored.
    pub(super) fn registered(
        &mut self,
        now: Tick,
        request: RequestId,
        registration: Registration,
        out: &mut Vec<Effect>,
    ) {
        let id = registration.executor;
        if let Some(record) = self.records.get_mut(id) {
            record.heard_at = Some(now);
        }
        self.hear_program(id, &registration.program);
        self.hear_report(id, registration.report, out);
        self.hear_progress(now, (id, None), registration.progress, out);
        self.settle_if_cold(now, out);
        self.await_first_grant(request, id, registration.asks_witnesses, out);
        self.want_pass(now, out);
    }

    fn store_registration(
        &mut self,
        request: RequestId,
        registration: Box<Registration>,
        commands: Vec<Command>,
        out: &mut Vec<Effect>,
    ) {
        let entering = Predecessor { id: registration.executor, kind: registration.kind };
        self.registrations.entering.entry(registration.name.clone()).or_default().push(entering);
        self.commit(Purpose::Register(request, registration), commands, out);
    }
}

impl Applicant {
    /// G13: the command that stores the hash of its tunnel secret, if it has one.
    fn await_tunnel(&self) -> Option<Command> {
        let (executor, secret_hash) = (self.registration.executor, self.registration.tunnel_hash?);
        Some(Command::Members(Change::AwaitTunnel { executor, key_hash: self.row.key_hash, secret_hash }))
    }
}
