//! What follows from one reading of the rows. Every unit that reads the same rows finds the same serving group.

use super::admission::{self, Rank};
use super::group;
use super::note::{Link, LiveUnit, MANAGER, Note};
use crate::ids::Address;

/// Whether a unit or a copy should serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    In,
    /// It depends on a link that is neither proven nor broken.
    Undecided,
    /// Not while this link is broken.
    Out(String),
}

/// A link that does not work.
struct Gap<'a> {
    from: &'a LiveUnit,
    to: &'a LiveUnit,
    port: usize,
}

impl Gap<'_> {
    fn out(&self) -> Finding {
        let target = self.to.note.address(self.port).map_or(self.to.note.label(), Address::as_str);
        Finding::Out(format!("unit {} cannot reach {target}", self.from.note.label()))
    }

    fn is_broken(&self) -> bool {
        self.from.link(self.to, self.port) == Link::Broken
    }
}

/// Units are named by their index.
pub(super) struct View<'a> {
    units: &'a [LiveUnit],
    ranks: Vec<Rank>,
    required: Rank,
    /// For each unit, the copy that the fewest others miss. Its group must reach that one, and any other counts by itself.
    best_copies: Vec<usize>,
    /// `None` if no group can serve. That is a fault of all, for which no member steps aside.
    group: Option<Vec<usize>>,
}

impl<'a> View<'a> {
    pub fn of(units: &'a [LiveUnit]) -> Self {
        let ranks = admission::ranks(units);
        let required = admission::required(units, &ranks);
        let candidates =
            Vec::from_iter((0..units.len()).filter(|at| ranks[*at] >= required && !units[*at].note.is_exempt()));
        let misses = |to, port| candidates.iter().filter(|from| units[**from].link(to, port) == Link::Broken).count();
        let best_copy = |to: &'a LiveUnit| (1..=to.note.copies.len()).min_by_key(|port| misses(to, *port));
        let best_copies = units.iter().map(|to| best_copy(to).unwrap_or(MANAGER)).collect();
        let mut view = Self { units, ranks, required, best_copies, group: None };
        view.group = group::choose(units, &candidates, |one, other| view.gaps(one, other).next().is_none());
        view
    }

    /// Two units that serve stay together until a link is broken. Any other two must prove their links.
    fn gaps(&self, one: usize, other: usize) -> impl Iterator<Item = Gap<'a>> {
        let (a, b, best) = (&self.units[one], &self.units[other], &self.best_copies);
        let needs_proof = !(a.note.serves && b.note.serves);
        let links = [(a, b, MANAGER), (b, a, MANAGER), (a, b, best[other]), (b, a, best[one])].into_iter();
        links.map(|(from, to, port)| Gap { from, to, port }).filter(move |Gap { from, to, port }| {
            match from.link(to, *port) {
                Link::Works => false,
                Link::Unproven => needs_proof && to.note.is_open(*port) && (*port == MANAGER || !from.note.is_worker),
                Link::Broken => true,
            }
        })
    }

    fn members(&self) -> impl Iterator<Item = &Note> {
        self.group.iter().flatten().map(|at| &*self.units[*at].note)
    }

    pub fn has_members(&self) -> bool {
        self.required == Rank::Member
    }

    pub fn is_member(&self, at: usize) -> bool {
        self.ranks[at] == Rank::Member
    }

    pub const fn has_group(&self) -> bool {
        self.group.is_some()
    }

    /// Whether callers are served without those that wait to return.
    pub fn is_served(&self) -> bool {
        let serving = || self.members().filter(|it| it.serves);
        serving().any(|it| it.manager.is_some()) && serving().any(|it| it.open_copies() > 0)
    }

    /// U15: a unit serves if it is in the group.
    pub fn unit(&self, at: usize) -> Finding {
        let own = &self.units[at];
        if self.ranks[at] < self.required {
            let barring = self
                .units
                .iter()
                .zip(&self.ranks)
                .filter(|(it, rank)| **rank == self.required && admission::can_bar(it));
            let mut gaps = barring.filter_map(|(other, _)| admission::lack_of_contact(own, other));
            return gaps.next().map_or(Finding::Undecided, |(from, to)| Gap { from, to, port: MANAGER }.out());
        }
        let Some(group) = self.group.as_ref().filter(|it| !it.contains(&at) && !own.note.is_exempt()) else {
            return Finding::In;
        };
        group
            .iter()
            .flat_map(|other| self.gaps(at, *other))
            .find(Gap::is_broken)
            .map_or(Finding::Undecided, |it| it.out())
    }

    /// A copy serves if the group reaches it. A new one waits until every unit that serves has done so.
    pub fn copy(&self, at: usize, port: usize, is_new: bool) -> Finding {
        let to = &self.units[at];
        let Some(group) = self.group.as_ref().filter(|_| !to.note.is_exempt()) else { return Finding::In };
        if !group.contains(&at) {
            return Finding::Undecided;
        }
        if let Some(gap) = group.iter().map(|from| Gap { from: &self.units[*from], to, port }).find(Gap::is_broken) {
            return gap.out();
        }
        let mut callers = self.units.iter().filter(|it| it.id != to.id && it.note.serves && !it.note.is_worker);
        let is_proven = to.note.is_open(port) && callers.all(|from| from.link(to, port) != Link::Unproven);
        if is_proven || !is_new { Finding::In } else { Finding::Undecided }
    }

    /// A manager that lacks the witnesses leaves the election to one that has them.
    pub fn may_stand(&self, note: &Note) -> bool {
        let is_better = |it: &Note| it.serves && it.manager.is_some() && !it.lacks_witnesses;
        !note.lacks_witnesses || note.is_exempt() || !self.members().any(is_better)
    }

    /// U11: why the leader at `at` should yield. That moves no shard, so it need not wait until a link counts as broken.
    pub fn better_leader(&self, at: usize) -> Option<String> {
        let own = Some(&self.units[at]).filter(|it| it.note.leads)?;
        let serving = || self.units.iter().filter(|it| it.note.is_serving() && !it.note.is_worker);
        let reach = |to: &LiveUnit| serving().filter(|it| !it.note.misses.contains(&to.id)).count();
        let (count, reached) = (serving().count(), reach(own));
        let standing = serving().filter(|it| 2 * reached < count && self.may_stand(&it.note));
        let (best, address) = standing.filter_map(|it| Some((reach(it), it.note.manager.as_ref()?))).max()?;
        (best > reached).then(|| format!("of {count} live units, {reached} reach this one and {best} reach {address}"))
    }
}
