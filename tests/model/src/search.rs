//! Explores a cluster whose actions are coarse: in every order of a few actions, or by long random walks with fixed seeds.

use crate::mark::{Mark, Marks};
use crate::run::World;
use crate::state::Part;
use crate::truth::{Breach, Rule};
use stateright::{Model, Property};
use std::fmt::Debug;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A cluster that checks its own invariants.
pub trait Explorable: Debug + Clone + Hash + Send + Sync + 'static {
    type Action: Debug + Copy + PartialEq + Hash + Send + Sync;
    /// How many random actions a walk has.
    const WALK_LENGTH: u8;
    /// An action that is always possible.
    const IDLE: Self::Action;
    /// The action that ends each walk.
    const LAST: Option<Self::Action>;

    /// The actions of walks, each with how likely it is taken.
    fn weighted_actions(&self) -> impl Iterator<Item = (Self::Action, usize)>;
    fn allows(&self, action: Self::Action) -> bool;
    fn take(&mut self, action: Self::Action);
    /// Removes what was reached since the last call, and returns it with the first broken invariant.
    fn findings(&mut self) -> (Marks, Option<Breach>);
    /// The state, for a trace.
    fn describe(&self) -> String;
}

/// A scenario, as the checker explores it.
#[derive(Debug, Clone)]
pub struct Search<C: Explorable> {
    pub name: &'static str,
    pub text: &'static str,
    pub first: C,
    /// The actions of which every order is tried. With none, it takes walks.
    pub orders: &'static [C::Action],
    pub reach: &'static [Mark],
    pub reached: Arc<AtomicU64>,
}

/// One state of the search.
#[derive(Debug, Clone)]
pub struct State<C> {
    cluster: Part<C>,
    /// The walk's seed, and how many actions it has taken.
    walk: Option<(u32, u8)>,
    breach: Option<Breach>,
}

impl<C> State<C> {
    fn identity(&self) -> (&Part<C>, Option<(u32, u8)>, bool) {
        (&self.cluster, self.walk, self.breach.is_some())
    }
}

impl<C> PartialEq for State<C> {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl<C> Hash for State<C> {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        self.identity().hash(hasher);
    }
}

/// Each walk favours other actions, so some walks are calm and some repeat one fault.
fn draw<C: Explorable>(cluster: &C, seed: u32, taken: u8) -> C::Action {
    let random = BuildHasherDefault::<DefaultHasher>::default();
    let favour = |action| [0, 1, 1, 4][random.hash_one((seed, action)) as usize % 4];
    let possible = cluster.weighted_actions().filter(|(action, _)| cluster.allows(*action));
    let choices = possible.flat_map(|(action, weight)| std::iter::repeat_n(action, weight * favour(action)));
    let choices: Vec<_> = choices.chain([C::IDLE]).collect();
    choices[random.hash_one((seed, taken)) as usize % choices.len()]
}

impl<C: Explorable> Model for Search<C> {
    type State = State<C>;
    /// `None` begins the walk with the next seed.
    type Action = Option<C::Action>;

    fn init_states(&self) -> Vec<State<C>> {
        let mut cluster = self.first.clone();
        let (_, breach) = cluster.findings();
        vec![State { cluster: Part::new(cluster), walk: self.orders.is_empty().then_some((0, 0)), breach }]
    }

    fn actions(&self, state: &State<C>, steps: &mut Vec<Self::Action>) {
        if state.breach.is_some() {
            return;
        }
        let Some((seed, taken)) = state.walk else {
            return steps.extend(self.orders.iter().copied().filter(|action| state.cluster.allows(*action)).map(Some));
        };
        if taken == 0 {
            steps.push(None);
        }
        if taken < C::WALK_LENGTH {
            steps.push(Some(draw(&*state.cluster, seed, taken)));
        } else if taken == C::WALK_LENGTH {
            steps.extend(C::LAST.map(Some));
        }
    }

    fn next_state(&self, last: &State<C>, action: Self::Action) -> Option<State<C>> {
        let Some(action) = action else {
            return Some(State { walk: last.walk.map(|(seed, _)| (seed + 1, 0)), ..last.clone() });
        };
        let mut cluster = C::clone(&last.cluster);
        let panic = catch_unwind(AssertUnwindSafe(|| cluster.take(action))).err().map(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
            Breach { rule: Rule::Panic, evidence: text.unwrap_or("a panic").to_owned() }
        });
        let (marks, breach) = cluster.findings();
        self.reached.fetch_or(marks.0, Ordering::Relaxed);
        let walk = last.walk.map(|(seed, taken)| (seed, taken + 1));
        Some(State { cluster: Part::new(cluster), walk, breach: breach.or(panic) })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("no invariant is broken", |_, state: &State<C>| state.breach.is_none())]
    }
}

impl<C: Explorable> World for Search<C> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn text(&self) -> &'static str {
        self.text
    }

    fn reach(&self) -> &'static [Mark] {
        self.reach
    }

    fn reached(&self) -> Marks {
        Marks(self.reached.load(Ordering::Relaxed))
    }

    fn breach(state: &State<C>) -> Option<&Breach> {
        state.breach.as_ref()
    }

    fn describe(state: &State<C>, action: &Self::Action) -> String {
        let line = |action| format!("{:<28} from: {}", format!("{action:?}"), state.cluster.describe());
        action.map(line).unwrap_or_default()
    }
}
