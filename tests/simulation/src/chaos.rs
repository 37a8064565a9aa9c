//! What goes wrong, and when: drawn from the seed.

mod gateways;
mod witnesses;

use crate::actor_failures::{self, ActorFailures};
use crate::cluster::{CALLERS, Cluster, EXECUTORS, SPARE};
use crate::coverage;
use crate::invariants::Violation;
use crate::process::callers::Request;
use crate::process::{Orders, Prepares};
use crate::storage::{Cut, Weather};
use crate::world::{ELECTION_TTL, LEASE};
use leasehold_model::ShardId;
use leasehold_model::steering::Steer;
use leasehold_persistence::cluster::memory::Snapshot;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use std::time::Duration;

/// How long faults go on.
const CHAOS: Duration = Duration::from_secs(24);
/// One seed in so many puts the cluster's store back to a backup.
const RESTORES: u64 = 8;
/// One seed in so many loses what the executors' store acknowledged last, again and again.
const FORGETS: u64 = 8;

/// The shard that operators pin.
const PINNED: ShardId = ShardId(3);

/// What ends a fault.
#[derive(Debug, Clone)]
enum Undo {
    Repair(String, String),
    RepairOneWay(String, String),
    Release(String, String),
    Begin(String),
    MendStore(String),
    CalmStores,
    /// The second half of a fault.
    CutAnswers(String),
    /// With or without the lease that the leader's place in the queue hangs on.
    Depose(bool),
    Hear(String),
    /// Grants of this manager arrive in time again.
    Grants(String),
    /// Requests of this executor reach the witnesses again.
    Extensions(String),
    Undrain(String),
    MendHost(String),
    Steer(Steer),
    Latency,
    FailOver,
}

/// The faults of one seed.
pub struct Chaos {
    rng: StdRng,
    undo: Vec<(Duration, Undo)>,
    /// The longest pause between two faults.
    pause: Duration,
    backup: Option<Snapshot>,
    restores: bool,
    forgets: bool,
    witnessed: bool,
    actor_failures: Option<ActorFailures>,
}

impl Chaos {
    /// Drawn from `seed`.
    pub fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 5);
        let pause = Duration::from_millis(rng.random_range(400..2_500));
        let (restores, forgets) = (seed % RESTORES == RESTORES - 1, seed % FORGETS == FORGETS / 2);
        let witnessed = crate::witnesses::in_seed(seed);
        // An executor that a restored store has forgotten may ride through, which would excuse every fault for long.
        let restores = restores && !witnessed;
        let actor_failures = actor_failures::in_seed(seed).then(|| ActorFailures::new(seed));
        Self { rng, undo: Vec::new(), pause, backup: None, restores, forgets, witnessed, actor_failures }
    }

    /// Lets things go wrong for a while.
    pub fn rage(&mut self, cluster: &mut Cluster<'_>) -> Result<(), Violation> {
        let until = cluster.now() + CHAOS;
        let mut next = cluster.now();
        while cluster.now() < until {
            if cluster.now() >= next {
                self.strike(cluster);
                next = cluster.now() + self.span(Duration::from_millis(50), self.pause);
            }
            self.undo_due(cluster);
            if let Some(failures) = &mut self.actor_failures {
                failures.plant_due(cluster);
            }
            cluster.step()?;
            // This share judges the mix of the other faults. Planted panics end executors on top of that mix.
            if self.actor_failures.is_none() {
                cluster.world.reach(if lease_holders(cluster) > 1 { coverage::COMPANY } else { coverage::ALONE });
            }
            self.supervise(cluster);
        }
        Ok(())
    }

    /// Whoever ended by itself comes back after a pause: else ever fewer would be left, and alone nobody breaks a rule.
    fn supervise(&mut self, cluster: &mut Cluster<'_>) {
        for host in std::mem::take(&mut cluster.ended) {
            let pause = self.span(Duration::from_millis(50), LEASE / 2);
            self.later(cluster, pause, Undo::Begin(host));
        }
    }

    /// Ends every fault.
    pub fn heal(&mut self, cluster: &mut Cluster<'_>) {
        cluster.trace.say("everything heals");
        for (_, undo) in std::mem::take(&mut self.undo) {
            self.undo(cluster, undo);
        }
        cluster.storage.heal();
        if cluster.invariants.restored {
            // Whoever restores a store begins the managers anew: a leader with nothing to write would not notice.
            cluster.trace.say("the leader of before the restore is deposed");
            cluster.storage.depose(true);
        }
        cluster.supervised = true;
        for host in cluster.hosts() {
            let machine = cluster.machine(&host).expect("a host has a machine");
            machine.freezer.thaw();
            machine.clock.wake();
        }
        // What was asked for before a restore is not in the restored store.
        EXECUTORS.iter().for_each(|name| drain(cluster, (*name).to_owned(), false));
        [Steer::Unpin(PINNED), Steer::Resume].into_iter().for_each(|undo| steer(cluster, undo));
        if cluster.runs(SPARE) {
            cluster.crash(SPARE);
        }
        for host in cluster
            .managers()
            .iter()
            .chain(&EXECUTORS)
            .chain(cluster.gateways())
            .filter(|host| !cluster.runs(host))
            .collect::<Vec<_>>()
        {
            cluster.begin(host);
        }
    }

    fn span(&mut self, least: Duration, most: Duration) -> Duration {
        self.rng.random_range(least..most.max(least + Duration::from_millis(1)))
    }

    /// Mostly short, sometimes longer than a lease.
    fn while_(&mut self) -> Duration {
        let most = if self.rng.random_bool(0.7) { LEASE / 2 } else { LEASE * 3 };
        self.span(Duration::from_millis(50), most)
    }

    fn undo_due(&mut self, cluster: &mut Cluster<'_>) {
        let now = cluster.now();
        let due: Vec<_> = self.undo.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, undo) in due {
            self.undo(cluster, undo);
        }
    }

    fn undo(&mut self, cluster: &mut Cluster<'_>, undo: Undo) {
        cluster.trace.say(&format!("over: {undo:?}"));
        match undo {
            Undo::Repair(one, other) => cluster.sim.repair(one.as_str(), other.as_str()),
            Undo::RepairOneWay(from, to) => cluster.sim.repair_oneway(from.as_str(), to.as_str()),
            Undo::Release(one, other) => cluster.sim.release(one.as_str(), other.as_str()),
            Undo::Begin(host) => {
                if !cluster.runs(&host) {
                    cluster.begin(&host);
                }
            }
            Undo::MendStore(host) => cluster.storage.mend(&host),
            Undo::CutAnswers(host) => cluster.storage.cut(&host, Cut::Answers),
            Undo::Depose(whole) => cluster.storage.depose(whole),
            Undo::CalmStores => cluster.storage.weather(Weather::default()),
            Undo::Hear(host) => order(cluster, &host, |orders| orders.deaf = false),
            Undo::Grants(host) => order(cluster, &host, |orders| orders.unheard = false),
            Undo::Extensions(host) => order(cluster, &host, |orders| orders.extends_late = false),
            Undo::MendHost(host) => order(cluster, &host, |orders| {
                (orders.unfit, orders.lets_go_late, orders.refused) = (false, false, 0);
                (orders.load_time, orders.prepares) = Default::default();
            }),
            Undo::Undrain(name) => drain(cluster, name, false),
            Undo::Steer(undo) => steer(cluster, undo),
            Undo::FailOver => cluster.storage.fail_over(),
            Undo::Latency => cluster.sim.set_max_message_latency(Duration::from_millis(8)),
        }
    }

    fn later(&mut self, cluster: &Cluster<'_>, span: Duration, undo: Undo) {
        self.undo.push((cluster.now() + span, undo));
    }

    fn one_of(&mut self, of: &[String]) -> Option<String> {
        of.choose(&mut self.rng).cloned()
    }

    /// One fault.
    fn strike(&mut self, cluster: &mut Cluster<'_>) {
        let span = self.while_();
        match self.rng.random_range(0..100) {
            0..27 => self.break_network(cluster, span),
            27..45 => self.end_process(cluster, span),
            45..59 => self.stop_clock(cluster, span),
            59..75 => self.trouble_stores(cluster, span),
            75..81 => self.operate(cluster, span),
            81..83 => self.haunt(cluster),
            83..88 => self.impersonate(cluster),
            88..91 => self.deafen(cluster, span),
            91..93 => self.usurp(cluster),
            93..95 => self.slow_goodbye(cluster),
            95..97 => self.grant_late(cluster),
            _ => self.depose(cluster),
        }
        if cluster.has_followers() && self.rng.random_bool(0.5) {
            self.trouble_host(cluster);
        }
        if self.rng.random_bool(0.15) {
            self.steer(cluster, span);
        }
        if !cluster.gateways().is_empty() {
            self.trouble_tunnel(cluster);
        }
        if self.witnessed {
            self.trouble_witnesses(cluster);
        }
        if self.restores {
            self.restore(cluster);
        }
        if self.forgets && self.rng.random_bool(0.2) {
            cluster.trace.say(&format!("the replica of the executors' store lags, and takes over in {span:?}"));
            cluster.storage.lag();
            self.later(cluster, span, Undo::FailOver);
        }
    }

    /// Only the first three shards are refused. Refusals outlast the fault, and the other shards must be enough to balance with.
    fn trouble_host(&mut self, cluster: &Cluster<'_>) {
        let Some(host) = self.one_of(&cluster.executors()) else { return };
        let (unfit, late, refused) =
            (self.rng.random_bool(0.3), self.rng.random_bool(0.4), self.rng.random_range(0..8));
        let span = self.while_();
        cluster.trace.say(&format!("for {span:?} {host} is unfit: {unfit}, late: {late}, refuses: {refused:03b}"));
        order(cluster, &host, |orders| (orders.unfit, orders.lets_go_late, orders.refused) = (unfit, late, refused));
        let load_time = self.span(Duration::ZERO, LEASE + LEASE / 2);
        let prepares =
            [Prepares::Quickly, Prepares::NotAtAll, Prepares::Hangs, Prepares::Fails][self.rng.random_range(0..4)];
        cluster.trace.say(&format!("meanwhile {host} loads in {load_time:?}, prepares: {prepares:?}"));
        order(cluster, &host, |orders| (orders.load_time, orders.prepares) = (load_time, prepares));
        self.later(cluster, span, Undo::MendHost(host));
    }

    /// An operator pins a shard, or pauses balancing.
    fn steer(&mut self, cluster: &Cluster<'_>, span: Duration) {
        let to = EXECUTORS[self.rng.random_range(0..EXECUTORS.len())].parse().expect("a plain name");
        let pins = self.rng.random_bool(0.7);
        let (asked, undo) =
            if pins { (Steer::Pin(PINNED, to, None), Steer::Unpin(PINNED)) } else { (Steer::Pause, Steer::Resume) };
        cluster.trace.say(&format!("for {span:?} {asked}"));
        cluster.world.reach(format!("operator asks: {}", asked.action()));
        steer(cluster, asked);
        self.later(cluster, span, Undo::Steer(undo));
    }

    fn pair(&mut self, cluster: &Cluster<'_>) -> Option<(String, String)> {
        let mut hosts = cluster.hosts();
        hosts.push(CALLERS.to_owned());
        let one = self.one_of(&hosts)?;
        hosts.retain(|host| *host != one);
        Some((one, self.one_of(&hosts)?))
    }

    fn cut(&mut self, cluster: &mut Cluster<'_>, one: &str, others: &[&str], span: Duration) {
        cluster.trace.say(&format!("{one} is cut off from {others:?} for {span:?}"));
        for other in others {
            cluster.sim.partition(one, *other);
            self.later(cluster, span, Undo::Repair(one.to_owned(), (*other).to_owned()));
        }
    }

    fn break_network(&mut self, cluster: &mut Cluster<'_>, span: Duration) {
        let Some((one, other)) = self.pair(cluster) else { return };
        match self.rng.random_range(0..10) {
            0..3 => {
                cluster.trace.say(&format!("{one} and {other} do not reach each other for {span:?}"));
                cluster.sim.partition(one.as_str(), other.as_str());
                self.later(cluster, span, Undo::Repair(one, other));
            }
            3..6 => {
                cluster.trace.say(&format!("nothing gets from {one} to {other} for {span:?}"));
                cluster.sim.partition_oneway(one.as_str(), other.as_str());
                self.later(cluster, span, Undo::RepairOneWay(one, other));
            }
            6..8 => {
                cluster.trace.say(&format!("what {one} and {other} send each other is held for {span:?}"));
                cluster.sim.hold(one.as_str(), other.as_str());
                self.later(cluster, span, Undo::Release(one, other));
            }
            8 => {
                let latency = self.span(Duration::from_millis(20), Duration::from_millis(400));
                cluster.trace.say(&format!("messages take up to {latency:?} for {span:?}"));
                cluster.sim.set_max_message_latency(latency);
                self.later(cluster, span, Undo::Latency);
            }
            _ => {
                cluster.trace.say(&format!("{one} is cut off from everybody for {span:?}"));
                for other in cluster.hosts().into_iter().chain([CALLERS.to_owned()]).filter(|other| *other != one) {
                    cluster.sim.partition(one.as_str(), other.as_str());
                    self.later(cluster, span, Undo::Repair(one.clone(), other));
                }
            }
        }
    }

    fn end_process(&mut self, cluster: &mut Cluster<'_>, span: Duration) {
        let manager = self.rng.random_bool(0.4);
        let leader = cluster.world.leader().filter(|_| self.rng.random_bool(0.7));
        let candidates =
            if manager { cluster.managers().iter().map(ToString::to_string).collect() } else { cluster.executors() };
        let Some(host) = leader.filter(|_| manager).or_else(|| self.one_of(&candidates)) else { return };
        if !cluster.runs(&host) {
            return;
        }
        if cluster.world.leader().as_ref() == Some(&host) && self.rng.random_bool(0.4) {
            cluster.trace.say(&format!("{host} is to die in the middle of its next write"));
            return cluster.storage.doom(&host);
        }
        if self.rng.random_bool(0.5) {
            cluster.trace.say(&format!("{host} crashes; back in {span:?}"));
            cluster.crash(&host);
            if host != SPARE {
                self.later(cluster, span, Undo::Begin(host));
            }
        } else {
            cluster.trace.say(&format!("{host} is told to stop"));
            order(cluster, &host, |orders| orders.stop = true);
        }
    }

    fn stop_clock(&mut self, cluster: &mut Cluster<'_>, span: Duration) {
        let mut candidates = cluster.executors();
        candidates.extend(
            cluster
                .managers()
                .iter()
                .chain(cluster.gateways())
                .filter(|host| cluster.runs(host))
                .map(|host| (*host).to_owned()),
        );
        let Some(host) = self.one_of(&candidates) else { return };
        let Some(machine) = cluster.machine(&host).cloned() else { return };
        let until = cluster.now() + span;
        match self.rng.random_range(0..10) {
            0..2 => {
                cluster.trace.say(&format!("the machine of {host} has slept for {span:?}, and no timer noticed"));
                return machine.clock.has_slept(span);
            }
            2..6 => {
                cluster.trace.say(&format!("the machine of {host} sleeps for {span:?}"));
                machine.clock.sleep(until);
            }
            _ => cluster.trace.say(&format!("{host} stands still for {span:?}")),
        }
        machine.freezer.until(until);
        for other in cluster.hosts().into_iter().chain([CALLERS.to_owned()]).filter(|other| *other != host) {
            cluster.sim.hold(host.as_str(), other.as_str());
            self.later(cluster, span, Undo::Release(host.clone(), other));
        }
    }

    fn trouble_stores(&mut self, cluster: &mut Cluster<'_>, span: Duration) {
        if self.rng.random_bool(0.3) {
            let Some(host) = self.one_of(&cluster.hosts()) else { return };
            let cut = if self.rng.random_bool(0.5) { Cut::Requests } else { Cut::Answers };
            cluster.trace.say(&format!("{host} does not reach the stores ({cut:?} are lost) for {span:?}"));
            cluster.storage.cut(&host, cut);
            return self.later(cluster, span, Undo::MendStore(host));
        }
        let mut share = |most: u32| if self.rng.random_bool(0.5) { self.rng.random_range(0..most) } else { 0 };
        let (stall, refuse, lose_request, lose_answer, silent) =
            (share(300), share(200), share(150), share(250), share(60));
        let longest = self.span(Duration::from_millis(100), LEASE);
        let weather = Weather { stall, refuse, lose_request, lose_answer, silent, longest, ..Weather::default() };
        cluster.trace.say(&format!("the stores are in trouble for {span:?}: {weather:?}"));
        cluster.storage.weather(weather);
        self.later(cluster, span, Undo::CalmStores);
    }

    fn operate(&mut self, cluster: &mut Cluster<'_>, span: Duration) {
        let Some(host) = self.one_of(&cluster.executors()) else { return };
        let Some(machine) = cluster.machine(&host) else { return };
        let name = crate::world::lock(&machine.name).clone();
        cluster.trace.say(&format!("an operator drains {name} for {span:?}"));
        drain(cluster, name.clone(), true);
        self.later(cluster, span, Undo::Undrain(name));
    }

    /// A process takes the name of another one that may still run.
    fn impersonate(&mut self, cluster: &mut Cluster<'_>) {
        let Some(name) = self.one_of(&EXECUTORS.map(str::to_owned)) else { return };
        cluster.trace.say(&format!("{name} is started a second time, on {SPARE}"));
        if cluster.machine(SPARE).is_none() {
            cluster.begin(SPARE);
            cluster.crash(SPARE);
        }
        if cluster.runs(SPARE) {
            cluster.crash(SPARE);
        }
        cluster.rename(SPARE, &name);
        cluster.begin(SPARE);
    }

    fn deafen(&mut self, cluster: &mut Cluster<'_>, span: Duration) {
        let Some(host) = self.one_of(&cluster.executors()) else { return };
        cluster.trace.say(&format!("{host} does not listen for {span:?}, and lives on"));
        order(cluster, &host, |orders| orders.deaf = true);
        self.later(cluster, span, Undo::Hear(host));
    }

    /// The leader loses its place. While the election is slow, it hears so when it asks for a confirmation.
    fn depose(&mut self, cluster: &Cluster<'_>) {
        let whole = self.rng.random_bool(0.5);
        let soon = self.span(Duration::ZERO, ELECTION_TTL);
        if self.rng.random_bool(0.5) {
            cluster.trace.say(&format!("the election is slow for {:?}", soon + ELECTION_TTL));
            let (least, longest) = (Duration::from_millis(300), Duration::from_millis(500));
            cluster.storage.weather(Weather { stall: 1000, slow_election: true, least, longest, ..Weather::default() });
            self.later(cluster, soon + ELECTION_TTL, Undo::CalmStores);
        }
        self.later(cluster, soon, Undo::Depose(whole));
    }

    /// The leader is deposed and cannot know, and an executor hears of nobody else.
    fn usurp(&mut self, cluster: &mut Cluster<'_>) {
        let Some(leader) = cluster.world.leader() else { return };
        let Some(executor) = self.one_of(&cluster.executors()) else { return };
        let span = self.span(LEASE, LEASE * 3);
        cluster.trace.say(&format!(
            "{leader} is deposed, cut off from the stores, and all that {executor} reaches, for {span:?}"
        ));
        cluster.storage.depose(true);
        cluster.storage.cut(&leader, Cut::Requests);
        self.later(cluster, span, Undo::MendStore(leader.clone()));
        for other in cluster.managers().iter().filter(|other| **other != leader) {
            cluster.sim.partition(executor.as_str(), *other);
            self.later(cluster, span, Undo::Repair(executor.clone(), (*other).to_owned()));
        }
    }

    /// A copy of a dead executor's registration was on its way all the time, and arrives.
    fn haunt(&mut self, cluster: &Cluster<'_>) {
        let Some(late) = cluster.world.registrations_of_the_dead().choose(&mut self.rng).cloned() else { return };
        cluster.trace.say(&format!("the registration of {} as {} arrives late", late.name, late.executor));
        // The callers' host lives as long as the simulation.
        let _ = cluster.late.send(late);
    }

    /// The stores' answers to the leader come ever later, and then no more.
    fn slow_goodbye(&mut self, cluster: &mut Cluster<'_>) {
        let Some(leader) = cluster.world.leader() else { return };
        let slow = self.span(ELECTION_TTL / 4, ELECTION_TTL);
        cluster
            .trace
            .say(&format!("the stores' answers come late for {slow:?}; {leader} does not hear any after that"));
        cluster.storage.weather(Weather { stall: 900, longest: Duration::from_millis(550), ..Weather::default() });
        self.later(cluster, slow, Undo::CutAnswers(leader.clone()));
        self.later(cluster, slow + ELECTION_TTL * 2, Undo::CalmStores);
        self.later(cluster, slow + ELECTION_TTL * 2, Undo::MendStore(leader));
    }

    /// For longer than a lease executors have stopped waiting for each grant when it comes. It is on its way for so long, and whoever does not
    /// hear is granted no more (R46); or the store is slow to confirm the leader, and nobody may lose anything by that (L2).
    fn grant_late(&mut self, cluster: &Cluster<'_>) {
        let span = self.span(LEASE * 4 / 3, LEASE * 2);
        if let Some(leader) = cluster.world.leader().filter(|_| self.rng.random_bool(0.5)) {
            cluster.trace.say(&format!("grants of {leader} are on their way for too long for {span:?}"));
            order(cluster, &leader, |orders| orders.unheard = true);
            return self.later(cluster, span, Undo::Grants(leader));
        }
        cluster.trace.say(&format!("the stores' answers take half a second for {span:?}"));
        let (least, longest) = (Duration::from_millis(500), Duration::from_millis(560));
        cluster.storage.weather(Weather { stall: 1000, least, longest, ..Weather::default() });
        self.later(cluster, span, Undo::CalmStores);
    }

    /// First a backup is made, later it is put back, once.
    fn restore(&mut self, cluster: &mut Cluster<'_>) {
        if !self.rng.random_bool(0.15) {
            return;
        }
        match self.backup.take() {
            None => {
                cluster.trace.say("the cluster's store is backed up");
                self.backup = Some(cluster.storage.backup());
            }
            Some(backup) => {
                cluster.trace.say("the backup of the cluster's store is put back");
                cluster.storage.restore(&backup);
                self.restores = false;
            }
        }
    }
}

fn lease_holders(cluster: &Cluster<'_>) -> usize {
    cluster.world.processes().iter().filter(|process| process.has_lease()).count()
}

/// Changes what the process on `host` is told.
pub fn order(cluster: &Cluster<'_>, host: &str, change: impl FnOnce(&mut Orders)) {
    if let Some(machine) = cluster.machine(host) {
        machine.orders.send_modify(change);
    }
}

/// An operator begins or ends a drain.
pub fn drain(cluster: &Cluster<'_>, name: String, draining: bool) {
    // The callers' host lives as long as the simulation.
    let _ = cluster.drains.send(Request::Drain(name.parse().expect("a plain name"), draining));
}

fn steer(cluster: &Cluster<'_>, steer: Steer) {
    cluster.drains.send(Request::Steer(steer)).expect("the operator's host lives to the end");
}
