//! The leader's core, with a store that answers at once and hosts that load in no time.

use leasehold_model::command::{Command, Draft};
use leasehold_model::leader::{Committed, Confirmation, Effect, Event, Leader, RequestId, Settings};
use leasehold_model::message::{LeaseKey, Weight};
use leasehold_model::plan::{self, By, Plan};
use leasehold_model::progress::Progress;
use leasehold_model::protocol::Renewal;
use leasehold_model::state::{ClusterState, Executor};
use leasehold_model::{Claim, ExecutorId, GrantSeq, LeaseKeyHash, ManagerId, ShardCount, ShardId, Tick, Ttl};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const LEASE_MS: u64 = 60_000;
const STEP: Duration = Duration::from_millis(LEASE_MS / 3);
const KEY_HASH: LeaseKeyHash = LeaseKeyHash([0; 32]);

/// See the module.
pub struct Cluster {
    leader: Leader,
    now: Tick,
    executors: usize,
    totals: Vec<u64>,
    calls: u64,
    /// The executors that were pushed a set and have not answered.
    pushed: BTreeSet<ExecutorId>,
}

fn id(executor: usize) -> ExecutorId {
    ExecutorId::from_u128(executor as u128 + 1)
}

fn register(executor: usize, lease_length: Ttl) -> Command {
    let row = Executor {
        name: format!("executor-{executor}").parse().expect("a valid name"),
        address: "localhost:1".parse().expect("a valid address"),
        zone: None,
        weight: Weight::default(),
        lease_length,
        key_hash: KEY_HASH,
        draining: false,
        superseded: false,
        registered_at_ms: 0,
    };
    Command::Register { id: id(executor), executor: row, replaces: None }
}

impl Cluster {
    /// The shards are dealt out evenly, in an order that the seed gives.
    ///
    /// # Panics
    /// Unless there are 1 to 65,536 shards and an executor.
    #[must_use]
    pub fn new(shards: usize, executors: usize, seed: u64) -> Self {
        let count = u32::try_from(shards).ok().and_then(|it| ShardCount::new(it).ok()).expect("1 to 65,536 shards");
        let lease = Ttl::from_ms(LEASE_MS).expect("a valid lease");
        let mut owners: Vec<_> = (0..shards).map(|shard| id(shard % executors)).collect();
        owners.shuffle(&mut StdRng::seed_from_u64(seed));
        let mut draft = Draft::on(&ClusterState::empty("replay".parse().expect("a valid name"), count));
        let deal = Command::Plan(Plan { grants: count.shards().zip(owners).collect(), ..Plan::default() });
        for command in (0..executors).map(|executor| register(executor, lease)).chain([deal]) {
            assert!(draft.apply(&command).is_ok(), "{command:?} is refused");
        }
        let placement = plan::Settings { by: By::Load, load_warning: None };
        let (program, membership) = Default::default();
        let settings = Settings {
            lease,
            settle: Duration::ZERO,
            max_moves: 128,
            placement,
            program,
            accepts_any_service: false,
            membership,
            witnesses: None,
            demotion_time: None,
        };
        let (state, now) = (Arc::new(draft.finish().0), Tick(1));
        let leader =
            Leader::take_over(settings, ManagerId::from_u128(1), state, Default::default(), now, &mut Vec::new());
        let mut cluster = Self { leader, now, executors, totals: vec![0; shards], calls: 0, pushed: BTreeSet::new() };
        (0..executors).for_each(|executor| cluster.renew(id(executor)));
        cluster
    }

    /// The index of each shard's executor.
    ///
    /// # Panics
    /// If a shard has none.
    #[must_use]
    pub fn owners(&self) -> Vec<usize> {
        let owners = self.leader.state().shards().map(|(_, row)| row.state.executor().expect("every shard is held"));
        owners.map(|id| id.0.as_u128() as usize - 1).collect()
    }

    /// A step with this load passes, and every executor renews.
    pub fn report(&mut self, load: &[u64]) {
        self.now = self.now.plus(STEP);
        self.totals.iter_mut().zip(load).for_each(|(total, load)| *total = total.saturating_add(*load));
        (0..self.executors).for_each(|executor| self.renew(id(executor)));
    }

    /// The leader's timer fires: it ends a round and plans.
    pub fn plan(&mut self) {
        self.step(Event::Timer);
    }

    /// Executors answer their pushes until nothing moves.
    pub fn finish_moves(&mut self) {
        while let Some(executor) = self.pushed.pop_first() {
            self.renew(executor);
        }
    }

    fn renew(&mut self, executor: ExecutorId) {
        let state = self.leader.state();
        let shards = state.holdings([executor]).remove(&executor).unwrap_or_default();
        self.calls += 1;
        let totals = shards.iter().map(|(ShardId(shard), _)| self.totals[shard as usize]).collect();
        let progress = Some(Progress { number: self.calls, totals, ..Progress::default() });
        let claim = Claim { manager: self.leader.manager(), applied: state.revision, shards };
        let renewal = Renewal { progress, ..Renewal::new(executor, LeaseKey([0; 32]), claim, GrantSeq(u64::MAX)) };
        self.step(Event::Renew { request: RequestId(self.calls), renewal: Box::new(renewal), key_hash: KEY_HASH });
    }

    fn step(&mut self, event: Event) {
        let (mut events, mut effects) = (VecDeque::from([event]), Vec::new());
        while let Some(event) = events.pop_front() {
            self.leader.step(self.now, event, &mut effects);
            for effect in effects.drain(..) {
                if let Effect::Commit { batch, commands } = effect {
                    let mut draft = Draft::on(self.leader.state());
                    let results = commands.iter().map(|command| draft.apply(command)).collect();
                    let (state, changes) = draft.finish();
                    let committed = Committed { state: Arc::new(state), changes: Arc::new(changes), results };
                    events.push_back(Event::CommitEnded { batch, result: Ok(committed) });
                } else if let Effect::Push(push) | Effect::Prompt(push) = effect {
                    self.pushed.insert(push.executor);
                } else if effect == Effect::Confirm {
                    events.push_back(Event::Confirmed(Confirmation::Leads));
                }
            }
        }
    }
}
