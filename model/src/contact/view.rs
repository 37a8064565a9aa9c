//! Works out, from one reading of the rows, which units and copies should serve and whether the leader should yield.
//!
//! A [`View`] depends on nothing but the rows, so every unit that reads the same rows finds the same serving group. It
//! first leaves out the units whose rank is too low (`admission`), and then chooses the best group among the others
//! (`group`). The result for one unit or copy is a [`Finding`]. `service` decides when to act on it.

use super::admission::{self, Rank};
use super::group;
use super::note::{Link, LiveUnit, MANAGER, Note};
use crate::ids::Address;

/// Whether a unit or a copy should serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    /// It should serve.
    In,
    /// The rows do not tell yet, for example because a link is neither proven nor broken.
    Undecided,
    /// It should step aside. The text names the link that does not work.
    Out(String),
}

/// A link that may keep two units apart: from the unit `from` to `port` of the unit `to`.
struct Gap<'a> {
    from: &'a LiveUnit,
    to: &'a LiveUnit,
    port: usize,
}

impl Gap<'_> {
    /// The finding for a unit or copy that this link keeps out.
    fn out(&self) -> Finding {
        let target = self.to.note.address(self.port).map_or(self.to.note.label(), Address::as_str);
        Finding::Out(format!("unit {} cannot reach {target}", self.from.note.label()))
    }

    fn is_broken(&self) -> bool {
        self.from.link(self.to, self.port) == Link::Broken
    }
}

/// The serving group according to one reading. A unit is identified by its index in `units`.
pub(super) struct View<'a> {
    units: &'a [LiveUnit],
    ranks: Vec<Rank>,
    /// The rank that a unit needs to serve.
    required: Rank,
    /// For each unit, the port of the copy to which the fewest links are broken, or `MANAGER` if it has no copy. The
    /// unit can be in a group that reaches this copy. Its other copies step aside one by one if they are not reached.
    best_copies: Vec<usize>,
    /// The serving group, or `None` if no set of units can serve. Then no unit of the required rank steps aside.
    group: Option<Vec<usize>>,
}

impl<'a> View<'a> {
    pub fn of(units: &'a [LiveUnit]) -> Self {
        let ranks = admission::ranks(units);
        let required = admission::required(units, &ranks);
        let candidates =
            Vec::from_iter((0..units.len()).filter(|at| ranks[*at] >= required && !units[*at].note.is_exempt()));

        let broken_links_to = |to: &LiveUnit, port: usize| {
            candidates.iter().filter(|from| units[**from].link(to, port) == Link::Broken).count()
        };
        let mut best_copies = Vec::with_capacity(units.len());
        for unit in units {
            let copy_ports = 1..=unit.note.copies.len();
            best_copies.push(copy_ports.min_by_key(|port| broken_links_to(unit, *port)).unwrap_or(MANAGER));
        }

        let mut view = Self { units, ranks, required, best_copies, group: None };
        let faultless = Vec::from_iter(candidates.iter().copied().filter(|at| units[*at].note.fault.is_none()));
        view.group = view.best_group(&faultless).or_else(|| view.best_group(&candidates));
        view
    }

    fn best_group(&self, candidates: &[usize]) -> Option<Vec<usize>> {
        group::choose(self.units, candidates, |one, other| self.gaps(one, other).next().is_none())
    }

    /// The links that keep two units from being in one group. Each must reach the other's manager and best copy.
    ///
    /// Two units that both serve stay together until a link is broken. Any other two must first prove their links.
    fn gaps(&self, one_index: usize, other_index: usize) -> impl Iterator<Item = Gap<'a>> {
        let one = &self.units[one_index];
        let other = &self.units[other_index];
        let links = [
            Gap { from: one, to: other, port: MANAGER },
            Gap { from: other, to: one, port: MANAGER },
            Gap { from: one, to: other, port: self.best_copies[other_index] },
            Gap { from: other, to: one, port: self.best_copies[one_index] },
        ];

        let needs_proof = !(one.note.serves && other.note.serves);
        links.into_iter().filter(move |Gap { from, to, port }| match from.link(to, *port) {
            Link::Works => false,
            Link::Broken => true,
            Link::Unproven => {
                // Require proof only for a link that is probed. Closed ports are not probed, and workers do not probe
                // the copies of other units.
                let is_probed = to.note.is_open(*port) && (*port == MANAGER || !from.note.is_worker);
                needs_proof && is_probed
            }
        })
    }

    fn notes_of_group(&self) -> impl Iterator<Item = &Note> {
        self.group.iter().flatten().map(|index| &*self.units[*index].note)
    }

    /// Whether a live member keeps out all units that are not members.
    pub fn has_members(&self) -> bool {
        self.required == Rank::Member
    }

    pub fn is_member(&self, index: usize) -> bool {
        self.ranks[index] == Rank::Member
    }

    pub const fn has_group(&self) -> bool {
        self.group.is_some()
    }

    /// Whether the group has a manager and an open copy among those of its units that are serving now. If so, requests
    /// are served while another unit waits to return.
    pub fn is_served(&self) -> bool {
        let serving = || self.notes_of_group().filter(|it| it.serves);
        serving().any(|it| it.manager.is_some()) && serving().any(|it| it.open_copies() > 0)
    }

    /// Whether the unit at `index` should serve (U15). It should if it has the required rank and is in the group.
    pub fn unit_finding(&self, index: usize) -> Finding {
        let unit = &self.units[index];
        if self.ranks[index] < self.required {
            return self.finding_below_rank(unit);
        }

        let Some(group) = &self.group else { return Finding::In };
        if group.contains(&index) || unit.note.is_exempt() {
            return Finding::In;
        }

        match group.iter().flat_map(|other| self.gaps(index, *other)).find(Gap::is_broken) {
            Some(gap) => gap.out(),
            None => unit.note.fault.clone().map_or(Finding::Undecided, Finding::Out),
        }
    }

    /// A unit below the required rank is out if it lacks contact with one of the units that set that rank. A probe that
    /// only takes long on an overloaded machine does not show that.
    fn finding_below_rank(&self, unit: &LiveUnit) -> Finding {
        for (other, rank) in self.units.iter().zip(&self.ranks) {
            if *rank == self.required
                && admission::can_bar(other)
                && let Some((from, to)) = admission::lack_of_contact(unit, other).find(|(from, to)| from.misses(to))
            {
                return Gap { from, to, port: MANAGER }.out();
            }
        }
        Finding::Undecided
    }

    /// Whether the copy at `port` of the unit at `index` should serve. It should unless the group has a broken link to
    /// it. A new copy must also wait until its port is open and all other serving units, except workers, have proven
    /// their links to it.
    pub fn copy_finding(&self, index: usize, port: usize, is_new: bool) -> Finding {
        let to = &self.units[index];
        let Some(group) = &self.group else { return Finding::In };
        if to.note.is_exempt() {
            return Finding::In;
        }
        if !group.contains(&index) {
            return Finding::Undecided;
        }

        if let Some(gap) = group.iter().map(|from| Gap { from: &self.units[*from], to, port }).find(Gap::is_broken) {
            return gap.out();
        }

        let mut callers = self.units.iter().filter(|it| it.id != to.id && it.note.serves && !it.note.is_worker);
        let is_proven = to.note.is_open(port) && callers.all(|from| from.link(to, port) != Link::Unproven);
        if is_proven || !is_new { Finding::In } else { Finding::Undecided }
    }

    /// Whether the manager of the unit with `note` may be a candidate. It may not if it has lost most of the witnesses
    /// while a serving manager of the group still reaches them.
    pub fn may_stand(&self, note: &Note) -> bool {
        let is_better = |it: &Note| it.serves && it.manager.is_some() && !it.lacks_witnesses;
        !note.lacks_witnesses || note.is_exempt() || !self.notes_of_group().any(is_better)
    }

    /// Why the unit at `index` should give up its leadership, if it leads (U11). It should if fewer than half of the
    /// serving units reach it, and more of them reach another candidate.
    ///
    /// A change of leader moves no shard, so this goes by the last probes and does not wait for links to break.
    pub fn why_leader_should_yield(&self, index: usize) -> Option<String> {
        let leader = &self.units[index];
        if !leader.note.leads {
            return None;
        }

        let serving = || self.units.iter().filter(|it| it.note.serves && !it.note.is_worker);
        let count_reaching = |to: &LiveUnit| serving().filter(|it| !it.note.misses.contains(&to.id)).count();
        let count = serving().count();
        let reached = count_reaching(leader);
        if 2 * reached >= count {
            return None;
        }

        let candidates = serving().filter(|it| self.may_stand(&it.note));
        let (best, address) =
            candidates.filter_map(|it| Some((count_reaching(it), it.note.manager.as_ref()?))).max()?;
        if best <= reached {
            return None;
        }
        Some(format!("of {count} live units, {reached} reach this one and {best} reach {address}"))
    }
}
