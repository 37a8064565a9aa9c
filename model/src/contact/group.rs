//! Chooses the serving group: the best set of units in which each pair is linked. Units are named by their index.

use super::note::{LiveUnit, Note};
use std::cmp::Reverse;

/// Among so many units, every set is tried.
const MAX_SEARCHED: usize = 8;

/// The order of the fields is the policy. Workers count only in the first and the last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    reaches_witnesses: bool,
    size: usize,
    has_open_copy: bool,
    ready: usize,
    serving: usize,
    has_leader: bool,
    oldest: Reverse<Vec<usize>>,
    workers: usize,
}

/// `None` if no such set has both a manager and an application.
pub(super) fn choose(
    units: &[LiveUnit],
    candidates: &[usize],
    are_linked: impl Fn(usize, usize) -> bool,
) -> Option<Vec<usize>> {
    let mut graph = Graph { units, candidates, linked: vec![true; units.len() * units.len()] };
    for (place, &one) in candidates.iter().enumerate() {
        for &other in candidates[..place].iter().filter(|other| !are_linked(one, **other)) {
            (graph.linked[one * units.len() + other], graph.linked[other * units.len() + one]) = (false, false);
        }
    }
    let groups = match candidates.len() {
        _ if !graph.linked.contains(&false) => vec![candidates.to_vec()],
        ..=MAX_SEARCHED => graph.all_groups(),
        _ => graph.greedy_groups(),
    };
    groups.into_iter().filter(|group| graph.can_serve(group)).max_by_key(|group| graph.score(group))
}

struct Graph<'a> {
    units: &'a [LiveUnit],
    candidates: &'a [usize],
    /// One row for each unit.
    linked: Vec<bool>,
}

impl Graph<'_> {
    fn fits(&self, group: &[usize], unit: usize) -> bool {
        group.iter().all(|other| *other != unit && self.linked[unit * self.units.len() + other])
    }

    fn any(&self, group: &[usize], holds: impl Fn(&Note) -> bool) -> bool {
        group.iter().any(|at| holds(&self.units[*at].note))
    }

    fn can_serve(&self, group: &[usize]) -> bool {
        self.any(group, |it| it.manager.is_some()) && self.any(group, |it| !it.copies.is_empty())
    }

    fn score(&self, group: &[usize]) -> Score {
        let mut counted = Vec::from_iter(group.iter().copied().filter(|at| !self.units[*at].note.is_worker));
        counted.sort_unstable();
        let count = |holds: fn(&Note) -> bool| counted.iter().filter(|at| holds(&self.units[**at].note)).count();
        Score {
            reaches_witnesses: self.any(group, |it| it.manager.is_some() && !it.lacks_witnesses),
            size: counted.len(),
            has_open_copy: self.any(&counted, |it| it.open_copies() > 0),
            ready: count(|it| it.serves && it.was_ready),
            serving: count(|it| it.serves),
            has_leader: self.any(&counted, |it| it.leads),
            workers: group.len() - counted.len(),
            oldest: Reverse(counted),
        }
    }

    fn all_groups(&self) -> Vec<Vec<usize>> {
        let mut groups = vec![Vec::new()];
        for &unit in self.candidates {
            let larger =
                groups.iter().filter(|group| self.fits(group, unit)).map(|group| [group, &[unit][..]].concat());
            groups.append(&mut larger.collect());
        }
        groups
    }

    /// Grows a group from each unit, and one from those that serve, so that only a better group replaces the present one.
    fn greedy_groups(&self) -> Vec<Vec<usize>> {
        let note = |at: usize| &self.units[at].note;
        let degree =
            |at: usize| self.linked[at * self.units.len()..][..self.units.len()].iter().filter(|it| **it).count();
        let mut order = self.candidates.to_vec();
        order.sort_by_cached_key(|at| (note(*at).is_worker, note(*at).copies.is_empty(), Reverse(degree(*at))));
        let grown = |seed: &[usize]| {
            seed.iter().chain(&order).fold(Vec::new(), |mut group, unit| {
                group.extend(self.fits(&group, *unit).then_some(unit));
                group
            })
        };
        let serving = Vec::from_iter(order.iter().copied().filter(|at| note(*at).serves));
        order.chunks(1).chain([&serving[..]]).map(grown).collect()
    }
}
