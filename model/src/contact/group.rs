//! Chooses the serving group: the best set of units in which every pair is linked.
//!
//! This is a search for the best clique in a graph, where [`Score`] says what is best. The search is exhaustive for a
//! few units, and greedy for more. A unit is identified by its index in the list of live units, oldest first.

use super::note::{LiveUnit, Note};
use std::cmp::Reverse;

/// Up to this many candidates, every possible group is tried.
const MAX_SEARCHED: usize = 8;

/// How good a group is. Scores are compared field by field, so an earlier field outweighs all later ones.
///
/// Workers count only for `reaches_witnesses` and `workers`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    /// Whether one of its managers reaches enough witnesses to take the shards of the units outside the group.
    reaches_witnesses: bool,
    size: usize,
    has_open_copy: bool,
    /// How many of its units serve and have been ready.
    ready: usize,
    /// How many of its units serve. Among otherwise equal groups, this favours the group that serves now.
    serving: usize,
    has_leader: bool,
    /// The sorted indexes of its units. Lower ones are older, and win.
    oldest: Reverse<Vec<usize>>,
    workers: usize,
}

/// The best group among `candidates`, or `None` if no group has both a manager and an application.
pub(super) fn choose(
    units: &[LiveUnit],
    candidates: &[usize],
    are_linked: impl Fn(usize, usize) -> bool,
) -> Option<Vec<usize>> {
    let mut graph = Graph { units, candidates, linked: vec![true; units.len() * units.len()] };
    for (place, &one) in candidates.iter().enumerate() {
        for &other in &candidates[..place] {
            if !are_linked(one, other) {
                graph.unlink(one, other);
            }
        }
    }

    let are_all_linked = !graph.linked.contains(&false);
    let groups = if are_all_linked {
        vec![candidates.to_vec()]
    } else if candidates.len() <= MAX_SEARCHED {
        graph.all_groups()
    } else {
        graph.greedy_groups()
    };
    groups.into_iter().filter(|group| graph.can_serve(group)).max_by_key(|group| graph.score(group))
}

struct Graph<'a> {
    units: &'a [LiveUnit],
    candidates: &'a [usize],
    /// The adjacency matrix of all units, row after row.
    linked: Vec<bool>,
}

impl Graph<'_> {
    fn unlink(&mut self, one: usize, other: usize) {
        let width = self.units.len();
        self.linked[one * width + other] = false;
        self.linked[other * width + one] = false;
    }

    /// The row of `unit` in the matrix: for each unit, whether the two are linked.
    fn links_of(&self, unit: usize) -> &[bool] {
        let width = self.units.len();
        &self.linked[unit * width..(unit + 1) * width]
    }

    fn note(&self, unit: usize) -> &Note {
        &self.units[unit].note
    }

    /// Whether `unit` is not in `group` yet, and is linked to every unit in it.
    fn can_join(&self, group: &[usize], unit: usize) -> bool {
        group.iter().all(|other| *other != unit && self.links_of(unit)[*other])
    }

    fn any(&self, group: &[usize], matches: impl Fn(&Note) -> bool) -> bool {
        group.iter().any(|unit| matches(self.note(*unit)))
    }

    fn count(&self, group: &[usize], matches: impl Fn(&Note) -> bool) -> usize {
        group.iter().filter(|unit| matches(self.note(**unit))).count()
    }

    fn can_serve(&self, group: &[usize]) -> bool {
        self.any(group, |it| it.manager.is_some()) && self.any(group, |it| !it.copies.is_empty())
    }

    fn score(&self, group: &[usize]) -> Score {
        let mut non_workers = Vec::from_iter(group.iter().copied().filter(|unit| !self.note(*unit).is_worker));
        non_workers.sort_unstable();

        Score {
            reaches_witnesses: self.any(group, |it| it.manager.is_some() && !it.lacks_witnesses),
            size: non_workers.len(),
            has_open_copy: self.any(&non_workers, |it| it.open_copies() > 0),
            ready: self.count(&non_workers, |it| it.serves && it.was_ready),
            serving: self.count(&non_workers, |it| it.serves),
            has_leader: self.any(&non_workers, |it| it.leads),
            workers: group.len() - non_workers.len(),
            oldest: Reverse(non_workers),
        }
    }

    /// Every set of candidates in which each pair is linked.
    fn all_groups(&self) -> Vec<Vec<usize>> {
        let mut groups: Vec<Vec<usize>> = vec![Vec::new()];
        for &unit in self.candidates {
            let mut with_unit = Vec::new();
            for group in &groups {
                if self.can_join(group, unit) {
                    with_unit.push([group.as_slice(), &[unit]].concat());
                }
            }
            groups.append(&mut with_unit);
        }
        groups
    }

    /// Grows one group from each candidate, and one from the units that serve now.
    ///
    /// The latter ensures that the present group is among the results, so that only a better group can replace it.
    fn greedy_groups(&self) -> Vec<Vec<usize>> {
        // Units with an application are tried first and workers last. Within each kind, the best linked come first.
        let mut order = self.candidates.to_vec();
        order.sort_by_cached_key(|&unit| {
            let note = self.note(unit);
            let link_count = self.links_of(unit).iter().filter(|linked| **linked).count();
            (note.is_worker, note.copies.is_empty(), Reverse(link_count))
        });

        let mut groups = Vec::from_iter(order.iter().map(|&unit| self.grow(&[unit], &order)));
        let serving = Vec::from_iter(order.iter().copied().filter(|unit| self.note(*unit).serves));
        groups.push(self.grow(&serving, &order));
        groups
    }

    /// Builds a group by adding each unit that can join it: first those of `seed`, then those of `order`.
    fn grow(&self, seed: &[usize], order: &[usize]) -> Vec<usize> {
        let mut group = Vec::new();
        for &unit in seed.iter().chain(order) {
            if self.can_join(&group, unit) {
                group.push(unit);
            }
        }
        group
    }
}
