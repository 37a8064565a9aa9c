//! What units tell each other: a [`Note`] in the database, and a [`Greeting`] with each probe of a manager.

use crate::ids::Address;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One run of a unit.
pub type UnitId = Arc<str>;

/// The number of a unit's manager among its ports. Its copies count from 1.
pub const MANAGER: usize = 0;

/// The way from one unit to one port of another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Link {
    /// It has never worked, and has not failed for long.
    #[default]
    Unproven,
    /// It has worked, and has not failed for long since.
    Works,
    /// It has failed for long, and has not worked since.
    Broken,
}

/// The port of one copy of the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPort {
    /// Where others dial it.
    pub address: Address,
    /// Whether its own unit reaches it.
    pub is_open: bool,
}

/// What a unit keeps in its row. Version 0.1.4 reads and writes the fields before `name`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// Where its manager is probed, if it has one.
    pub manager: Option<Address>,
    /// Whether that manager leads.
    pub leads: bool,
    /// Whether the unit has ever been ready.
    pub was_ready: bool,
    /// The units that have answered its last probe. Since 0.1.5, it lists only older ones.
    pub reaches: BTreeSet<UnitId>,
    /// The units that have not.
    pub misses: BTreeSet<UnitId>,
    /// The same as `had_contact`, for older units.
    pub has_contact: bool,
    /// Whether it has become a member by contact with another unit.
    pub had_contact: bool,
    /// Whether it was kept out before that.
    pub is_stranger: bool,
    /// Its address and first port, for messages. `None` for an older unit.
    pub name: Option<Address>,
    /// Whether members have kept it out, and not only a unit that was alone.
    pub was_barred_by_members: bool,
    /// `--worker`.
    pub is_worker: bool,
    /// `--ignore-broken-links`.
    pub ignores_links: bool,
    /// Whether it acts as a part of the serving group.
    pub serves: bool,
    /// Whether it has lost half of the witnesses. As a leader, it could not remove a silent executor.
    pub lacks_witnesses: bool,
    /// Its executors.
    pub copies: Vec<CopyPort>,
    /// Its links to each unit, by port. Between two established units, they are left out while they work.
    pub links: BTreeMap<UnitId, Vec<Link>>,
    /// What `status` should say of it, and of the units without a row that it hears.
    pub problems: BTreeSet<String>,
}

impl Note {
    /// Whether it is of 0.1.4.
    pub(super) const fn is_older(&self) -> bool {
        self.name.is_none()
    }

    /// Whether it never steps aside. Then it belongs to no group.
    pub(super) const fn is_exempt(&self) -> bool {
        self.is_older() || (self.ignores_links && self.had_contact)
    }

    /// As `serves`, for a unit of any version.
    pub(super) const fn is_serving(&self) -> bool {
        self.serves || (self.is_older() && !self.is_stranger && (self.had_contact || self.was_ready))
    }

    /// Whether it has had all the proofs that a start needs.
    pub(super) const fn is_established(&self) -> bool {
        !self.is_older() && self.had_contact && (self.was_ready || self.is_worker)
    }

    pub(super) fn address(&self, port: usize) -> Option<&Address> {
        if port == MANAGER { self.manager.as_ref() } else { self.copies.get(port - 1).map(|it| &it.address) }
    }

    /// A unit that renews its row has shown that its manager runs.
    pub(super) fn is_open(&self, port: usize) -> bool {
        if port == MANAGER { self.manager.is_some() } else { self.copies.get(port - 1).is_some_and(|it| it.is_open) }
    }

    pub(super) fn open_copies(&self) -> u32 {
        self.copies.iter().map(|it| u32::from(it.is_open)).sum()
    }

    pub(super) fn label(&self) -> &str {
        self.name.as_ref().or(self.manager.as_ref()).map_or("of 0.1.4", Address::as_str)
    }
}

/// A unit that renews its row. Lists of them have the oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveUnit {
    /// Whose row it is.
    pub id: UnitId,
    /// What the row says.
    pub note: Arc<Note>,
}

impl LiveUnit {
    pub(super) fn link(&self, to: &Self, port: usize) -> Link {
        match self.note.links.get(&to.id).and_then(|links| links.get(port)) {
            Some(link) => *link,
            None if port == MANAGER && self.note.reaches.contains(&to.id) => Link::Works,
            None if self.note.is_established() && to.note.is_established() => Link::Works,
            None => Link::Unproven,
        }
    }
}

/// Both the probe of a manager and its answer. It is all that a unit without the database hears or says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeting {
    /// Who sends it.
    pub from: UnitId,
    /// Whom it is meant for. Another unit may be at that address.
    pub to: UnitId,
    /// How many open copies the sender's row has. A receiver that has read another number reads the rows again.
    pub open_copies: u32,
    /// When a serving group last had the database, on that one's clock, as far as the sender has heard.
    pub database_used_ms: Option<i64>,
    /// What `status` should say of the sender.
    pub problem: Option<String>,
}
