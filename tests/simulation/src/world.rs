//! What is seen of every party, for checkers that share nothing with what they check.

use crate::clock::{self, MachineClock};
use crate::process::Machine;
use leasehold_actors::clock::Clock;
use leasehold_actors::holder::message::CurrentLife;
use leasehold_model::fence::{Admitted, Fence};
use leasehold_model::membership::Beat;
use leasehold_model::protocol::Registration;
use leasehold_model::routing::shard_of;
use leasehold_model::state::ClusterState;
use leasehold_model::{Address, AgentId, ExecutorId, ManagerId, ShardCount, ShardId, ShardSet};
use leasehold_persistence::oplog::{EntryIndex, Writer};
use leasehold_rpc::tunnel::TunnelStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How many shards the simulated cluster has.
pub const SHARDS: u32 = 16;
/// How long its leases last.
pub const LEASE: Duration = Duration::from_secs(3);
/// How long a candidacy lasts unseen.
pub const ELECTION_TTL: Duration = Duration::from_millis(1_200);
/// What clocks may differ by: large, so that a mistake in it shows within one lease.
pub const ALLOWANCE_PPM: u32 = 20_000;
/// How long one step of the simulation is.
pub const TICK: Duration = Duration::from_millis(5);

/// Every shard.
pub fn shards() -> impl Iterator<Item = ShardId> {
    (0..SHARDS).map(ShardId)
}

/// Something that a party did, in the order in which it happened.
#[derive(Debug, Clone)]
pub enum Event {
    /// A manager read the state and owns the store from now on.
    TookOver { host: String },
    /// A write was applied; this is stored now.
    Committed { state: Arc<ClusterState> },
    /// A replica has become the primary, and the former one still commits.
    Promoted,
    /// The former primary applied a write.
    LostCommit { state: Arc<ClusterState> },
    /// A write met another revision than its writer believed in.
    Misjudged { host: String, why: String },
    /// The store was put back to an earlier state.
    Restored { state: Arc<ClusterState> },
    /// A set left a manager.
    Told { host: String, to: ExecutorId, set: ShardSet },
    /// A grant left a manager, which takes it and its extensions as ended at `until`.
    Granted { to: ExecutorId, until: Duration },
    /// A grant arrived. Without extensions it is over at `until`.
    GrantHeard { by: ExecutorId, until: Duration },
    /// A manager has read the restored state: from now on it binds.
    NewWorld,
    /// The leader's place in the election's queue was taken from it by force.
    Deposed,
    /// A registration was acknowledged: its answer arrived.
    Registered(ExecutorId),
    /// The manager on `host` says that it does not know this executor.
    Unknown { host: String, executor: ExecutorId },
    /// The executor on `host` hears that another process has its name.
    Superseded { host: String },
    /// An executor asks to leave.
    Leaving(ExecutorId),
    /// A beat with claims or clean-ups reached a manager.
    Beat(Beat),
    /// An oplog was claimed.
    Claimed { agent: AgentId, writer: Writer, next: EntryIndex },
    /// Entries with these keys, sent by the executor on `host`, were appended.
    Appended { host: String, agent: AgentId, keys: Vec<String> },
    /// The executors' store has forgotten what it had acknowledged of an oplog.
    Forgotten { agent: AgentId, keys: BTreeSet<String>, last: Option<(EntryIndex, Writer)>, recorded: Option<Writer> },
    /// An agent's code decided about an invocation that changes it.
    Decided { process: usize, shard: ShardId, admitted: bool },
    /// A call with this key is sent to the executor on `host`.
    Trying { host: String, key: String },
    /// It ended, and nothing was done.
    Refused { host: String, key: String, why: String },
    /// Work used some of a quota.
    Quota(crate::quotas::Use),
    /// A caller's operation begins.
    Began { agent: String, key: String },
    /// It is answered: the counter's value.
    Answered { agent: String, key: String, value: u64, read: bool },
}

/// One life of an executor process.
pub struct Process {
    /// Its place in the list of processes.
    pub number: usize,
    /// Where it runs.
    pub host: String,
    /// The executor name that it was given.
    pub name: String,
    /// Whether another process with that name ran as it began.
    pub rivalled: bool,
    /// The clock that it measures its lease by.
    pub clock: MachineClock,
    /// Its admission.
    pub fence: Fence,
    /// Whom it is registered as.
    pub life: CurrentLife,
    /// How many agents it has in memory, by the life that began them and their shard.
    pub agents: Mutex<BTreeMap<(ExecutorId, ShardId), usize>>,
    /// Agents that look an idempotency key up before they decide: which, and whether their shard was admitted when they began to.
    pub lookups: Mutex<BTreeMap<AgentId, (String, bool)>>,
    alive: AtomicBool,
}

impl Process {
    /// Whether it has not ended.
    pub fn alive(&self) -> bool {
        self.alive.load(Ordering::SeqCst)
    }

    /// What it admits at this instant.
    pub fn admits(&self, shard: ShardId) -> Option<Admitted> {
        self.alive().then(|| self.fence.admit(self.clock.now(), shard).ok()).flatten()
    }

    /// An invocation of `agent` looks `key` up. Asked again for the same key, it is the same invocation still.
    pub fn looks_up(&self, agent: &AgentId, key: &str) {
        let shards = ShardCount::new(SHARDS).expect("a small number");
        let admitted = self.admits(shard_of(agent, shards)).is_some();
        let mut lookups = lock(&self.lookups);
        if lookups.get(agent).is_none_or(|(asked, _)| asked != key) {
            lookups.insert(agent.clone(), (key.to_owned(), admitted));
        }
    }

    /// Whether its lease runs.
    pub fn has_lease(&self) -> bool {
        self.alive() && self.clock.now() < self.fence.deadline()
    }

    /// When its lease ends if nothing renews it and its machine does not sleep.
    pub fn lease_ends(&self) -> Duration {
        clock::now() + self.clock.lasts(self.fence.deadline().since(self.clock.now()))
    }

    /// Agents of `shard` in its memory that `life` began.
    pub fn agents_of(&self, life: ExecutorId, shard: ShardId) -> usize {
        lock(&self.agents).get(&(life, shard)).copied().unwrap_or_default()
    }
}

/// A lock that a panic elsewhere does not spoil.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// See the module.
#[derive(Default)]
pub struct World {
    /// What the executor on each host says of its tunnel.
    pub tunnels: Mutex<BTreeMap<String, watch::Receiver<TunnelStatus>>>,
    /// Every beat with claims or clean-ups.
    pub beats: Mutex<Vec<Beat>>,
    /// A copy of one, which arrives just before the next beat.
    pub late_beat: Mutex<Option<Beat>>,
    events: Mutex<Vec<(Duration, Event)>>,
    processes: Mutex<Vec<Arc<Process>>>,
    ended: Mutex<Vec<(String, String)>>,
    reached: Mutex<BTreeMap<String, u64>>,
    managers: Mutex<BTreeMap<ManagerId, String>>,
    leader: Mutex<Option<String>>,
    registrations: Mutex<BTreeMap<ExecutorId, Registration>>,
    /// What the next manager is started with.
    pub witness_config: Mutex<crate::witnesses::Config>,
    /// What the work that spends quotas does.
    pub quota_phase: tokio::sync::watch::Sender<crate::quotas::Phase>,
}

impl World {
    /// Something happened now.
    pub fn happen(&self, event: Event) {
        if let Event::TookOver { host } = &event {
            *lock(&self.leader) = Some(host.clone());
        }
        lock(&self.events).push((clock::now(), event));
    }

    /// An executor asks to be registered.
    pub fn registers(&self, registration: Registration) {
        lock(&self.registrations).insert(registration.executor, registration);
    }

    /// What executors that are dead by now had sent to be registered.
    pub fn registrations_of_the_dead(&self) -> Vec<Registration> {
        let alive: BTreeSet<_> = self.processes().iter().filter(|it| it.alive()).map(|it| it.life.read()).collect();
        let registrations = lock(&self.registrations);
        registrations.values().filter(|it| !alive.contains(&it.executor)).cloned().collect()
    }

    /// Where this executor life runs, or ran.
    pub fn host_of(&self, executor: ExecutorId) -> Option<String> {
        lock(&self.registrations).get(&executor).map(|it| crate::net::host(&it.address))
    }

    /// Where the executor on `host` has its newest tunnel.
    pub fn gateway_of(&self, host: &str) -> Option<Address> {
        lock(&self.tunnels).get(host)?.borrow().gateway.clone()
    }

    /// Who took over last.
    pub fn leader(&self) -> Option<String> {
        lock(&self.leader).clone()
    }

    /// What happened since this was last asked.
    pub fn happened(&self) -> Vec<(Duration, Event)> {
        std::mem::take(&mut lock(&self.events))
    }

    /// Something worth reaching was reached.
    pub fn reach(&self, what: impl Into<String>) {
        *lock(&self.reached).entry(what.into()).or_default() += 1;
    }

    /// What was reached, and how often.
    pub fn reached(&self) -> BTreeMap<String, u64> {
        lock(&self.reached).clone()
    }

    /// A set of this manager left `host`: it is the same host each time, or somebody speaks for another.
    pub fn speaks(&self, manager: ManagerId, host: &str) -> bool {
        lock(&self.managers).entry(manager).or_insert_with(|| host.to_owned()) == host
    }

    /// An executor process begins on `machine`.
    pub fn begin(&self, machine: &Machine, clock: MachineClock, fence: Fence, life: CurrentLife) -> Arc<Process> {
        let (name, mut processes) = (lock(&machine.name).clone(), lock(&self.processes));
        let process = Arc::new(Process {
            number: processes.len(),
            host: machine.host.clone(),
            rivalled: processes.iter().any(|other| other.alive() && other.name == name),
            name,
            clock,
            fence,
            life,
            agents: Mutex::default(),
            lookups: Mutex::default(),
            alive: AtomicBool::new(true),
        });
        processes.push(Arc::clone(&process));
        process
    }

    /// Nothing runs on `host` any more.
    pub fn end(&self, host: &str) {
        for process in self.processes().iter().filter(|process| process.host == host) {
            process.alive.store(false, Ordering::SeqCst);
        }
    }

    /// Every executor process there ever was.
    pub fn processes(&self) -> Vec<Arc<Process>> {
        lock(&self.processes).clone()
    }

    /// The process on `host` says that it is done, and why. Only its first reason counts.
    pub fn says_ended(&self, host: &str, why: String) {
        let mut ended = lock(&self.ended);
        if !ended.iter().any(|(known, _)| known == host) {
            ended.push((host.to_owned(), why));
        }
    }

    /// Who said so since this was last asked.
    pub fn said_ended(&self) -> Vec<(String, String)> {
        std::mem::take(&mut lock(&self.ended))
    }
}
