//! Decides which units are eligible for the serving group.
//!
//! Size alone must not decide: three laptops with production's database would then displace two units of production.
//! So each unit has a [`Rank`], which reflects its history. The highest rank among the units that have a manager and
//! are not workers is *required*, and units of a lower rank are kept out. A unit rises to [`Rank::Member`] when another
//! unit *vouches* for it, which takes contact between the two.

use super::note::{Link, LiveUnit, MANAGER, Note};

/// How well a unit is established in the cluster, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The unit was kept out, and has not become a member since.
    Stranger,
    /// The unit is starting, and has neither served nor been kept out.
    Newcomer,
    /// The unit serves, but has never had contact with another unit.
    Alone,
    /// Another unit has vouched for the unit, now or earlier.
    Member,
}

impl Rank {
    /// The rank that a unit's own row states.
    const fn of(note: &Note) -> Self {
        if note.is_stranger {
            Self::Stranger
        } else if note.had_contact {
            Self::Member
        } else if note.serves {
            Self::Alone
        } else {
            Self::Newcomer
        }
    }
}

/// Whether `unit` keeps out the units that have a lower rank than its own.
pub(super) fn can_bar(unit: &LiveUnit) -> bool {
    unit.note.manager.is_some() && !unit.note.is_worker
}

/// The rank that a unit needs to serve. `ranks` has the rank of each of `units`.
pub(super) fn required(units: &[LiveUnit], ranks: &[Rank]) -> Rank {
    units.iter().zip(ranks).filter(|(unit, _)| can_bar(unit)).map(|(_, rank)| *rank).max().unwrap_or(Rank::Stranger)
}

/// Yields `(from, to)` if `from` is not known to reach the manager of `to`, and nothing if the two units have contact.
///
/// Both directions are checked, because a laptop often reaches units that cannot reach it.
pub(super) fn lack_of_contact<'a>(
    one: &'a LiveUnit,
    other: &'a LiveUnit,
) -> impl Iterator<Item = (&'a LiveUnit, &'a LiveUnit)> {
    let directions = [(one, other), (other, one)];
    directions.into_iter().filter(|(from, to)| to.note.manager.is_some() && from.link(to, MANAGER) != Link::Works)
}

/// The rank of each unit (U11): [`Rank::Member`] if another unit vouches for it, and otherwise what its row states.
pub(super) fn ranks(units: &[LiveUnit]) -> Vec<Rank> {
    let stated = Vec::from_iter(units.iter().map(|it| Rank::of(&it.note)));
    let required = required(units, &stated);

    let mut ranks = stated;
    for (unit, rank) in units.iter().zip(&mut ranks) {
        if *rank != Rank::Member && units.iter().any(|voucher| vouches(voucher, unit, required)) {
            *rank = Rank::Member;
        }
    }
    ranks
}

/// Whether `voucher` makes `unit` a member. `required` is the required rank before any unit has been vouched for.
fn vouches(voucher: &LiveUnit, unit: &LiveUnit, required: Rank) -> bool {
    if voucher.id == unit.id || voucher.note.is_worker {
        return false;
    }

    // Contact is proven by probes of managers, so two units without a manager cannot prove it.
    let has_manager = voucher.note.manager.is_some() || unit.note.manager.is_some();
    if !has_manager || lack_of_contact(voucher, unit).next().is_some() {
        return false;
    }

    // A unit that serves vouches for any other, unless it is a stranger.
    let rank = Rank::of(&voucher.note);
    if rank >= Rank::Alone && voucher.note.serves {
        return true;
    }

    // A member that does not serve still vouches for a unit that does.
    if rank == Rank::Member && unit.note.serves {
        return true;
    }

    // Newcomers and strangers vouch for each other only if the required rank is `Alone`. The serving unit has then
    // never had contact with another, so it may be a laptop that started first. The two become members and displace it.
    //
    // This has a price: a real production unit that has always run alone also yields to two such units, even if they
    // are laptops.
    //
    // A unit that members have kept out before is excluded from this rule. The lone unit that it now sees may be the
    // first unit of production after a restart.
    let may_displace = |it: &LiveUnit| !it.note.is_worker && !it.note.was_barred_by_members;
    required == Rank::Alone && may_displace(voucher) && may_displace(unit)
}
