//! Finds out which ports of the other units this unit can reach.
//!
//! The rows in the database say which units exist, and which of their ports are open. [`Links`] schedules probes of
//! those ports, and keeps a [`Port`] with the results for each.
//!
//! A unit also probes its own ports, and says in its row which of them are closed or slow. A failed probe counts
//! against a link only while the target's port is open, and both ends are prompt. So neither a crashed application nor
//! an overloaded machine is mistaken for a broken link.
//!
//! A unit sends as many probes among many units as among three, so it probes each sound link the less often, the more
//! there are. It probes a link in every round once a call on it has failed, or another unit has trouble with its target.
//!
//! A unit whose row has expired is still probed for a while. It may only have lost the database, and the greetings that
//! come with probes are then its only way to learn that the other units still have it.

use super::note::{Link, LiveUnit, MANAGER, Note, UnitId};
use super::parts::CopyState;
use super::port::Port;
use super::probe::{Evidence, Method, Probe};
use super::{BROKEN_AFTER, ROUND};
use crate::host_verdict::Outcome;
use crate::ids::Address;
use crate::time::Tick;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A unit that has had no row and sent no greeting for this long is forgotten, unless it is a witness.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// A unit that this one knows from a row.
#[derive(Debug, Clone)]
struct Peer {
    /// The last row that was read of the unit.
    note: Arc<Note>,
    /// Whether the unit had a row at the last reading.
    is_live: bool,
    /// When the unit last greeted, or was first found without a row.
    heard_at: Tick,
    /// Since when no probe has reached its manager. For a unit without a manager, probes of its copies count.
    silent_since: Option<Tick>,
    /// The problem that its last greeting reported.
    problem: Option<String>,
    /// By port number: its manager, and then its copies.
    ports: Vec<Port>,
}

impl Peer {
    fn new(now: Tick, note: &Arc<Note>) -> Self {
        Self {
            note: Arc::clone(note),
            is_live: true,
            heard_at: now,
            silent_since: None,
            problem: None,
            ports: vec![Port::default(); 1 + note.copies.len()],
        }
    }

    fn is_witness(&self, witnesses: &[Address]) -> bool {
        self.note.manager.as_ref().is_some_and(|address| witnesses.contains(address))
    }

    /// Whether no probe has reached the unit for [`BROKEN_AFTER`].
    fn is_lost(&self, now: Tick) -> bool {
        self.silent_since.is_some_and(|since| now.since(since) >= BROKEN_AFTER)
    }

    /// Whether the unit's row says that a probe of `port` should succeed.
    fn should_answer(&self, port: usize) -> bool {
        self.is_live && self.note.is_open(port) && !self.note.slow_ports.contains(&port)
    }
}

/// The units that this one knows. It is among them, because it probes its own ports too.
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

    /// Updates the known units from the rows of all live ones.
    pub fn read(&mut self, now: Tick, units: &[LiveUnit]) {
        let open_copies_before = self.row(&self.own).map(Note::open_copies);

        for peer in self.peers.values_mut().filter(|it| it.is_live) {
            peer.is_live = false;
            peer.heard_at = now;
        }
        for LiveUnit { id, note } in units {
            let peer = self.peers.entry(Arc::clone(id)).or_insert_with(|| Peer::new(now, note));
            peer.note = Arc::clone(note);
            peer.is_live = true;
        }
        self.forget_departed(now, units);

        // Unless all units find a fault at about the same time, the wrong one may step aside.
        for id in units.iter().filter(|it| it.id != self.own).flat_map(|it| &it.note.doubts) {
            for port in self.peers.get_mut(id).into_iter().flat_map(|it| &mut it.ports) {
                port.is_suspected = true;
            }
        }

        // If this unit's open copies have changed, greet every manager at once. The greeting makes the other units
        // read the rows again, and probe a new copy without delay.
        if open_copies_before != self.row(&self.own).map(Note::open_copies) {
            for peer in self.peers.values_mut() {
                peer.ports[MANAGER].probed_at = None;
            }
        }
    }

    /// Forgets a unit that has no row any more, if a live unit has taken its name or if it has been silent for
    /// `FORGOTTEN_AFTER`.
    fn forget_departed(&mut self, now: Tick, units: &[LiveUnit]) {
        self.peers.retain(|_, peer| {
            if peer.is_live {
                return true;
            }
            let is_replaced = peer.note.name.is_some() && units.iter().any(|unit| unit.note.name == peer.note.name);
            let is_recent = now.since(peer.heard_at) < FORGOTTEN_AFTER;
            // A silent witness is kept, so that it goes on counting as lost.
            let is_witness = peer.is_witness(&self.witnesses);
            !is_replaced && (is_recent || is_witness)
        });
    }

    /// Excuses the failures so far of each port that need not have answered. Call this regularly: a probe may end long
    /// after such a time.
    pub fn excuse_failures(&mut self, now: Tick, are_rows_current: bool) {
        let can_judge = are_rows_current && self.is_prompt(now);
        for peer in self.peers.values_mut() {
            for number in 0..peer.ports.len() {
                if !can_judge || !peer.should_answer(number) {
                    peer.ports[number].excuse(now);
                }
            }
        }
    }

    /// The time between two probes of a sound link, to a kind of port that the units with `has_port` have. Among three
    /// units it is one round, and each further unit adds one.
    fn usual_interval(&self, has_port: impl Fn(&Note) -> bool) -> Duration {
        let targets = self.rows_of_others().filter(|it| has_port(it)).count();
        let rounds = targets.saturating_sub(1).max(1);
        ROUND.saturating_mul(u32::try_from(rounds).unwrap_or(u32::MAX))
    }

    /// The link to the copy of another live unit that has this address.
    pub fn link_to_copy(&mut self, address: &Address) -> Option<&mut Port> {
        let mut others = self.peers.iter_mut().filter(|(id, it)| **id != self.own && it.is_live);
        others.find_map(|(_, peer)| {
            let index = peer.note.copies.iter().position(|copy| copy.address == *address)?;
            peer.ports.get_mut(1 + index)
        })
    }

    /// Returns the probes that are due, and records them as sent. `copies` are this unit's.
    pub fn due(&mut self, now: Tick, own: &Note, copies: &[CopyState]) -> Vec<Probe> {
        let manager_interval = self.usual_interval(|it| it.manager.is_some());
        let copy_interval = self.usual_interval(|it| !it.copies.is_empty());

        let mut probes = Vec::new();
        for (id, Peer { note, is_live, ports, .. }) in &mut self.peers {
            let is_own = *id == self.own;
            for (number, port) in ports.iter_mut().enumerate() {
                let Some(address) = note.address(number) else { continue };
                let is_wanted = if number == MANAGER {
                    true
                } else if is_own {
                    copies.get(number - 1).is_some_and(|copy| copy.listens)
                } else {
                    *is_live && !own.is_worker && note.is_open(number)
                };

                let is_due = if is_own {
                    port.probed_at.is_none_or(|at| now.since(at) >= ROUND)
                } else if number != MANAGER {
                    port.is_due(now, copy_interval)
                } else if note.leads || !*is_live {
                    port.is_due(now, ROUND)
                } else {
                    port.is_due(now, manager_interval)
                };

                if is_wanted && is_due {
                    port.sent(now);
                    let method = if is_own { own.method_of_own_probe(number) } else { note.method(number) };
                    let method = port.method_that_broke_it().unwrap_or(method);
                    let address = address.clone();
                    probes.push(Probe { unit: Arc::clone(id), port: number, address, method, sent_at: now });
                }
            }
        }
        probes
    }

    /// Records how a probe has ended.
    pub fn probed(&mut self, now: Tick, probe: &Probe, outcome: Outcome, are_rows_current: bool) {
        let is_prompt = self.is_prompt(now);
        let Some(peer) = self.peers.get_mut(&probe.unit) else { return };

        // A copy that does not mark its answers may turn requests away by itself.
        let may_turn_away = outcome.is_refusal() && !matches!(peer.note.method(probe.port), Method::Request(_));
        let counts = are_rows_current && is_prompt && peer.should_answer(probe.port) && !may_turn_away;
        let Some(port) = peer.ports.get_mut(probe.port) else { return };
        let evidence = port.probed(now, probe, outcome, !counts);

        let stands_for_unit = probe.port == MANAGER || peer.note.manager.is_none();
        if !stands_for_unit || evidence == Evidence::Nothing {
            return;
        }
        let is_unanswered = match outcome {
            Outcome::Failed => true,
            Outcome::Unavailable | Outcome::TurnedAway => !may_turn_away,
            Outcome::Slow => probe.method == Method::Greeting && is_prompt,
            Outcome::Reached | Outcome::Other | Outcome::Present | Outcome::Unmarked => false,
        };
        if is_unanswered {
            peer.silent_since.get_or_insert(probe.sent_at);
        } else {
            peer.silent_since = None;
        }
    }

    pub fn greeted(&mut self, now: Tick, from: &UnitId, problem: Option<String>) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.heard_at = now;
            peer.problem = problem;
        }
    }

    fn own_port(&self, port: usize) -> Option<&Port> {
        self.peers.get(&self.own)?.ports.get(port)
    }

    /// Whether this unit's last probe of its own `port` has failed to connect.
    pub fn fails_own_probe(&self, port: usize) -> bool {
        self.own_port(port).is_some_and(|it| it.last_outcome() == Some(Outcome::Failed))
    }

    /// Whether this unit's probes of its own `port` have recently waited for their answers.
    fn is_own_port_slow(&self, now: Tick, port: usize) -> bool {
        self.own_port(port).is_some_and(|it| it.is_slow(now))
    }

    /// Whether this unit is not overloaded. Its manager shows that best, because it runs in the process that probes. A
    /// unit without a manager goes by its copies.
    pub fn is_prompt(&self, now: Tick) -> bool {
        let Some(own) = self.peers.get(&self.own) else { return true };
        let ports = if own.note.manager.is_some() { &own.ports[..=MANAGER] } else { &own.ports[..] };
        !ports.iter().any(|it| it.is_slow(now))
    }

    /// Checks whether this unit has lost all other members, and if so returns the address of one, for a message.
    /// Workers do not count. Returns `None` if there are fewer than two other members.
    pub fn example_if_all_lost(&self, now: Tick) -> Option<&Address> {
        let is_member = |peer: &&Peer| peer.is_live && peer.note.had_contact && !peer.note.is_worker;
        let members = || self.others().map(|(_, peer)| peer).filter(is_member);
        if !members().all(|it| it.is_lost(now)) {
            return None;
        }
        let second = members().nth(1)?;
        second.note.address(MANAGER).or_else(|| second.note.address(1))
    }

    /// Whether a unit that served according to its last row has no row now.
    pub fn misses_serving_unit(&self) -> bool {
        self.peers.values().any(|it| !it.is_live && it.note.serves)
    }

    /// Adds what probes and greetings have shown to this unit's `note`.
    pub fn describe(&self, now: Tick, note: &mut Note) {
        let is_prompt = self.is_prompt(now);
        for (id, peer) in self.others() {
            // A unit without a row cannot report its own problem, so the units that it has recently greeted report the
            // problem in their rows.
            if !peer.is_live {
                if now.since(peer.heard_at) < BROKEN_AFTER {
                    note.problems.extend(peer.problem.clone());
                }
                continue;
            }

            let manager = &peer.ports[MANAGER];
            let is_late = manager.is_overdue(now) || manager.last_outcome() == Some(Outcome::Slow);
            let has_failed = manager.last_outcome().is_some_and(|it| it != Outcome::Reached && it != Outcome::Slow);
            if has_failed || (is_late && is_prompt && peer.should_answer(MANAGER)) {
                note.misses.insert(Arc::clone(id));
            }

            if peer.ports.iter().any(Port::is_in_doubt) {
                note.doubts.insert(Arc::clone(id));
            }

            // Working links between established units are left out, which keeps the rows of a healthy cluster small.
            let has_fault = peer.ports.iter().any(|it| it.last_outcome().is_some() && it.link != Link::Works);
            let are_established = note.is_established() && peer.note.is_established();
            if has_fault || !are_established {
                note.links.insert(Arc::clone(id), peer.ports.iter().map(|it| it.link).collect());
            }
        }

        note.slow_ports = (MANAGER..=note.copies.len()).filter(|port| self.is_own_port_slow(now, *port)).collect();

        let lost_witnesses = self.others().filter(|(_, it)| it.is_lost(now) && it.is_witness(&self.witnesses)).count();
        note.lacks_witnesses = 2 * lost_witnesses > self.witnesses.len();
    }
}
