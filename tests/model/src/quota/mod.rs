//! Quotas: one resource, two executor processes and a leader, made of the shipped leader, group commit, holder and accounts.
//!
//! One action is a whole call with its writes, unless it delays or doubles a message or the store is stalled. A scenario
//! either tries every order of a few actions, or takes long random walks with fixed seeds.

mod action;
mod cluster;
mod executor;
mod manager;
mod observer;
mod scenario;

pub use scenario::{ALL, Scenario};

use crate::mark::{Mark, Marks};
use crate::run::World;
use crate::state::Part;
use crate::truth::{Breach, Rule};
use action::Action;
use cluster::Cluster;
use stateright::{Model, Property};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// How many actions a walk has.
const WALK_LENGTH: u8 = 60;

/// A scenario, as the checker explores it.
#[derive(Debug, Clone)]
pub struct Quotas {
    scenario: &'static Scenario,
    reached: Arc<AtomicU64>,
}

impl Quotas {
    /// Nothing is reached yet.
    #[must_use]
    pub fn new(scenario: &'static Scenario) -> Self {
        Self { scenario, reached: Arc::default() }
    }
}

/// One state of the search.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    cluster: Part<Cluster>,
    /// The walk's seed, and how many actions it has taken.
    walk: Option<(u32, u8)>,
}

/// An action. `None` begins the walk with the next seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step(Option<Action>);

impl Model for Quotas {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State { cluster: Part::new(Cluster::new(self.scenario)), walk: self.scenario.walks().then_some((0, 0)) }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let possible = |action: &Action| state.cluster.allows(*action);
        let Some((seed, taken)) = state.walk else {
            return steps.extend(self.scenario.orders.iter().copied().filter(possible).map(Some).map(Step));
        };
        if taken == 0 {
            steps.push(Step(None));
        }
        if taken < WALK_LENGTH {
            let random = BuildHasherDefault::<DefaultHasher>::default();
            // Each walk favours other actions, so some walks are calm and some repeat one fault.
            let copies = |action: Action| action.weight() * [0, 1, 1, 4][random.hash_one((seed, action)) as usize % 4];
            let choices = Action::all().filter(possible).flat_map(|action| std::iter::repeat_n(action, copies(action)));
            let choices: Vec<_> = choices.chain([Action::Tick]).collect();
            steps.push(Step(Some(choices[random.hash_one((seed, taken)) as usize % choices.len()])));
        }
    }

    fn next_state(&self, last: &State, Step(action): Step) -> Option<State> {
        let Some(action) = action else {
            return Some(State { walk: last.walk.map(|(seed, _)| (seed + 1, 0)), ..last.clone() });
        };
        let mut cluster = Cluster::clone(&last.cluster);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| cluster.take(action))) {
            let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
            cluster.violate(Rule::Panic, text.unwrap_or("a panic").to_owned());
        }
        self.reached.fetch_or(std::mem::take(&mut cluster.marks).0, Ordering::Relaxed);
        Some(State { cluster: Part::new(cluster), walk: last.walk.map(|(seed, taken)| (seed, taken + 1)) })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("no invariant is broken", |_, state: &State| state.cluster.breach.is_none())]
    }
}

impl World for Quotas {
    fn name(&self) -> &'static str {
        self.scenario.name
    }

    fn text(&self) -> &'static str {
        self.scenario.text
    }

    fn reach(&self) -> &'static [Mark] {
        self.scenario.reach
    }

    fn reached(&self) -> Marks {
        Marks(self.reached.load(Ordering::Relaxed))
    }

    fn breach(state: &State) -> Option<&Breach> {
        state.cluster.breach.as_ref()
    }

    fn describe(state: &State, Step(action): &Step) -> String {
        action
            .map(|action| format!("{:<28} from: {}", format!("{action:?}"), state.cluster.summary()))
            .unwrap_or_default()
    }
}
