//! A leader with the default settings, and hosts that take time to load, refuse shards, crash and restart.

use super::world::{LEASE, World, executor, key_hash, settings};
use leasehold_model::host_report::{HostReport, ShardRefusal};
use leasehold_model::leader::{Effect, Event, Finding, Note, RequestId, Settings};
use leasehold_model::progress::Progress;
use leasehold_model::protocol::{Ending, Registration, Renewal};
use leasehold_model::steering::Steer;
use leasehold_model::{ExecutorId, ShardEpoch, ShardId, Tick};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const SECOND: Duration = Duration::from_secs(1);
/// How long a message takes.
const STEP: Duration = Duration::from_millis(20);

/// How the leader learns of a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reporter {
    Holder,
    /// The next process, by the identity file.
    Successor,
    /// The next process takes the name, and the shards wait for the lease.
    Nobody,
}

#[derive(Default)]
pub struct Host {
    pub n: u128,
    pub settled: bool,
    pub stopping: bool,
    /// Set while it is dead.
    pub restarts_at: Option<Tick>,
    pub held: BTreeMap<ShardId, ShardEpoch>,
    /// In order, each with its end once it has begun.
    loads: Vec<(ShardId, Option<Tick>)>,
    report: HostReport,
    calls: u64,
    renews_at: Tick,
}

impl Host {
    fn progress(&mut self) -> Progress {
        self.calls += 1;
        let unserved = self.loads.iter().map(|(shard, _)| shard).chain(self.report.refusals.keys());
        let loading = unserved.filter(|shard| self.held.contains_key(shard)).map(|shard| (*shard, 0)).collect();
        Progress {
            number: self.calls,
            loading,
            stopping: self.stopping,
            awaits_settling: !self.settled,
            ..Progress::default()
        }
    }

    pub fn served(&self) -> usize {
        let refused = self.report.refusals.iter().filter(|(shard, it)| self.held.get(shard) == Some(&it.epoch));
        if self.restarts_at.is_some() { 0 } else { self.held.len() - self.loads.len() - refused.count() }
    }
}

pub struct Service {
    pub w: World,
    pub hosts: BTreeMap<&'static str, Host>,
    pub load_time: Duration,
    pub loads_at_once: usize,
    pub refused: BTreeSet<ShardId>,
    pub poison: BTreeSet<ShardId>,
    pub reporter: Reporter,
    pub crashes: usize,
    /// The loads that were broken off by a move.
    pub broken_off: Vec<ShardId>,
    pub findings: Vec<Finding>,
    /// What the hosts say of their objects database.
    pub partitions: u32,
    /// How many shards they have begun to load.
    pub loads: usize,
    lives: u128,
}

impl Service {
    pub fn new(shards: u32, names: &[&'static str]) -> Self {
        let w = World::with(shards, Settings { settle: 3 * SECOND, max_moves: 64, ..settings() });
        let (hosts, refused, poison, crashes, broken_off, findings, lives) = Default::default();
        let (load_time, loads_at_once, reporter) = (SECOND / 10, usize::MAX, Reporter::Holder);
        let mut service = Self {
            w,
            hosts,
            load_time,
            loads_at_once,
            refused,
            poison,
            reporter,
            crashes,
            broken_off,
            findings,
            partitions: 0,
            loads: 0,
            lives,
        };
        names.iter().for_each(|name| service.start(name));
        service
    }

    pub fn start(&mut self, name: &'static str) {
        self.lives += 1;
        let mut host = Host { n: ExecutorId::from_u128(self.lives).into_follower().0.as_u128(), ..Host::default() };
        // It takes a name that is in use by asking twice.
        for _ in 0..2 {
            host.report.number += 1;
            let (report, progress) = (host.report.clone(), Some(host.progress()));
            self.w.ask_to_register(
                host.n,
                Registration { report, progress, ..World::registration(host.n, name, "127.0.0.1:80") },
            );
        }
        self.hosts.insert(name, host);
    }

    pub fn host(&mut self, name: &str) -> &mut Host {
        let host = self.hosts.get_mut(name).unwrap();
        host.renews_at = Tick::ZERO;
        host
    }

    pub fn leave(&mut self, n: u128, ending: Ending) {
        let request = self.w.request();
        self.w.step(Event::Deregister { request, id: executor(n), key_hash: key_hash(n), quotas: None, ending });
    }

    pub fn steer(&mut self, steer: Steer) -> RequestId {
        let request = self.w.request();
        self.w.step(Event::Steer { request, steer, by: Some("ann".to_owned()) });
        request
    }

    pub fn served(&self) -> usize {
        self.hosts.values().map(Host::served).sum()
    }

    pub fn explain(&self, shard: ShardId) -> String {
        self.w.core.explain(self.w.now, shard).unwrap().because.join("\n")
    }

    /// Returns the fewest shards that were served meanwhile.
    pub fn run(&mut self, span: Duration) -> usize {
        let (until, mut fewest) = (self.w.now.plus(span), self.served());
        while self.w.now < until {
            self.step();
            fewest = fewest.min(self.served());
        }
        fewest
    }

    #[track_caller]
    pub fn until(&mut self, within: Duration, done: impl Fn(&Self) -> bool) {
        let until = self.w.now.plus(within);
        while !done(self) {
            assert!(
                self.w.now < until,
                "{} are served: {:?} {:?}",
                self.served(),
                self.w.full_status().troubles,
                self.findings
            );
            self.step();
        }
    }

    fn step(&mut self) {
        self.w.pass_time(STEP);
        let mut prompted: BTreeSet<_> = self.w.pushes.drain(..).map(|push| push.executor).collect();
        for effect in self.w.other.drain(..) {
            if let Effect::Prompt(push) = effect {
                prompted.insert(push.executor);
            } else if let Effect::Note(Note::Found(finding)) = effect {
                self.findings.push(finding);
            }
        }
        for (name, mut host) in std::mem::take(&mut self.hosts) {
            if host.restarts_at.is_some_and(|at| at <= self.w.now) {
                if self.reporter == Reporter::Successor {
                    self.leave(host.n, Ending::Crash { interrupted: None });
                }
                self.start(name);
                continue;
            }
            if host.restarts_at.is_none() {
                self.load(&mut host);
            }
            if host.restarts_at.is_none() && (host.renews_at <= self.w.now || prompted.contains(&executor(host.n))) {
                self.renew(&mut host);
            }
            self.hosts.insert(name, host);
        }
    }

    fn load(&mut self, host: &mut Host) {
        let now = self.w.now;
        let is_over = |(_, end): &(ShardId, Option<Tick>)| end.is_some_and(|end| end <= now);
        if host.loads.iter().any(|load| is_over(load) && self.poison.contains(&load.0)) {
            return self.crash(host);
        }
        for (shard, _) in host.loads.extract_if(.., |load| is_over(load)) {
            let refusal = self
                .refused
                .contains(&shard)
                .then(|| ShardRefusal { epoch: host.held[&shard], reason: "damaged".to_owned() });
            host.report.number += u64::from(host.report.refusals.remove(&shard) != refusal);
            host.report.refusals.extend(refusal.map(|it| (shard, it)));
            host.renews_at = now;
        }
        for (_, end) in host.loads.iter_mut().take(self.loads_at_once) {
            end.get_or_insert(now.plus(self.load_time));
        }
    }

    fn crash(&mut self, host: &mut Host) {
        self.crashes += 1;
        host.restarts_at = Some(self.w.now.plus(SECOND));
        if self.reporter == Reporter::Holder {
            let interrupted = Some(BTreeSet::from_iter(host.loads.iter().map(|(shard, _)| *shard)));
            let progress =
                Progress { failed: true, stopping: true, interrupted: interrupted.clone(), ..host.progress() };
            let report = HostReport { number: u64::MAX, unfit: Some("ended".to_owned()), ..HostReport::default() };
            let claim = super::world::nothing(self.w.core.manager(), self.w.stored.revision);
            self.w.ask_to_renew(Renewal {
                report,
                progress: Some(progress),
                ..self.w.renewal(host.n, claim, u64::MAX)
            });
            self.leave(host.n, Ending::Crash { interrupted });
        }
    }

    fn renew(&mut self, host: &mut Host) {
        let claim = self.w.up_to_date_claim(host.n);
        let before = std::mem::replace(&mut host.held, claim.shards.iter().collect());
        let differs = |shard: &ShardId| before.get(shard) != host.held.get(shard);
        self.broken_off.extend(host.loads.extract_if(.., |(shard, _)| differs(shard)).map(|(shard, _)| shard));
        self.loads += host.held.keys().copied().filter(differs).count();
        host.loads.extend(host.held.keys().copied().filter(differs).map(|shard| (shard, None)));
        let (report, progress) = (host.report.clone(), Some(host.progress()));
        let mut renewal = Renewal { report, progress, ..self.w.renewal(host.n, claim, u64::MAX) };
        renewal.program.partitions = self.partitions.try_into().ok();
        let request = self.w.ask_to_renew(renewal);
        host.settled |= self.w.grant(request).advice.as_ref().unwrap().settled;
        host.renews_at = self.w.now.plus(LEASE / 3);
    }
}
