//! Library hosts that do at once what the leader says, and gateways that report each second.

use super::world::{World, executor, settings};
use leasehold_model::ManagerId;
use leasehold_model::ids::GatewayId;
use leasehold_model::leader::{Event, Reply};
use leasehold_model::progress::Progress;
use leasehold_model::protocol::{Registration, Renewal};
use leasehold_model::reachability::{Cause, Fault, Finding, Report, ReportAnswer};
use leasehold_model::report::Summary;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub struct Deployment {
    pub w: World,
    /// The hosts that run.
    pub hosts: BTreeSet<u128>,
    /// Those whose loads never end.
    pub loading: BTreeSet<u128>,
    pub settled: BTreeSet<u128>,
    /// The gateways that probe, each with the hosts that it cannot reach.
    pub gateways: BTreeMap<u128, Vec<u128>>,
}

impl Deployment {
    /// Hosts 1 to `hosts` start a second apart, and share 12 shards.
    pub fn new(hosts: u128, gateways: u128) -> Self {
        let (loading, settled) = Default::default();
        let gateways = (1..=gateways).map(|n| (n, Vec::new())).collect();
        let mut deployment = Self { w: World::new(12), hosts: BTreeSet::new(), loading, settled, gateways };
        (1..=hosts).for_each(|n| deployment.start(n));
        deployment
    }

    fn progress(&mut self) -> Progress {
        Progress { number: self.w.request().0, awaits_settling: true, ..Progress::default() }
    }

    pub fn start(&mut self, n: u128) {
        let registration = World::registration(n, &format!("e{n}"), &format!("127.0.0.1:{}", 4000 + n));
        let registration = Box::new(Registration { progress: Some(self.progress()), ..registration });
        let (request, key_hash, at_ms) = (self.w.request(), super::world::key_hash(n), self.w.wall_ms());
        self.w.step(Event::Register { request, registration, key_hash, at_ms });
        self.hosts.insert(n);
        self.run(1);
    }

    pub fn stop(&mut self, n: u128) {
        self.w.drain(&format!("e{n}"), true);
        self.run(1);
        self.hosts.remove(&n);
        self.w.deregister(n);
        self.run(1);
    }

    pub fn fail_over(&mut self) {
        self.w = World::take_over(Arc::clone(&self.w.stored), settings(), ManagerId::from_u128(77), self.w.now);
    }

    pub fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.renew_all();
            for (gateway, failing) in self.gateways.clone() {
                self.send(self.report(gateway, &failing));
            }
            self.renew_all();
            self.w.pass_time(Duration::from_secs(1));
        }
    }

    /// Often enough for a series of moves to end.
    fn renew_all(&mut self) {
        for n in Vec::from_iter(self.hosts.iter().copied()).repeat(8) {
            let (claim, mut progress) = (self.w.up_to_date_claim(n), self.progress());
            progress.loading.extend(claim.shards.iter().filter(|_| self.loading.contains(&n)).map(|it| (it.0, 0)));
            let renewal = Renewal { progress: Some(progress), ..self.w.renewal(n, claim, i64::MAX as u64) };
            let request = self.w.ask_to_renew(renewal);
            self.settled.extend(self.w.grant(request).advice.as_ref().unwrap().settled.then_some(n));
        }
    }

    pub fn report(&self, gateway: u128, failing: &[u128]) -> Report {
        let reached = self.hosts.iter().filter(|n| !failing.contains(n));
        let findings = BTreeMap::from_iter(reached.map(|n| (executor(*n), Finding::Identified)));
        Report {
            cluster: self.w.stored.cluster.clone(),
            gateway: GatewayId::from_u128(gateway),
            from: None,
            reaches_some: !findings.is_empty(),
            unreachable: failing
                .iter()
                .map(|n| (executor(*n), Fault::new(Cause::Unreachable, "refused", false, true)))
                .collect(),
            findings,
        }
    }

    /// `None` if it is refused.
    pub fn send(&mut self, report: Report) -> Option<ReportAnswer> {
        let request = self.w.request();
        self.w.step(Event::Reachability(request, report));
        if let Reply::Reachability(answer) = &self.w.replies[&request] { Some(answer.clone()) } else { None }
    }

    pub fn owned(&self) -> Vec<usize> {
        self.hosts.iter().map(|n| self.w.owned(*n)).collect()
    }

    pub fn summary(&self) -> Summary {
        self.w.full_status().summary.unwrap()
    }

    pub fn troubles(&self) -> String {
        self.w.full_status().troubles.join("\n")
    }
}
