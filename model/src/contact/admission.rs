//! Which units may form the serving group: those of the highest rank that has a manager.

use super::note::{Link, LiveUnit, MANAGER, Note};

/// A unit's claim to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// It was kept out, and has not become a member since.
    Stranger,
    Newcomer,
    /// It serves, and has never had contact with another unit.
    Alone,
    Member,
}

impl Rank {
    const fn of(note: &Note) -> Self {
        match note {
            Note { is_stranger: true, .. } => Self::Stranger,
            Note { had_contact: true, .. } => Self::Member,
            _ if note.is_serving() => Self::Alone,
            _ => Self::Newcomer,
        }
    }
}

/// Whether the rank of `unit` keeps lower ones out.
pub(super) fn can_bar(unit: &LiveUnit) -> bool {
    unit.note.manager.is_some() && !unit.note.is_worker
}

/// The rank that a unit needs to serve.
pub(super) fn required(units: &[LiveUnit], ranks: &[Rank]) -> Rank {
    units.iter().zip(ranks).filter(|(unit, _)| can_bar(unit)).map(|(_, rank)| *rank).max().unwrap_or(Rank::Stranger)
}

/// The direction in which contact is not proven. A laptop often reaches units that cannot reach it.
pub(super) fn lack_of_contact<'a>(one: &'a LiveUnit, other: &'a LiveUnit) -> Option<(&'a LiveUnit, &'a LiveUnit)> {
    let fails =
        |(from, to): &(&LiveUnit, &LiveUnit)| to.note.manager.is_some() && from.link(to, MANAGER) != Link::Works;
    [(one, other), (other, one)].into_iter().find(fails)
}

/// U11: the rank of each unit. Contact makes members, but newcomers do not vouch for each other, except against a unit that
/// has always been alone. Those that members have kept out never do: that unit may be the first of a restart.
pub(super) fn ranks(units: &[LiveUnit]) -> Vec<Rank> {
    let noted = Vec::from_iter(units.iter().map(|it| Rank::of(&it.note)));
    let two_will_do = required(units, &noted) == Rank::Alone;
    let vouches = |voucher: &LiveUnit, rank: Rank, unit: &LiveUnit| {
        let counts = (rank >= Rank::Alone && voucher.note.is_serving())
            || (rank == Rank::Member && unit.note.is_serving())
            || (two_will_do && [voucher, unit].iter().all(|it| !it.note.is_worker && !it.note.was_barred_by_members));
        let is_probed = voucher.id != unit.id && (voucher.note.manager.is_some() || unit.note.manager.is_some());
        counts && is_probed && !voucher.note.is_worker && lack_of_contact(voucher, unit).is_none()
    };
    let is_vouched = |unit| units.iter().zip(&noted).any(|(voucher, rank)| vouches(voucher, *rank, unit));
    let rank = |(unit, rank): (_, &Rank)| if *rank == Rank::Member || is_vouched(unit) { Rank::Member } else { *rank };
    units.iter().zip(&noted).map(rank).collect()
}
