//! The outcome for any set of broken links, judged from the network and not from what the units have noted.

use super::world::{Breakage, Kind, PLAIN, WORKER, World, address};
use crate::parts::{Part, in_parts};
use leasehold_model::contact::{MANAGER, ROUND};

/// Of the 60 s, the rest is for an election and a lease.
const DECIDED_WITHIN_S: u64 = 40;

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % bound
    }

    /// Breaks the link to the manager, to the application, or both.
    fn break_link(&mut self, world: &mut World, from: usize, to: usize) {
        world.broken.extend([&[0][..], &[1], &[0, 1]][self.below(3)].iter().map(|port| (from, to, *port)));
    }
}

impl World {
    fn greets(&self, from: usize, to: usize) -> bool {
        self.units[to].kind.has_manager && self.works(from, to, MANAGER)
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let Kind { has_manager, copies, .. } = self.units[to].kind;
        let needs_no_copy = copies == 0 || self.units[from].kind.is_worker;
        (!has_manager || self.works(from, to, MANAGER)) && (needs_no_copy || self.works(from, to, 1))
    }

    fn can_serve(&self, group: &[usize]) -> bool {
        let kinds = || group.iter().map(|at| self.units[*at].kind);
        let are_linked = group.iter().all(|from| group.iter().all(|to| self.reaches(*from, *to)));
        are_linked && kinds().any(|it| it.has_manager) && kinds().any(|it| it.copies > 0)
    }

    fn has_witnesses(&self, at: usize) -> bool {
        let lost = (0..self.witnesses).filter(|to| !self.works(at, *to, MANAGER)).count();
        self.units[at].kind.has_manager && 2 * lost <= self.witnesses
    }

    fn worth(&self, group: &[usize]) -> (bool, usize) {
        (
            group.iter().any(|at| self.has_witnesses(*at)),
            group.iter().filter(|at| !self.units[**at].kind.is_worker).count(),
        )
    }

    /// The worth of the best group among `units`.
    fn best(&self, units: &[usize]) -> Option<(bool, usize)> {
        let set = |bits: usize| Vec::from_iter((0..units.len()).filter(|at| bits >> at & 1 == 1).map(|at| units[at]));
        (1..1 << units.len()).map(set).filter(|it| self.can_serve(it)).map(|it| self.worth(&it)).max()
    }

    /// Whether `at` has lost all of two or more others.
    fn is_isolated(&self, at: usize) -> bool {
        let others = Vec::from_iter(self.those(|it| !it.kind.is_worker).into_iter().filter(|it| *it != at));
        others.len() >= 2
            && others.iter().all(|to| !self.works(at, *to, usize::from(!self.units[*to].kind.has_manager)))
    }

    fn names_broken_link(&self, at: usize, text: &str) -> bool {
        let says =
            |from: usize, target: &str| text.contains(&format!("unit {} cannot reach {target}", address(from, 0)));
        let mut own = self.broken.iter().filter(|(from, to, _)| *from == at || *to == at);
        (!self.units[at].has_database && says(at, "the database"))
            || own.any(|(from, to, port)| says(*from, address(*to, *port).as_str()))
    }

    /// The first `members` units have served together. Returns what does not hold.
    fn violation(&self, members: usize) -> Option<String> {
        let (ready, connected) = (self.ready(), self.those(|it| it.has_database));
        let group = Vec::from_iter(ready.iter().copied().filter(|at| connected.contains(at)));
        let old = Vec::from_iter(connected.iter().copied().filter(|at| *at < members));
        let best = self.best(&old[..old.len().min(8)]);
        if best.is_none() && members == self.units.len() && members <= 8 {
            let is_wrong = |at: &usize| match connected.is_empty() {
                true => ready.contains(at) == self.is_isolated(*at),
                false => connected.contains(at) && !ready.contains(at),
            };
            let wrong = self.those(|it| !it.kind.is_worker).into_iter().find(is_wrong);
            return wrong.map(|at| format!("a fault of all, and unit {at} has the wrong readiness"));
        }
        let best = best?;
        let could_join = |at: &usize| !group.contains(at) && self.can_serve(&[&group[..], &[*at]].concat());
        if !self.can_serve(&group) || old.iter().any(could_join) || (connected.len() <= 8 && self.worth(&group) < best)
        {
            return Some(format!("{group:?} is not a best group"));
        }
        if !self.leader.is_some_and(|at| group.contains(&at) && self.has_witnesses(at) == self.worth(&group).0) {
            return Some(format!("{:?} leads {group:?}", self.leader));
        }
        let hears = |at: usize, those: &[usize]| those.iter().any(|it| self.greets(at, *it) || self.greets(*it, at));
        let mut informed = old.clone();
        while let Some(at) = (0..members).find(|at| !informed.contains(at) && hears(*at, &informed)) {
            informed.push(at);
        }
        let status = self.status();
        self.those(|_| true).into_iter().filter(|at| !group.contains(at)).find_map(|at| {
            let (verdict, is_informed) = (&self.units[at].verdict, connected.contains(&at) || informed.contains(&at));
            let can_know = is_informed || (self.is_isolated(at) && !self.units[at].kind.is_worker);
            if can_know && !verdict.not_ready.as_ref().is_some_and(|why| self.names_broken_link(at, why)) {
                Some(format!("unit {at} says {:?}", verdict.not_ready))
            } else if is_informed && verdict.unfit.contains(&None) {
                Some(format!("unit {at} keeps its shards"))
            } else {
                let is_heard = (connected.contains(&at) || hears(at, &old)) && !self.units[at].kind.is_worker;
                (is_heard && !self.names_broken_link(at, &status)).then(|| format!("status lacks unit {at}: {status}"))
            }
        })
    }

    /// The outcome holds now, and nothing changes for `seconds`.
    fn assert_settled(&mut self, members: usize, seconds: u64, case: impl Fn() -> String) {
        if let Some(what) = self.violation(members).or_else(|| (!self.stays(seconds)).then(|| "it changes".to_owned()))
        {
            let without = self.those(|it| !it.has_database);
            panic!("{}: {what}; broken: {:?}; without the database: {without:?}", case(), self.broken);
        }
    }
}

/// Every set of links among the units of `healthy`, with each unit as leader that keeps the database.
fn every_set(healthy: &World, without_database: &[usize], part: Part) {
    let count = healthy.units.len();
    let pairs = Vec::from_iter((0..count * count).map(|at| (at / count, at % count)).filter(|(from, to)| from != to));
    let mut random = Random(1);
    // A leader that loses the database is followed by one of these.
    let leaders =
        Vec::from_iter(healthy.those(|it| it.kind.has_manager).into_iter().filter(|it| !without_database.contains(it)));
    for leader in if leaders.is_empty() { vec![0] } else { leaders } {
        for set in part.of(0..1_usize << pairs.len()) {
            let mut world = World { leader: Some(leader), ..healthy.clone() };
            world.set_database(without_database, false);
            for (_, (from, to)) in pairs.iter().enumerate().filter(|(bit, _)| set >> bit & 1 == 1) {
                random.break_link(&mut world, *from, *to);
            }
            world.run(DECIDED_WITHIN_S).assert_settled(count, 10, || format!("leader {leader}"));
        }
    }
}

#[test]
fn u15_holds_for_every_set_of_broken_links_among_up_to_three_units_of_any_kind() {
    let (unlisted, manager) = (Kind { has_manager: false, ..PLAIN }, Kind { copies: 0, ..PLAIN });
    for (kinds, witnesses) in [
        (&[PLAIN][..], 0),
        (&[PLAIN; 2], 0),
        (&[PLAIN; 3], 0),
        (&[PLAIN; 3], 3),
        (&[WORKER, PLAIN, PLAIN], 0),
        (&[manager, PLAIN, manager], 3),
        (&[manager, unlisted, unlisted], 1),
    ] {
        for set in 0..1 << kinds.len() {
            let without_database = Vec::from_iter((0..kinds.len()).filter(|at| set >> at & 1 == 1));
            every_set(&World::of(kinds, witnesses), &without_database, Part { index: 0, count: 1 });
        }
    }
}

#[test]
fn u15_holds_for_every_set_of_broken_links_among_three_units_behind_sidecars() {
    for seconds in [0, 10] {
        let healthy = World { breakage: Breakage::Sidecar(seconds), ..World::plain(3) };
        for without_database in [&[][..], &[1], &[0, 2]] {
            every_set(&healthy, without_database, Part { index: 0, count: 1 });
        }
    }
}

/// A unit's age counts only while it has a row. So any choice of those without the database stands for all others.
fn u15_holds_for_every_set_of_broken_links_among_four_units(part: Part) {
    for without_database in [&[][..], &[1], &[0, 2], &[0, 1, 3], &[0, 1, 2, 3]] {
        every_set(&World::plain(4), without_database, part);
    }
}
in_parts!(u15_holds_for_every_set_of_broken_links_among_four_units: a b c d e);

fn run_with_late_reports(world: &mut World, random: &mut Random, seconds: u64) {
    for _ in 0..seconds / 4 {
        world.units.iter_mut().for_each(|it| it.is_late = random.below(4) == 0);
        world.run(4);
    }
}

in_parts!(u15_larger_clusters_settle_through_newcomers_late_reports_and_healing: a b c);
fn u15_larger_clusters_settle_through_newcomers_late_reports_and_healing(part: Part) {
    for seed in part.of(0..std::env::var("LINK_SEEDS").map_or(150, |it| it.parse().unwrap())) {
        let mut random = Random(seed);
        let (count, witnesses) = (if seed % 50 == 0 { 30 } else { 5 + random.below(7) }, [0, 0, 3][random.below(3)]);
        let kind = |at: usize| Kind {
            has_manager: witnesses == 0 || at < witnesses,
            ..if at % 5 == 4 { WORKER } else { PLAIN }
        };
        let mut world = World::of(&Vec::from_iter((0..count).map(kind)), witnesses);
        for phase in 0..2 {
            let (members, all) = (world.units.len(), world.units.len() + random.below(3));
            (members..all).for_each(|at| world.start(kind(at)));
            for _ in 0..1 + random.below(2 * all) {
                let (from, step) = (random.below(all), 1 + random.below(all - 1));
                random.break_link(&mut world, from, (from + step) % all);
                // Some faults come while the last ones are still being found.
                world.run(if random.below(8) == 0 { 6 } else { 0 });
            }
            world.set_database(&Vec::from_iter((0..members).filter(|_| random.below(8) == 0)), false);

            // No call fails here. So beyond five units, a link's turn to be probed must come first.
            let turn_s = ROUND.as_secs() * (all as u64 - 5);
            run_with_late_reports(&mut world, &mut random, turn_s + DECIDED_WITHIN_S + 4);
            world.assert_settled(members, 80, || format!("seed {seed}, phase {phase}"));
            world.heal();
            run_with_late_reports(&mut world, &mut random, DECIDED_WITHIN_S);
            assert_eq!((world.ready().len(), world.status()), (all, String::new()), "seed {seed}, phase {phase}");
        }
    }
}
