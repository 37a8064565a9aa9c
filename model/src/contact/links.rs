//! What one unit has found out by probes, and what it probes next.

use super::note::{Link, LiveUnit, MANAGER, Note, UnitId};
use super::{BROKEN_AFTER, ROUND};
use crate::ids::Address;
use crate::time::Tick;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// In a large cluster, links that work are probed less often, so that a round has about this many probes.
const PROBES_PER_ROUND: usize = 64;
/// A unit without a row is forgotten after so long a silence.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// One attempt to reach a port, on a new connection.
#[derive(Debug, Clone)]
pub struct Probe {
    /// Whose port it is.
    pub unit: UnitId,
    /// [`MANAGER`], or the number of a copy.
    pub port: usize,
    /// What to dial.
    pub address: Address,
    /// Whether that unit is of 0.1.4, and so takes no greeting.
    pub is_older: bool,
}

/// How a probe has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The manager has answered, or the copy has accepted the connection.
    Reached,
    /// There was a connection, but no answer. That neither proves a link nor breaks it.
    Slow,
    /// Another unit has answered, such as a successor at the same address.
    OtherUnit,
    /// There was no connection.
    Failed,
}

#[derive(Debug, Clone, Default)]
struct Port {
    link: Link,
    last: Option<Outcome>,
    /// Since when every probe has failed while the port was known to be open.
    failing_since: Option<Tick>,
    probed_at: Option<Tick>,
}

#[derive(Debug, Clone)]
struct Peer {
    note: Arc<Note>,
    /// Whether it had a row at the last reading.
    is_live: bool,
    heard_at: Tick,
    /// Since when nothing has connected to its manager, or without one, to any copy.
    silent_since: Option<Tick>,
    /// What it said in its last greeting.
    problem: Option<String>,
    ports: Vec<Port>,
}

impl Peer {
    fn is_lost(&self, now: Tick) -> bool {
        self.silent_since.is_some_and(|since| now.since(since) >= BROKEN_AFTER)
    }
}

/// The units that this one knows, itself included: it probes its own copies as the others do.
#[derive(Debug, Clone)]
pub(super) struct Links {
    own: UnitId,
    witnesses: Vec<Address>,
    peers: BTreeMap<UnitId, Peer>,
}

impl Links {
    pub const fn new(own: UnitId, witnesses: Vec<Address>) -> Self {
        Self { own, witnesses, peers: BTreeMap::new() }
    }

    fn others(&self) -> impl Iterator<Item = (&UnitId, &Peer)> {
        self.peers.iter().filter(|(id, _)| **id != self.own)
    }

    /// What the row of `id` said at the last reading, if it had one.
    pub fn row(&self, id: &UnitId) -> Option<&Note> {
        self.peers.get(id).filter(|it| it.is_live).map(|it| &*it.note)
    }

    pub fn rows_of_others(&self) -> impl Iterator<Item = &Note> {
        self.others().filter(|(_, it)| it.is_live).map(|(_, it)| &*it.note)
    }

    pub fn read(&mut self, now: Tick, units: &[LiveUnit]) {
        let announced = self.row(&self.own).map(Note::open_copies);
        for peer in self.peers.values_mut().filter(|it| it.is_live) {
            (peer.is_live, peer.heard_at) = (false, now);
        }
        for LiveUnit { id, note } in units {
            let peer = self.peers.entry(Arc::clone(id)).or_insert_with(|| Peer {
                note: Arc::clone(note),
                is_live: true,
                heard_at: now,
                silent_since: None,
                problem: None,
                ports: vec![Port::default(); 1 + note.copies.len()],
            });
            (peer.note, peer.is_live) = (Arc::clone(note), true);
            let closed = peer.ports.iter_mut().enumerate().filter(|(number, _)| !note.is_open(*number));
            closed.for_each(|(_, port)| port.failing_since = None);
        }
        let is_replaced = |it: &Peer| it.note.name.is_some() && units.iter().any(|unit| unit.note.name == it.note.name);
        let is_witness = |it: &Peer| it.note.manager.as_ref().is_some_and(|address| self.witnesses.contains(address));
        let may_return =
            |it: &Peer| now.since(it.heard_at) < FORGOTTEN_AFTER || (is_witness(it) && !it.note.is_older());
        self.peers.retain(|_, it| it.is_live || (may_return(it) && !is_replaced(it)));
        // A greeting makes the others probe a new copy at once.
        if announced != self.row(&self.own).map(Note::open_copies) {
            self.peers.values_mut().for_each(|peer| peer.ports[MANAGER].probed_at = None);
        }
    }

    /// `listening` says which of this unit's copies run.
    pub fn due(&mut self, now: Tick, own: &Note, listening: &[bool]) -> Vec<Probe> {
        let rounds = self.peers.values().map(|it| it.ports.len()).sum::<usize>().div_ceil(PROBES_PER_ROUND);
        let seldom = ROUND.saturating_mul(u32::try_from(rounds).unwrap_or(u32::MAX));
        let mut probes = Vec::new();
        for (id, Peer { note, is_live, ports, .. }) in &mut self.peers {
            for (number, port) in ports.iter_mut().enumerate() {
                let is_wanted = match (*id == self.own, number) {
                    // Two networks may have the same address. Here it leads to this unit.
                    (_, MANAGER) if note.is_older() => *is_live && note.manager != own.manager,
                    (is_own, MANAGER) => !is_own,
                    (true, _) => listening.get(number - 1) == Some(&true),
                    (false, _) => *is_live && !own.is_worker && note.is_open(number),
                };
                let is_calm = port.last == Some(Outcome::Reached) && *id != self.own && !note.leads;
                let is_due = port.probed_at.is_none_or(|at| now.since(at) >= if is_calm { seldom } else { ROUND });
                if let Some(address) = note.address(number).filter(|_| is_wanted && is_due).cloned() {
                    port.probed_at = Some(now);
                    probes.push(Probe { unit: Arc::clone(id), port: number, address, is_older: note.is_older() });
                }
            }
        }
        probes
    }

    /// Only current rows show that a port is open, so only they can break a link.
    pub fn probed(&mut self, now: Tick, probe: &Probe, outcome: Outcome, are_rows_current: bool) {
        let Some(peer) = self.peers.get_mut(&probe.unit) else { return };
        let Some(port) = peer.ports.get_mut(probe.port) else { return };
        if probe.port == MANAGER || peer.note.manager.is_none() {
            peer.silent_since = (outcome == Outcome::Failed).then(|| peer.silent_since.unwrap_or(now));
        }
        let passes = outcome == Outcome::Reached || (outcome == Outcome::Slow && port.link == Link::Works);
        let counts = !passes && are_rows_current && peer.is_live && peer.note.is_open(probe.port);
        (port.last, port.failing_since) = (Some(outcome), counts.then(|| port.failing_since.unwrap_or(now)));
        if passes {
            port.link = Link::Works;
        } else if port.failing_since.is_some_and(|since| now.since(since) >= BROKEN_AFTER) {
            port.link = Link::Broken;
        }
    }

    pub fn greeted(&mut self, now: Tick, from: &UnitId, problem: Option<String>) {
        if let Some(peer) = self.peers.get_mut(from) {
            (peer.heard_at, peer.problem) = (now, problem);
        }
    }

    pub fn fails_own_probe(&self, port: usize) -> bool {
        self.peers.get(&self.own).and_then(|it| it.ports.get(port)).is_some_and(|it| it.last == Some(Outcome::Failed))
    }

    /// One of the other members, if there are two or more and all are lost.
    pub fn all_lost(&self, now: Tick) -> Option<&Address> {
        let members =
            || self.others().map(|(_, it)| it).filter(|it| it.is_live && it.note.had_contact && !it.note.is_worker);
        let second = members().nth(1).filter(|_| members().all(|it| it.is_lost(now)))?;
        second.note.address(MANAGER).or_else(|| second.note.address(1))
    }

    /// Whether a unit that served has no row.
    pub fn misses_serving_unit(&self) -> bool {
        self.peers.values().any(|it| !it.is_live && it.note.is_serving())
    }

    /// Adds what the probes have shown to `note`.
    pub fn describe(&self, now: Tick, note: &mut Note) {
        let mut lost_witnesses = 0;
        for (id, peer) in self.others() {
            let is_witness = || peer.note.manager.as_ref().is_some_and(|it| self.witnesses.contains(it));
            lost_witnesses += usize::from(peer.is_lost(now) && is_witness());
            if !peer.is_live {
                note.problems.extend(peer.problem.clone().filter(|_| now.since(peer.heard_at) < BROKEN_AFTER));
                continue;
            }
            match peer.ports[MANAGER].last {
                Some(Outcome::Reached) => note.reaches.extend(peer.note.is_older().then(|| Arc::clone(id))),
                Some(Outcome::Slow | Outcome::OtherUnit | Outcome::Failed) => note.misses.extend([Arc::clone(id)]),
                None => {}
            }
            let has_fault = peer.ports.iter().any(|it| it.last.is_some() && it.link != Link::Works);
            if has_fault || !(note.is_established() && peer.note.is_established()) {
                note.links.insert(Arc::clone(id), peer.ports.iter().map(|it| it.link).collect());
            }
        }
        note.lacks_witnesses = 2 * lost_witnesses > self.witnesses.len();
    }
}
