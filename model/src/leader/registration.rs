//! Decides whether an executor may register, and what becomes of a *predecessor* that has the same name.
//!
//! An executor keeps its name across restarts, and gets a new id for each registration, or *life*. Usually a new life
//! takes the name over. But the registration of a process that has since died can arrive late, and must not displace
//! its live successor. So an applicant for a name that is taken must first show that it is alive. If the leader can
//! dial the applicant, it probes the applicant's address. A follower, which is never dialled, has to ask a second time.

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

/// The executor that has the name that an applicant asks for, or whose registration under that name is being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Predecessor {
    id: ExecutorId,
    kind: ExecutorKind,
}

/// How many departed lives are remembered, so that a late duplicate of their registration is refused. No duplicate is
/// expected to arrive after this many further departures.
const REMEMBERED_DEPARTURES: usize = 4096;

/// The registrations under way, and the lives that must not register again.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Registrations {
    /// The applicants whose address is being probed.
    probing: BTreeMap<RequestId, (Applicant, Predecessor)>,
    /// The registrations that are being written, by name, oldest first.
    entering: BTreeMap<ExecutorName, Vec<Predecessor>>,
    /// The lives that have left under this leader. A late duplicate of their registration must not bring them back.
    departed: BTreeSet<ExecutorId>,
    departure_order: VecDeque<ExecutorId>,
    /// For a registered executor, the follower that last asked for its name, and the number of that registration's
    /// report.
    challengers: BTreeMap<ExecutorId, (ExecutorId, u64)>,
}

impl Registrations {
    /// Records that the write of `registration` has ended, whether or not it has succeeded.
    pub fn written(&mut self, registration: &Registration) {
        let Registration { executor, name, .. } = registration;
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

    /// Records that `id` asks for the name of `predecessor`, in a request with the report `number`. Returns the number
    /// in its first such request.
    pub fn challenge(&mut self, predecessor: ExecutorId, id: ExecutorId, number: u64) -> u64 {
        let (challenger, first_number) = self.challengers.entry(predecessor).or_insert((id, number));
        if *challenger != id {
            *challenger = id;
            *first_number = number;
        }
        *first_number
    }

    /// Removes and returns the requests that wait for a probe.
    pub fn take_probing(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        std::mem::take(&mut self.probing).into_keys()
    }
}

impl Leader {
    /// Checks a registration, and stores it unless the applicant must first show that it is alive (R34).
    pub(super) fn on_register(
        &mut self,
        request: RequestId,
        registration: Box<Registration>,
        key_hash: LeaseKeyHash,
        registered_at_ms: i64,
        out: &mut Vec<Effect>,
    ) {
        if let Err(refusal) = self.screen(&registration) {
            return Self::refuse(request, refusal, out);
        }
        self.hear_timeline(registration.timeline, out);
        if let Some(refusal) = self.timeline_refusal() {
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
                    // Nothing proves that the predecessor is gone, so it loses the name but keeps its lease.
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

    /// Refuses an executor that does not fit this cluster. Its oplog store is checked later, by the write.
    fn screen(&self, registration: &Registration) -> Result<(), Refusal> {
        let differs = |what, expected: String, actual: String| Err(Refusal::Mismatch { what, expected, actual });
        let cluster = &self.state.cluster;
        if registration.cluster != *cluster {
            return differs(Mismatch::Cluster, cluster.to_string(), registration.cluster.to_string());
        }
        if registration.hash_scheme != HASH_SCHEME {
            return differs(Mismatch::HashScheme, HASH_SCHEME.to_owned(), registration.hash_scheme.clone());
        }
        self.settings.program.accept(&registration.program)?;
        self.screen_service(registration)?;

        if registration.tunnel_hash.is_some() && registration.kind == ExecutorKind::Dialled {
            let accepted = "the id of a follower, because no set is pushed through a tunnel";
            return Err(Refusal::InvalidField(InvalidValue::new("executor_id", registration.executor, accepted)));
        }

        let count = self.state.shard_count;
        match registration.shard_count {
            Some(other) if other != count => differs(Mismatch::ShardCount, count.to_string(), other.to_string()),
            Some(_) | None => Ok(()),
        }
    }

    /// Without `cluster.service`, refuses a new process whose service is not that of the running executors.
    ///
    /// A process that only registers anew was a member already, so this check never ends a running executor.
    fn screen_service(&self, registration: &Registration) -> Result<(), Refusal> {
        let is_configured = self.settings.accepts_any_service || self.settings.program.service.is_some();
        if is_configured || registration.previous_life.is_some() {
            return Ok(());
        }

        let running = self.records.iter().filter_map(|(_, record)| record.program.as_ref()?.service.as_ref());
        registration.program.check_service_among(running).map_err(Refusal::InvalidField)
    }

    /// The executor that has the name in `registration`. If a registration under that name is being written, it takes
    /// precedence over the stored executor.
    fn predecessor(&self, registration: &Registration) -> Option<Predecessor> {
        let entering = self.registrations.entering.get(&registration.name).into_iter().flatten();
        if let Some(latest) = entering.rev().find(|other| other.id != registration.executor) {
            return Some(*latest);
        }
        let (id, _) = self.state.named(&registration.name)?;
        Some(Predecessor { id, kind: self.records.get(id)?.kind })
    }

    /// Answers a repeated registration of an executor that is stored.
    ///
    /// Its row is not written again, so a late duplicate cannot bring back a life whose removal is being written.
    fn register_again(&mut self, applicant: Applicant, out: &mut Vec<Effect>) {
        let request = applicant.request;
        let id = applicant.registration.executor;

        // A leader may have died between storing the executor and storing its tunnel record.
        if let Some(command) = applicant.await_tunnel()
            && !self.state.members().tunnels.contains_key(&id)
        {
            return self.store_registration(request, applicant.registration, vec![command], out);
        }

        match self.authenticated(id, applicant.row.key_hash) {
            Ok(_) => self.await_first_grant(request, id, applicant.registration.asks_witnesses, out),
            Err(refusal) => Self::refuse(request, refusal, out),
        }
    }

    /// Queues the registration of a stored executor for its grant.
    fn await_first_grant(&mut self, request: RequestId, id: ExecutorId, asks_witnesses: bool, out: &mut Vec<Effect>) {
        // An earlier leader may have stored the executor without witnesses. Then the next pass stores them.
        self.leases.hear_witness_support(self.active, &self.state, id, asks_witnesses, false);
        self.await_confirmation(request, id, Some(0), out);
    }

    /// Decides whether an applicant gets a name that is taken. That depends on which executor answered the probe of the
    /// applicant's address (R35).
    ///
    /// Only one process can listen on a port. So if the applicant itself answers, a predecessor at the same address is
    /// gone. If the applicant does not answer, it has most likely died, and its registration has arrived late.
    pub(super) fn on_probed(&mut self, request: RequestId, answered_by: Option<ExecutorId>, out: &mut Vec<Effect>) {
        let Some((applicant, predecessor)) = self.registrations.probing.remove(&request) else { return };
        let Registration { executor: id, name, address, .. } = &*applicant.registration;
        if self.state.executor(*id).is_some() {
            // A duplicate of this registration has been stored meanwhile.
            return self.register_again(applicant, out);
        }

        // A predecessor that is a follower may not listen at its address at all. So another process at that address
        // does not prove that the predecessor is gone.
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

    /// Checks a process that registers anew because it has lost its registration.
    ///
    /// Another process may have taken its name meanwhile, and must keep it. So the returning process may take the name
    /// only from its own previous life, or from a predecessor that is `gone` from the same address.
    fn screen_returning(&self, registration: &Registration, gone: Option<ExecutorId>) -> Result<(), Refusal> {
        let Some(previous_life) = registration.previous_life else { return Ok(()) };
        let Some(Predecessor { id: other, .. }) = self.predecessor(registration) else { return Ok(()) };
        if other == previous_life || Some(other) == gone {
            return Ok(());
        }

        // The refusal is final only if the other executor is seen to run. Its row alone does not show that: its
        // registration may have arrived after it died, or the row may come from a restored backup.
        let was_seen = self.records.get(other).is_some_and(|it| it.is_found() == Some(true))
            || self.leases.executors().get(other).is_some_and(Lease::was_renewed);
        if was_seen && self.fleet(self.active).renews(other) {
            return Err(Refusal::Superseded);
        }
        let why = format!("executor {other} has it until its lease ends");
        Err(Refusal::NameTaken { name: registration.name.to_string(), why })
    }

    /// Writes the registration. `replaces` names a predecessor that the write removes if it has the same address.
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

    /// Continues with a registration that has been stored: records what it reports, and queues it for its grant.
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
        self.hear_progress(now, id, None, registration.progress, out);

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
    /// The command that stores the hash of the applicant's tunnel secret, if it uses a tunnel.
    fn await_tunnel(&self) -> Option<Command> {
        let executor = self.registration.executor;
        let secret_hash = self.registration.tunnel_hash?;
        Some(Command::Members(Change::AwaitTunnel { executor, key_hash: self.row.key_hash, secret_hash }))
    }
}
