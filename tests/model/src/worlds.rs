//! Every world by its name.

use crate::bug::Bug;
use crate::election::{self, Elections};
use crate::protocol::Protocol;
use crate::run::{self, Bound, Report};
use crate::{quota, scenario, stall, witness};

/// The names of all.
pub fn names() -> impl Iterator<Item = &'static str> {
    scenario::every()
        .map(|scenario| scenario.name)
        .chain(election::ALL.iter().map(|scenario| scenario.name))
        .chain([stall::NAME])
        .chain(quota::ALL.iter().map(|scenario| scenario.name))
        .chain(witness::ALL.iter().map(|scenario| scenario.name))
}

/// Explores the world called `name`, if there is one.
#[must_use]
pub fn explore(name: &str, bug: Option<Bug>, bound: Bound) -> Option<Report> {
    if let Some(scenario) = election::ALL.iter().find(|scenario| scenario.name == name) {
        return Some(run::explore(&Elections::new(*scenario, bug), bound));
    }
    if name == stall::NAME {
        return Some(run::explore(&stall::search(), bound));
    }
    if let Some(scenario) = quota::ALL.iter().find(|scenario| scenario.name == name) {
        return Some(run::explore(&scenario.search(), bound));
    }
    if let Some(scenario) = witness::ALL.iter().find(|scenario| scenario.name == name) {
        return Some(run::explore(&scenario.search(), bound));
    }
    let scenario = scenario::named(name)?;
    Some(run::explore(&Protocol::new(*scenario, bug), bound))
}
