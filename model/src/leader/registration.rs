//! Registering: who may come in, and what becomes of a predecessor of the same name (R34, R35).

use super::{Effect, Leader, Purpose, RequestId};
use crate::command::Command;
use crate::extras::RegistrationExtras;
use crate::ids::{ExecutorId, ExecutorName, GrantSeq, InvalidValue, LeaseKeyHash};
use crate::membership::Change;
use crate::message::Registration;
use crate::refusal::{Mismatch, Refusal};
use crate::routing::HASH_SCHEME;
use crate::state::Executor;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A registration that waits for a probe.
#[derive(Debug, Clone, Hash)]
struct PendingRegistration {
    id: ExecutorId,
    row: Executor,
    extras: RegistrationExtras,
    predecessor: ExecutorId,
}

/// How many departed lives are remembered. A copy of a registration that is older than that many departures is not expected.
const REMEMBERED_DEPARTURES: usize = 4096;

/// The registrations under way, and the lives that must not register again.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Registrations {
    probing: BTreeMap<RequestId, PendingRegistration>,
    /// Those that are on their way into the store, by name, oldest first.
    entering: BTreeMap<ExecutorName, Vec<ExecutorId>>,
    /// Lives that left under this leadership: a late copy of their registration must not bring them back.
    departed: BTreeSet<ExecutorId>,
    departure_order: VecDeque<ExecutorId>,
}

impl Registrations {
    /// The write of a registration has ended.
    pub fn written(&mut self, id: ExecutorId, name: &ExecutorName) {
        let Some(lives) = self.entering.get_mut(name) else { return };
        if let Some(at) = lives.iter().position(|life| *life == id) {
            lives.remove(at);
        }
        if lives.is_empty() {
            self.entering.remove(name);
        }
    }

    pub fn depart(&mut self, id: ExecutorId) {
        if self.departed.insert(id) {
            self.departure_order.push_back(id);
        }
        if self.departure_order.len() > REMEMBERED_DEPARTURES
            && let Some(oldest) = self.departure_order.pop_front()
        {
            self.departed.remove(&oldest);
        }
    }

    /// Gives up on those that wait for a probe.
    pub fn take_probing(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        std::mem::take(&mut self.probing).into_keys()
    }
}

impl Leader {
    /// Two clusters, two services, two hash schemes or two oplog stores must never mix.
    pub(super) fn screen(&self, registration: &Registration, extras: &RegistrationExtras) -> Result<(), Refusal> {
        let differs = |what, expected: String, actual: String| Err(Refusal::Mismatch { what, expected, actual });
        let (cluster, count) = (&self.state.cluster, self.state.shard_count);
        if registration.cluster != *cluster {
            return differs(Mismatch::Cluster, cluster.to_string(), registration.cluster.to_string());
        }
        if registration.hash_scheme != HASH_SCHEME {
            return differs(Mismatch::HashScheme, HASH_SCHEME.to_owned(), registration.hash_scheme.clone());
        }
        self.settings.program.accept(&extras.program)?;
        if extras.tunnel_hash.is_some() && !registration.executor.is_follower() {
            let accepted = "the id of a follower, because no set is pushed through a tunnel";
            return Err(Refusal::InvalidField(InvalidValue::new("executor_id", registration.executor, accepted)));
        }
        match registration.shard_count {
            Some(other) if other != count => differs(Mismatch::ShardCount, count.to_string(), other.to_string()),
            Some(_) | None => extras.oplog_store.as_ref().map_or(Ok(()), |store| store.check(self.state.oplog_store())),
        }
    }

    pub(super) fn introduce(
        &self,
        from: Registration,
        key_hash: LeaseKeyHash,
        registered_at_ms: i64,
    ) -> (ExecutorId, Executor) {
        let row = Executor {
            name: from.name,
            address: from.address,
            zone: from.zone,
            weight: from.weight,
            lease_length: self.settings.lease,
            key_hash,
            draining: false,
            superseded: false,
            registered_at_ms,
        };
        (from.executor, row)
    }

    /// R34, R35: a life that was here before and left stays gone; whoever takes over a name is called first.
    pub(super) fn on_register(
        &mut self,
        request: RequestId,
        (id, row): (ExecutorId, Executor),
        extras: RegistrationExtras,
        out: &mut Vec<Effect>,
    ) {
        if self.state.executor(id).is_some() {
            // A leader may have died between storing the executor and storing its tunnel record.
            if let Some(command) =
                await_tunnel(id, &row, &extras).filter(|_| !self.state.members().tunnels.contains_key(&id))
            {
                return self.store_registration(request, (id, row.name, extras), vec![command], out);
            }
            return self.register_again(request, id, row.key_hash, out);
        }
        match self.predecessor(id, &row) {
            Some(predecessor) if id.is_follower() => {
                let returning = self.screen_returning((id, &row), &extras, None);
                match returning.and_then(|()| self.challenge((id, &row), extras.report.number, predecessor)) {
                    // Nothing proves that the predecessor is gone: it is superseded and keeps its lease.
                    Ok(()) => self.admit(request, (id, row, extras), None, out),
                    Err(refusal) => Self::refuse(request, refusal, out),
                }
            }
            Some(predecessor) => {
                out.push(Effect::Probe { request, address: row.address.clone() });
                self.registrations.probing.insert(request, PendingRegistration { id, row, extras, predecessor });
            }
            None => self.admit(request, (id, row, extras), None, out),
        }
    }

    /// Who has the name of `row`, or is about to: a registration may be on its way into the store.
    fn predecessor(&self, id: ExecutorId, row: &Executor) -> Option<ExecutorId> {
        let entering = self.registrations.entering.get(&row.name).into_iter().flatten();
        let entering = entering.rev().copied().find(|other| *other != id);
        entering.or_else(|| self.state.named(&row.name).map(|(id, _)| id))
    }

    /// Nothing is written, so a late copy cannot bring back a life whose removal is being written.
    fn register_again(&mut self, request: RequestId, id: ExecutorId, key_hash: LeaseKeyHash, out: &mut Vec<Effect>) {
        match self.authenticated(id, key_hash) {
            Ok(_) => self.await_confirmation(request, id, Some(0), out),
            Err(refusal) => Self::refuse(request, refusal, out),
        }
    }

    /// R35: a port is bound once. So if the new process itself answers, its predecessor at that address is gone; and if it does not, it is
    /// not there: most likely it is the one that died, and its registration was late.
    pub(super) fn on_probed(&mut self, request: RequestId, answered_by: Option<ExecutorId>, out: &mut Vec<Effect>) {
        let Some(PendingRegistration { id, row, extras, predecessor }) = self.registrations.probing.remove(&request)
        else {
            return;
        };
        if self.state.executor(id).is_some() {
            // Another copy of this registration was quicker.
            return self.register_again(request, id, row.key_hash, out);
        }
        let same_address = self.state.executor(predecessor).is_some_and(|earlier| earlier.address == row.address);
        let gone =
            (same_address && !predecessor.is_follower() && answered_by != Some(predecessor)).then_some(predecessor);
        if let Err(refusal) = self.screen_returning((id, &row), &extras, gone) {
            return Self::refuse(request, refusal, out);
        }
        if answered_by != Some(id) && self.predecessor(id, &row).is_some() {
            let who = answered_by.map_or_else(|| "nobody".to_owned(), |other| format!("executor {other}"));
            let why = format!("{who} answered the manager at {} in its place", row.address);
            return Self::refuse(request, Refusal::NameTaken { name: row.name.to_string(), why }, out);
        }
        self.admit(request, (id, row, extras), Some(predecessor), out);
    }

    /// A process that lost its registration is no newcomer: it takes the name only from its own previous life, or from one that is
    /// `gone` from the same address. It is superseded once the name's holder is seen to run, and waits until then: the holder may have died, or be a row of a
    /// restored backup.
    fn screen_returning(
        &self,
        (id, row): (ExecutorId, &Executor),
        extras: &RegistrationExtras,
        gone: Option<ExecutorId>,
    ) -> Result<(), Refusal> {
        let (Some(previous), Some(holder)) = (extras.previous_life, self.predecessor(id, row)) else { return Ok(()) };
        if holder == previous || Some(holder) == gone {
            return Ok(());
        }
        // A registration alone is no sign of life: it may arrive after its process has died.
        let seen = self.records.get(holder).is_some_and(|it| it.is_found() == Some(true) || it.granted > GrantSeq(1));
        if seen && self.fleet(self.active).renews(holder) {
            return Err(Refusal::Superseded);
        }
        let why = format!("executor {holder} has it until its lease ends");
        Err(Refusal::NameTaken { name: row.name.to_string(), why })
    }

    fn admit(
        &mut self,
        request: RequestId,
        (id, executor, extras): (ExecutorId, Executor, RegistrationExtras),
        replaces: Option<ExecutorId>,
        out: &mut Vec<Effect>,
    ) {
        if self.registrations.departed.contains(&id) {
            return Self::refuse(request, Refusal::UnknownExecutor, out);
        }
        let name = executor.name.clone();
        let tunnel = await_tunnel(id, &executor, &extras);
        let mut command = Command::Register { id, executor, replaces };
        if let Some(store) = extras.oplog_store.clone() {
            command = Command::WithOplogStore(store, Box::new(command));
        }
        let mut commands = self.after_last_totals(replaces.as_slice(), command);
        commands.extend(tunnel);
        self.store_registration(request, (id, name, extras), commands, out);
    }

    fn store_registration(
        &mut self,
        request: RequestId,
        (id, name, extras): (ExecutorId, ExecutorName, RegistrationExtras),
        commands: Vec<Command>,
        out: &mut Vec<Effect>,
    ) {
        self.registrations.entering.entry(name.clone()).or_default().push(id);
        self.commit(Purpose::Register(request, id, name, Box::new(extras)), commands, out);
    }
}

/// G13: the command that stores the hash of a registration's tunnel secret, if it has one.
fn await_tunnel(executor: ExecutorId, row: &Executor, extras: &RegistrationExtras) -> Option<Command> {
    Some(Command::Members(Change::AwaitTunnel { executor, key_hash: row.key_hash, secret_hash: extras.tunnel_hash? }))
}
