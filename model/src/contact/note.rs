//! What units tell each other.
//!
//! Units that cannot reach each other must still agree on who serves, so each keeps a [`Note`] in its row in the
//! database. A unit that has lost the database can read no notes, so each probe of a manager also carries a
//! [`Greeting`]. The parent module explains the words *member*, *stranger* and *contact*.

use super::probe::Method;
use crate::ids::{Address, ExecutorId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Identifies one run of a unit. A restart gives the unit a new id.
pub type UnitId = Arc<str>;

/// A unit's ports are numbered: its manager's has this number, and those of its copies count from 1.
pub const MANAGER: usize = 0;

/// Whether one unit can reach one port of another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Link {
    /// No probe has succeeded yet, and probes have not failed for long enough to break the link.
    #[default]
    Unproven,
    /// A probe has succeeded, and the link has not broken since.
    Works,
    /// Probes have kept failing for 15 s and none has succeeded since, or they have failed for most of the last minute.
    Broken,
}

/// The port of one copy of the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPort {
    /// Where others dial it.
    pub address: Address,
    /// Whether the copy listens, and its own unit can connect to it.
    pub is_open: bool,
    /// The executor in whose name the copy marks its answers to probes. `None` if it does not mark them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marks_as: Option<ExecutorId>,
}

impl CopyPort {
    /// The port of a copy that has not started yet.
    #[must_use]
    pub const fn closed(address: Address) -> Self {
        Self { address, is_open: false, marks_as: None }
    }
}

/// What a unit keeps in its row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// Where its manager is probed, if it has one.
    pub manager: Option<Address>,
    /// Whether that manager leads.
    pub leads: bool,
    /// Whether the unit has ever been ready.
    pub was_ready: bool,
    /// The units whose manager has not answered this unit's last probe, unless an overload explains that.
    pub misses: BTreeSet<UnitId>,
    /// Whether the unit is a member: it was admitted by contact with another unit.
    pub had_contact: bool,
    /// Whether the unit was kept out, and has not become a member since. The flag is also cleared once the unit has
    /// served for ten minutes.
    pub is_stranger: bool,
    /// Its address and first port, for messages.
    pub name: Option<Address>,
    /// Whether members have ever kept the unit out. Being kept out by a unit that was alone does not count.
    pub was_barred_by_members: bool,
    /// Whether the unit runs with `--worker`, and so holds no shards.
    pub is_worker: bool,
    /// Whether the unit runs with `--ignore-broken-links`, and so never steps aside once it is a member.
    pub ignores_links: bool,
    /// Whether the unit serves at present: it is neither starting nor aside.
    pub serves: bool,
    /// Whether more than half of the witnesses are unreachable from the unit. As the leader, it could not remove a
    /// silent executor.
    pub lacks_witnesses: bool,
    /// The ports of its copies of the application.
    pub copies: Vec<CopyPort>,
    /// Its links to each other unit, by port number. Between two established units, links are left out while they work.
    pub links: BTreeMap<UnitId, Vec<Link>>,
    /// For `status`: the unit's own problems, and those that units without a row have told it in greetings.
    pub problems: BTreeSet<String>,
    /// Always set. Without it, units of 0.1.7 would probe this one with small greetings.
    pub takes_large_probes: bool,
    /// Whether the unit uses proofs and derived TLS. Units of 0.1.7 do not, nor those whose application has its library.
    pub is_protected: bool,
    /// The numbers of its ports that are slow to answer its own probes.
    pub slow_ports: BTreeSet<usize>,
    /// Whether one of its executors has a lease, and a database that works and is not slow.
    pub can_work: bool,
    /// Why the unit cannot serve well, whatever its links to other units are. It then serves only if no others can.
    pub fault: Option<String>,
    /// The units to which one of its links has begun to fail. The other units then probe those too.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub doubts: BTreeSet<UnitId>,
}

impl Note {
    /// Whether the unit never steps aside for a broken link. Such a unit is left out when the serving group is chosen.
    pub(super) const fn is_exempt(&self) -> bool {
        self.ignores_links && self.had_contact
    }

    /// Whether the unit has completed its start: it is a member, and has been ready unless it is a worker.
    pub(super) const fn is_established(&self) -> bool {
        self.had_contact && (self.was_ready || self.is_worker)
    }

    pub(super) fn address(&self, port: usize) -> Option<&Address> {
        if port == MANAGER { self.manager.as_ref() } else { self.copies.get(port - 1).map(|it| &it.address) }
    }

    /// Whether the unit says that `port` accepts connections. A manager's port always does, since the manager runs in
    /// the process that renews the row.
    pub(super) fn is_open(&self, port: usize) -> bool {
        if port == MANAGER { self.manager.is_some() } else { self.copies.get(port - 1).is_some_and(|it| it.is_open) }
    }

    /// How other units probe `port`.
    ///
    /// A slow copy only has to accept a connection. Otherwise no new unit could prove its link to an overloaded copy,
    /// and join to relieve it.
    pub(super) fn method(&self, port: usize) -> Method {
        let is_slow_copy = port != MANAGER && self.slow_ports.contains(&port);
        if is_slow_copy { Method::Connect } else { self.method_of_own_probe(port) }
    }

    /// How the unit itself probes `port`. It asks a slow copy too, to learn when that is prompt again.
    pub(super) fn method_of_own_probe(&self, port: usize) -> Method {
        if port == MANAGER {
            return Method::Greeting;
        }
        let marks_as = self.copies.get(port - 1).and_then(|it| it.marks_as);
        marks_as.map_or(Method::Connect, Method::Request)
    }

    pub(super) fn open_copies(&self) -> u32 {
        self.copies.iter().map(|it| u32::from(it.is_open)).sum()
    }

    /// How messages name the unit, after the word "unit".
    pub(super) fn label(&self) -> &str {
        self.name.as_ref().or(self.manager.as_ref()).map_or("without an address", Address::as_str)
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
    /// Whether this unit's probes of the manager of `to` fail, according to the rows.
    pub(super) fn misses(&self, to: &Self) -> bool {
        self.note.misses.contains(&to.id) || self.link(to, MANAGER) == Link::Broken
    }

    /// This unit's link to `port` of the unit `to`, according to the rows.
    pub(super) fn link(&self, to: &Self, port: usize) -> Link {
        match self.note.links.get(&to.id).and_then(|links| links.get(port)) {
            Some(link) => *link,
            None if self.note.is_established() && to.note.is_established() => Link::Works,
            None => Link::Unproven,
        }
    }
}

/// What a probe of a manager carries, and also its answer. A unit that has lost the database has no other news of the
/// other units.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeting {
    /// Who sends it.
    pub from: UnitId,
    /// Whom it is meant for. Another unit may be at that address.
    pub to: UnitId,
    /// How many open copies the sender's row has. If the receiver last read a different number there, its rows are out
    /// of date, and it reads them again.
    pub open_copies: u32,
    /// When a serving group last used the database, on the database's clock, as far as the sender knows.
    pub database_used_ms: Option<i64>,
    /// Why the sender is aside, if it cannot write that into its own row.
    pub problem: Option<String>,
}
