//! Quotas in a simulated cluster: one resource of each kind, work that spends them, and an operator who redefines them.

use crate::cluster::Cluster;
use crate::invariants::Violation;
use crate::net::{address, dialer};
use crate::process::Site;
use crate::world::{Event, LEASE, Process, World};
use leasehold_actors::quotas::{Quotas, Reservation};
use leasehold_model::quota::{
    Definition, Definitions, Kind, Limit, QuotaChange, Rate, ResourceName, TimeUnit, WhenExhausted,
};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The greatest limits. The operator also sets half of each.
pub const SLOTS: u64 = 4;
pub const BUDGET: u64 = 160;
pub const PER_SECOND: u64 = 8;
pub const BURST: u64 = 24;

const KINDS: [Kind; 3] = [Kind::Rate, Kind::Concurrency, Kind::Capacity];
const SERVED_AT_THE_END: &str = "quota: every slot was free at the end";

/// What the seeds must reach.
pub const REQUIRED: &[&str] = &[
    "quota: rate reserved",
    "quota: concurrency reserved",
    "quota: capacity reserved",
    "quota: rate refused as QUOTA_EXHAUSTED",
    "quota: concurrency refused as QUOTA_EXHAUSTED",
    "quota: capacity refused as QUOTA_EXHAUSTED",
    "quota: work lost its slots",
    "quota: redefined",
    "quota: every slot in use",
    "quota: rate shared out",
    "quota: capacity written off",
    "quota: deficit",
    SERVED_AT_THE_END,
];

/// What the executors' work does. It rests while the cluster heals, because a cluster at rest must write nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    #[default]
    Spending,
    Resting,
    /// Each executor reserves every slot at once, and some of the rate.
    Probing,
}

/// What work did with a resource.
#[derive(Debug, Clone, Copy)]
pub enum Use {
    Tokens(u64),
    Capacity(u64),
    /// The work of a process holds this many slots from now on.
    Slots {
        process: usize,
        slots: u64,
    },
    /// Work that holds slots took a step.
    Step {
        process: usize,
        has_lease: bool,
    },
}

/// Early renewals would hide faults of the regular ones, so only some seeds have quotas.
pub const fn in_seed(seed: u64) -> bool {
    seed % 7 == 1 || seed % 7 == 4
}

/// Each resource is named after its kind.
pub fn name(kind: Kind) -> ResourceName {
    ResourceName::new(kind.as_str()).expect("a plain name")
}

fn definition(kind: Kind, divisor: u64, when_exhausted: WhenExhausted) -> Definition {
    let limit = match kind {
        Kind::Rate => {
            Limit::Rate { rate: Rate { amount: PER_SECOND / divisor, per: TimeUnit::Second }, burst: BURST / divisor }
        }
        Kind::Concurrency => Limit::Concurrency { slots: SLOTS / divisor, linger_ms: 0 },
        Kind::Capacity => Limit::Capacity { amount: BUDGET / divisor, renews: None },
    };
    Definition { limit, when_exhausted }
}

/// The managers' configuration.
pub fn configured(site: &Site) -> Definitions {
    KINDS
        .into_iter()
        .filter(|_| site.quotas)
        .map(|kind| (name(kind), definition(kind, 1, WhenExhausted::Wait)))
        .collect()
}

async fn pause(millis: Range<u64>) {
    sleep(Duration::from_millis(rand::random_range(millis))).await;
}

async fn probing(world: &World) {
    world.quota_phase.subscribe().wait_for(|phase| *phase == Phase::Probing).await.expect("the world has the sender");
}

/// Redefines resources at random, and restores them for the probe.
pub async fn operate(site: Site) -> turmoil::Result {
    let managers = Managers::dial(dialer(), &site.managers.iter().map(|host| address(host)).collect::<Vec<_>>())
        .without_deadline();
    let set = async |name, definition| {
        matches!(timeout(LEASE / 3, managers.change_quota(QuotaChange::Set(name, definition))).await, Ok(Ok(())))
    };
    sleep(LEASE).await;
    while *site.world.quota_phase.borrow() == Phase::Spending {
        let kind = KINDS[rand::random_range(0..KINDS.len())];
        let mode = if rand::random() { WhenExhausted::Wait } else { WhenExhausted::Reject };
        if set(name(kind), definition(kind, if rand::random_ratio(1, 3) { 2 } else { 1 }, mode)).await {
            site.world.reach("quota: redefined");
        }
        pause(500..2500).await;
    }
    probing(&site.world).await;
    for (name, definition) in configured(&site) {
        while !set(name.clone(), definition).await {
            pause(50..100).await;
        }
    }
    Ok(())
}

/// The work of one executor process.
#[derive(Clone)]
pub struct Spender {
    pub world: Arc<World>,
    pub process: Arc<Process>,
    pub quotas: Quotas,
}

impl Spender {
    pub fn start(self) {
        for kind in KINDS {
            tokio::task::spawn_local(self.clone().spend(kind));
        }
        tokio::task::spawn_local(self.probe());
    }

    async fn spend(self, kind: Kind) {
        while *self.world.quota_phase.borrow() == Phase::Spending {
            match self.quotas.reserve_within(kind.as_str(), rand::random_range(1..=2), LEASE / 6).await {
                Ok(reservation) => {
                    self.world.reach(format!("quota: {kind} reserved"));
                    self.work(kind, reservation).await;
                }
                Err(error) => self.world.reach(format!("quota: {kind} refused as {}", error.code())),
            }
            pause(if rand::random_ratio(1, 20) { 1000..3000 } else { 20..300 }).await;
        }
    }

    async fn work(&self, kind: Kind, reservation: Reservation) {
        let (note, process) = (|what| self.world.happen(Event::Quota(what)), self.process.number);
        match kind {
            Kind::Rate => note(Use::Tokens(reservation.amount())),
            Kind::Capacity => {
                let used = rand::random_range(0..=reservation.amount());
                note(Use::Capacity(used));
                pause(1..100).await;
                reservation.used(used);
            }
            Kind::Concurrency => {
                let steps = async {
                    note(Use::Slots { process, slots: reservation.amount() });
                    for _ in 0..rand::random_range(1..30) {
                        note(Use::Step { process, has_lease: self.process.has_lease() });
                        pause(30..50).await;
                    }
                };
                if reservation.guard(steps).await.is_err() {
                    self.world.reach("quota: work lost its slots");
                }
                note(Use::Slots { process, slots: 0 });
            }
        }
    }

    async fn probe(self) {
        probing(&self.world).await;
        for (kind, amount) in [(Kind::Concurrency, SLOTS), (Kind::Rate, 1)] {
            // It may be refused until the operator has restored the definition.
            while self.quotas.reserve(kind.as_str(), amount).await.is_err() {
                pause(50..100).await;
            }
        }
        self.world.reach(SERVED_AT_THE_END);
    }
}

/// Q4: after all faults no slot is stuck, and no executor is cut off from the rate.
pub fn nothing_is_stuck(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    cluster.trace.say("each executor asks for every slot");
    cluster.world.quota_phase.send_replace(Phase::Probing);
    let (until, executors) = (cluster.now() + LEASE, cluster.executors().len() as u64);
    loop {
        cluster.pass(LEASE / 30)?;
        let served = cluster.world.reached().get(SERVED_AT_THE_END).copied().unwrap_or_default();
        if served == executors {
            return Ok(());
        }
        if cluster.now() > until {
            return Err(Violation {
                id: "Q4",
                what: format!("{served} of {executors} executors got every slot and a token within a lease"),
            });
        }
    }
}
