//! What follows for one unit from whom the live units reach. Nothing here does I/O or reads a clock.

use leasehold_model::Address;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most units that one unit probes.
const MAX_PROBED: usize = 12;

/// What a unit tells the others. Later releases read it too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Note {
    /// Where it is probed. `None` if it runs no manager.
    pub manager: Option<Address>,
    pub leads: bool,
    pub was_ready: bool,
    /// The units that have answered its last probe, and those that have not.
    pub reaches: BTreeSet<String>,
    pub misses: BTreeSet<String>,
    /// Whether it has ever had contact with one of the live units.
    pub has_contact: bool,
    /// Whether it has ever had contact with any unit.
    pub had_contact: bool,
    /// Whether it has been barred, and has had no contact since.
    pub is_stranger: bool,
}

/// A live unit. Lists of them have the oldest first.
#[derive(Debug, Clone)]
pub(super) struct LiveUnit {
    pub id: String,
    pub note: Note,
    /// When it last renewed its row, on the database's clock.
    pub seen_ms: i64,
}

impl LiveUnit {
    /// Contact goes both ways, as far as both can be probed. A laptop often reaches units that cannot reach it.
    pub fn is_in_contact(&self, other: &Self) -> bool {
        let reach = |from: &Self, to: &Self| to.note.manager.as_ref().map(|_| from.note.reaches.contains(&to.id));
        matches!((reach(self, other), reach(other, self)), (Some(true), Some(true) | None) | (None, Some(true)))
    }
}

/// What one look at the live units calls for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    /// It may stand, and take shards.
    Member,
    /// It may take shards, but must not go on leading.
    Yield(String),
    /// It may do neither. A unit that bars it was last seen at `seen_ms`.
    Barred { why: String, seen_ms: i64 },
}

/// U11, for the unit at `at`.
pub(super) fn judge(units: &[LiveUnit], at: usize) -> Finding {
    bar(units, at).or_else(|| better_leader(units, &units[at]).map(Finding::Yield)).unwrap_or(Finding::Member)
}

fn bar(units: &[LiveUnit], at: usize) -> Option<Finding> {
    let own = Some(&units[at]).filter(|own| !own.note.has_contact)?;
    // Two ready units must not bar each other. One that has had company stays, or else the older one.
    let rank = |at: usize| {
        let note = &units[at].note;
        (note.was_ready && !note.is_stranger).then_some((note.had_contact, std::cmp::Reverse(at)))
    };
    let barring = (0..units.len()).filter(|other| rank(*other) > rank(at)).map(|other| &units[other]);
    let barring = Vec::from_iter(barring.filter_map(|unit| Some((unit, unit.note.manager.as_ref()?))));
    let (first, address) = barring.first()?;
    let fault = match &own.note.manager {
        Some(own_address) if own.note.reaches.contains(&first.id) => {
            format!("none of the running units, such as {address}, reaches this one at {own_address}")
        }
        Some(_) | None => format!("this unit reaches none of the running units, such as {address}"),
    };
    let why = format!(
        "{fault}, so it neither leads nor takes shards; check that --store and --name are meant for this machine, and \
         then --address and the network"
    );
    Some(Finding::Barred { why, seen_ms: barring.iter().map(|(unit, _)| unit.seen_ms).max()? })
}

/// Why `own` should yield. A unit reaches itself, and one that has not probed the leader yet counts for it.
fn better_leader(units: &[LiveUnit], own: &LiveUnit) -> Option<String> {
    let reached = units.iter().filter(|it| !it.note.misses.contains(&own.id)).count();
    let candidates = units.iter().filter(|it| own.note.leads && it.id != own.id && !it.note.is_stranger);
    let reach = |to: &LiveUnit| 1 + units.iter().filter(|it| it.note.reaches.contains(&to.id)).count();
    let (best, address) = candidates.filter_map(|it| Some((reach(it), it.note.manager.as_ref()?))).max()?;
    let yields = if own.note.is_stranger { best >= reached } else { best > reached && 2 * reached < units.len() };
    yields.then(|| format!("of {} live units, {reached} reach this one and {best} reach {address}", units.len()))
}

/// Whom `own` probes: the leader, those that wait for contact with it, and the oldest.
pub(super) fn probed<'a>(units: &'a [LiveUnit], own: &LiveUnit) -> Vec<(&'a String, &'a Address)> {
    let mut others = Vec::from_iter(units.iter().filter(|it| it.id != own.id));
    let waits = |note: &Note| !note.has_contact && note.reaches.contains(&own.id);
    others.sort_by_key(|it| (!it.note.leads, !waits(&it.note), it.note.is_stranger));
    others.into_iter().filter_map(|it| Some((&it.id, it.note.manager.as_ref()?))).take(MAX_PROBED).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each unit as `NAME>REACHED FLAGS`, with names of one letter.
    fn units(text: &str) -> Vec<LiveUnit> {
        let names = BTreeSet::from_iter(text.split(", ").map(|unit| unit[..1].to_owned()));
        let unit = |text: &str| {
            let (id, words) = (text[..1].to_owned(), Vec::from_iter(text[2..].split(' ')));
            let has = |flag| words.contains(&flag);
            let others = names.iter().filter(|it| **it != id && !has("new")).cloned();
            let (reaches, misses) = others.partition(|it| words[0].contains(it));
            let note = Note {
                manager: Address::new(format!("{id}:1")).ok().filter(|_| !has("unlisted")),
                leads: has("leads"),
                was_ready: has("ready"),
                reaches,
                misses,
                has_contact: has("cut"),
                had_contact: has("cut") || has("survivor"),
                is_stranger: has("stranger"),
            };
            LiveUnit { id, note, seen_ms: 0 }
        };
        let mut units = Vec::from_iter(text.split(", ").map(unit));
        let all = units.clone();
        for unit in units.iter_mut().filter(|unit| all.iter().any(|other| unit.is_in_contact(other))) {
            (unit.note.has_contact, unit.note.had_contact) = (true, true);
        }
        units
    }

    #[test]
    fn u11_who_is_a_member_who_yields_and_who_is_barred() {
        for (case, live, expected) in [
            ("alone", "a> leads", "M"),
            ("nobody has been ready", "a> leads, b>", "MM"),
            ("a newcomer", "a>b ready leads, b>a", "MM"),
            ("a laptop", "a> ready leads, x>", "MB"),
            ("a laptop that cannot be reached", "a> ready leads, x>a", "MB"),
            ("a laptop that is only reached", "a>x ready leads, x>", "MB"),
            ("a stranger alone", "x> stranger ready leads", "M"),
            ("a stranger loses the tie and bars nobody", "x> stranger ready leads, a>", "YM"),
            ("also if it reaches the unit", "x>a stranger ready leads, a>", "YM"),
            ("and is barred again", "x> stranger ready, a> ready leads", "BM"),
            ("two strangers", "x> stranger ready leads, y> stranger", "MM"),
            ("a laptop was first", "x> ready leads, a>b, b>a", "YMM"),
            ("and is barred later", "x> ready, a>b ready leads, b>a", "BMM"),
            ("of two ready ones the older stays", "a> ready, x> ready leads", "MB"),
            ("unless the other had company", "x> ready, a> ready survivor", "BM"),
            ("a leader is cut off", "a> cut ready leads, b>c ready, c>b ready", "YMM"),
            ("a tie", "a> cut ready leads, b> cut ready", "MM"),
            ("nobody is reached by more", "a> cut leads, b> cut, c> cut", "MMM"),
            ("half is enough", "a>bc leads, b>ac, c>bd, d>bc", "MMMM"),
            ("the leader is not probed yet", "a>bc leads, b> new, c> new", "MMM"),
            ("unlisted units vote", "a> cut leads, b>, c>b unlisted", "YMM"),
            ("and bar nobody", "c> unlisted ready, a>", "MM"),
            ("an unlisted laptop", "a> ready leads, b>a unlisted, x> unlisted", "MMB"),
        ] {
            let units = units(live);
            let letter = |at| match judge(&units, at) {
                Finding::Member => 'M',
                Finding::Yield(_) => 'Y',
                Finding::Barred { .. } => 'B',
            };
            assert_eq!(String::from_iter((0..units.len()).map(letter)), expected, "{case}");
        }
    }

    #[test]
    fn u11_of_many_units_the_leader_the_waiting_and_the_oldest_are_probed() {
        let many = String::from_iter(('c'..='w').map(|name| format!("{name}>, ")));
        let units = units(&format!("a>, b> stranger, {many}y>a, z> leads"));
        assert_eq!(String::from_iter(probed(&units, &units[0]).into_iter().map(|(id, _)| id.as_str())), "zycdefghijkl");
    }
}
