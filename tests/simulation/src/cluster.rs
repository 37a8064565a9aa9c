//! A simulated cluster: hosts, and what can be done to them.

use crate::clock;
use crate::invariants::{Invariants, Violation};
use crate::process::callers::{self, Inbox, Load, Request};
use crate::process::{Machine, Orders, Site, executor, gateway, manager};
use crate::quotas;
use crate::storage::{STORE, Storage};
use crate::trace::Trace;
use crate::witnesses::{self, Config};
use crate::world::{TICK, World, lock};
use leasehold_model::protocol::Registration;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// The callers' host.
pub const CALLERS: &str = "callers";
/// Managers. Seeds without witnesses have the first two.
pub const MANAGERS: [&str; 3] = ["m0", "m1", "m2"];
/// Gateways, in the seeds that have tunnels.
pub const GATEWAYS: [&str; 3] = ["g0", "g1", "g2"];
/// Executors that are there from the beginning.
pub const EXECUTORS: [&str; 3] = ["e0", "e1", "e2"];
/// An executor's host on which another one's name may turn up.
pub const SPARE: &str = "x0";
/// An executor that joins at the end.
pub const JOINER: &str = "j0";

/// In one seed of so many the executors are followers, and their hosts have faults too.
const FOLLOWS: u64 = 3;
/// In every second of those seeds they are reached through tunnels only.
const TUNNELS: u64 = 2 * FOLLOWS;

/// How much of latency there is when nothing is wrong.
const LATENCY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(8));

/// See the module.
pub struct Cluster<'a> {
    /// The network and the hosts in it.
    pub sim: turmoil::Sim<'a>,
    /// Who watches.
    pub world: Arc<World>,
    /// The stores.
    pub storage: Arc<Storage>,
    /// The trace.
    pub trace: Trace,
    /// The callers.
    pub load: Load,
    /// What operators ask for.
    pub drains: mpsc::UnboundedSender<Request>,
    /// Registrations that arrive now, whenever they were sent.
    pub late: mpsc::UnboundedSender<Registration>,
    /// The invariants.
    pub invariants: Invariants,
    site: Site,
    machines: BTreeMap<String, Arc<Machine>>,
    running: BTreeMap<String, bool>,
    /// Whether a process that ends is begun again at once.
    pub supervised: bool,
    /// Hosts whose process ended while nobody began it again.
    pub ended: Vec<String>,
    /// From which machines' rates are drawn.
    rates: StdRng,
}

impl Cluster<'_> {
    /// A cluster of which everything follows from `seed`.
    pub fn new(seed: u64, world: Arc<World>, trace: Trace) -> Self {
        let storage = Storage::new(Arc::clone(&world), seed ^ 1);
        let (tunnels, witnessed) = (seed % TUNNELS == TUNNELS - 1, witnesses::in_seed(seed));
        let sim = turmoil::Builder::new()
            // Gateways and callers of witnesses keep dialling a paused manager, and turmoil panics when its backlog is full.
            .tcp_capacity(if tunnels || witnessed { 512 } else { 128 })
            .rng_seed(seed ^ 2)
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(600))
            .min_message_latency(LATENCY.0)
            .max_message_latency(LATENCY.1)
            .enable_random_order()
            .build();
        let (managers, config) = if witnessed { (&MANAGERS[..], Config::Usual) } else { (&MANAGERS[..2], Config::Off) };
        *lock(&world.witness_config) = config;
        let site = Site {
            world: Arc::clone(&world),
            storage: Arc::clone(&storage),
            managers,
            tunnels,
            followers: seed % FOLLOWS == FOLLOWS - 1,
            quotas: quotas::in_seed(seed),
        };
        let ((drains, drained), (late, arriving)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let invariants = Invariants::new(Arc::clone(&world), &storage);
        let (load, rates) = (Load::default(), StdRng::seed_from_u64(seed ^ 3));
        let mut cluster = Self {
            sim,
            world,
            storage,
            trace,
            load,
            drains,
            late,
            invariants,
            site,
            machines: BTreeMap::new(),
            running: BTreeMap::new(),
            supervised: false,
            ended: Vec::new(),
            rates,
        };
        clock::between(Some(Duration::ZERO));
        cluster.host_the_rest(seed, Inbox { drains: drained, late: arriving });
        managers.iter().chain(&EXECUTORS).chain(cluster.gateways()).for_each(|host| cluster.begin(host));
        cluster
    }

    fn host_the_rest(&mut self, seed: u64, inbox: Inbox) {
        let storage = Arc::clone(&self.storage);
        self.sim.host(STORE, move || {
            let storage = Arc::clone(&storage);
            async move {
                storage.serve().await;
                Ok(())
            }
        });
        if self.site.quotas {
            let site = self.site.clone();
            self.sim.host("operator", move || quotas::operate(site.clone()));
        }
        let (site, load, inbox) = (self.site.clone(), self.load.clone(), std::cell::Cell::new(Some(inbox)));
        self.sim.host(CALLERS, move || {
            let inbox = inbox.take().expect("callers begin once");
            let (site, load) = (site.clone(), load.clone());
            async move {
                callers::run(site, load, seed ^ 4, inbox).await;
                Ok(())
            }
        });
    }

    /// Begins a process on `host`, which is made if it is not there.
    pub fn begin(&mut self, host: &str) {
        self.running.insert(host.to_owned(), true);
        if let Some(machine) = self.machines.get(host) {
            machine.orders.send_replace(Orders::default());
            return self.sim.bounce(host);
        }
        let machine = Machine::new(host, self.rates.random_range(-clock::DRIFT_PPM..=clock::DRIFT_PPM));
        self.machines.insert(host.to_owned(), Arc::clone(&machine));
        let (site, manages) = (self.site.clone(), MANAGERS.contains(&host));
        self.sim.host(host, move || {
            let (site, machine) = (site.clone(), Arc::clone(&machine));
            async move {
                *lock(&machine.runtime) = Some(Handle::current());

                let freezer = machine.freezer.clone();
                if manages {
                    freezer.run(manager::run(site, machine)).await;
                } else if GATEWAYS.contains(&machine.host.as_str()) {
                    freezer.run(gateway::run(site, machine)).await;
                } else {
                    freezer.run(executor::run(site, machine)).await;
                }
                Ok(())
            }
        });
    }

    /// As `kill -9`.
    pub fn crash(&mut self, host: &str) {
        self.sim.crash(host);
        self.world.end(host);
        self.running.insert(host.to_owned(), false);
    }

    /// Kills the process on `host`, if one runs, and begins the next at once.
    pub fn restart(&mut self, host: &str) {
        if self.runs(host) {
            self.trace.say(&format!("{host} restarts"));
            self.crash(host);
            self.begin(host);
        }
    }

    /// The machine called `host`, if it was ever begun.
    pub fn machine(&self, host: &str) -> Option<&Arc<Machine>> {
        self.machines.get(host)
    }

    /// Whether a process runs on `host`.
    pub fn runs(&self, host: &str) -> bool {
        self.running.get(host).copied().unwrap_or_default()
    }

    /// Hosts of the cluster's own processes that were ever begun.
    pub fn hosts(&self) -> Vec<String> {
        self.machines.keys().cloned().collect()
    }

    /// Executors' hosts on which a process runs.
    pub fn executors(&self) -> Vec<String> {
        let executor = |host: &&String| {
            !MANAGERS.contains(&host.as_str()) && !GATEWAYS.contains(&host.as_str()) && self.runs(host)
        };
        self.machines.keys().filter(executor).cloned().collect()
    }

    /// The managers' hosts.
    pub const fn managers(&self) -> &'static [&'static str] {
        self.site.managers
    }

    /// The gateways' hosts; none in a seed without tunnels.
    pub const fn gateways(&self) -> &'static [&'static str] {
        if self.site.tunnels { &GATEWAYS } else { &[] }
    }

    /// Whether the executors are followers.
    pub const fn has_followers(&self) -> bool {
        self.site.followers
    }

    /// The simulation's time.
    pub fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Names the next process on `host`.
    pub fn rename(&self, host: &str, name: &str) {
        if let Some(machine) = self.machines.get(host) {
            name.clone_into(&mut lock(&machine.name));
        }
    }

    /// One step, and then a look at every invariant.
    pub fn step(&mut self) -> Result<(), Violation> {
        clock::between(None);
        let stepped = self.sim.step();
        let now = self.sim.elapsed();
        clock::between(Some(now));
        stepped.map_err(|error| Violation { id: "the process", what: error.to_string() })?;
        for (host, why) in self.world.said_ended() {
            self.trace.say(&format!("the process on {host} is over: {why}"));
            self.crash(&host);
            if host == SPARE {
                continue;
            }
            if self.supervised {
                self.begin(&host);
            } else {
                self.ended.push(host);
            }
        }
        self.invariants.check(now)
    }

    /// Steps until `span` is over.
    pub fn pass(&mut self, span: Duration) -> Result<(), Violation> {
        let until = self.now() + span;
        while self.now() < until {
            self.step()?;
        }
        Ok(())
    }
}
