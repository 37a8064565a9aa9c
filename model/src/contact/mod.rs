//! Decides whether a unit of `up` serves or steps aside. Nothing here does I/O, reads a clock, logs or awaits.
//!
//! ```text
//! probes ─▶ links ─▶ own note ─▶ database ─▶ all notes ─▶ view ─▶ service ─▶ Verdict
//!              greetings: who has the database? ────────────────────┘
//! ```
//!
//! `admission` says which units may serve, and `group` chooses among them. Each unit decides only for itself. A wrong
//! verdict costs time and never correctness, because leases and epochs decide who owns a shard.

mod admission;
mod database;
mod group;
mod links;
mod note;
mod service;
mod view;

pub use database::Reading;
pub use links::{Outcome, Probe};
pub use note::{CopyPort, Greeting, Link, LiveUnit, MANAGER, Note, UnitId};

use crate::ids::Address;
use crate::time::Tick;
use database::Database;
use links::Links;
use service::{Service, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use view::{Finding, View};

/// How often a unit renews its row, and probes.
pub const ROUND: Duration = Duration::from_secs(2);
/// How long a row counts that is not renewed.
pub const LIVE_FOR: Duration = Duration::from_secs(5);
/// How long a link must fail to be broken.
const BROKEN_AFTER: Duration = Duration::from_secs(15);
/// How long a finding must last. That is longer than a vanished unit counts as live.
const CONFIRMED_AFTER: Duration = Duration::from_secs(6);
/// A leader that is cut off must yield before it takes the others' shards for their lapsed leases.
const YIELDS_AFTER: Duration = Duration::from_secs(3);
/// How long strangers that have taken over yield to any other unit.
const PROBATION: Duration = Duration::from_secs(600);

/// What a unit lets its manager do in the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mandate {
    /// It stands, and leads if it wins.
    Stand,
    /// It gives its leadership up, and stands again after a pause.
    Yield,
    /// It only observes who leads.
    StayOut,
}

/// All that follows for one unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// For its manager.
    pub mandate: Mandate,
    /// Why that is [`Mandate::Yield`].
    pub why_yield: Option<String>,
    /// Why the unit is not ready, if that is for a link.
    pub not_ready: Option<String>,
    /// For each copy, why it may hold no shard.
    pub unfit: Vec<Option<String>>,
}

/// What a unit sees of its own parts.
#[derive(Debug, Clone, Default)]
pub struct Parts {
    /// Whether its manager leads.
    pub leads: bool,
    /// Whether its application is ready.
    pub is_ready: bool,
    /// For each copy, whether it runs and has listened.
    pub listening: Vec<bool>,
}

/// One unit's place among the others. Its clock must leave out the time in which the unit stood still.
#[derive(Debug, Clone)]
pub struct Contact {
    id: UnitId,
    /// Without what [`Self::note`] adds.
    own: Note,
    links: Links,
    database: Database,
    unit: Service,
    copies: Vec<Service>,
    may_stand: bool,
    /// Since when another manager would be a better leader, and why.
    outvoted: Option<(Tick, String)>,
    /// Whether another unit's row has changed since the last reading.
    has_news: bool,
}

impl Contact {
    /// `own` has what the unit's settings say. It allows nothing before the first reading.
    #[must_use]
    pub fn new(id: UnitId, own: Note, witnesses: Vec<Address>) -> Self {
        let (links, copies) = (Links::new(Arc::clone(&id), witnesses), vec![Service::default(); own.copies.len()]);
        let (database, unit) = Default::default();
        Self { id, own, links, database, unit, copies, may_stand: true, outvoted: None, has_news: false }
    }

    /// Takes in how the unit's parts are doing, and returns the probes that are due.
    pub fn tick(&mut self, now: Tick, parts: &Parts) -> Vec<Probe> {
        let own = &mut self.own;
        own.leads = parts.leads;
        own.was_ready |=
            !own.is_worker && if own.copies.is_empty() { own.leads || own.had_contact } else { parts.is_ready };
        for ((copy, listens), port) in own.copies.iter_mut().zip(&parts.listening).zip(1..) {
            copy.is_open = *listens && !self.links.fails_own_probe(port);
        }
        self.links.due(now, own, &parts.listening)
    }

    /// Takes in how a probe has ended.
    pub fn probed(&mut self, now: Tick, probe: &Probe, outcome: Outcome) {
        self.links.probed(now, probe, outcome, self.database.is_current(now));
    }

    /// What to say to the unit `to`.
    #[must_use]
    pub fn greeting(&self, now: Tick, to: UnitId) -> Greeting {
        let (open_copies, from) = (self.links.row(&self.id).map_or(0, Note::open_copies), Arc::clone(&self.id));
        let problem = if self.database.is_current(now) { None } else { self.unit_problem() };
        Greeting { from, to, open_copies, database_used_ms: self.database.used_ms, problem }
    }

    /// Takes in what another unit has said.
    pub fn greeted(&mut self, now: Tick, greeting: Greeting) {
        let Greeting { from, to, open_copies, database_used_ms, problem } = greeting;
        if to != self.id {
            return;
        }
        self.has_news |= problem.is_none() && self.links.row(&from).is_none_or(|it| it.open_copies() != open_copies);
        self.links.greeted(now, &from, problem);
        self.database.hear(now, database_used_ms);
        if self.database.is_lost_while_others_have_it(now) && !self.own.ignores_links {
            self.unit.step_aside(now, self.database_link());
        }
    }

    fn database_link(&self) -> String {
        format!("unit {} cannot reach the database", self.own.label())
    }

    /// What to write into the unit's row.
    #[must_use]
    pub fn note(&self, now: Tick) -> Note {
        let (serves, has_contact) = (self.unit.is_serving(), self.own.had_contact);
        let problems =
            (0..self.copies.len()).filter_map(|at| self.copy_problem(at)).chain(self.unit_problem()).collect();
        let mut note = Note { serves, has_contact, problems, ..self.own.clone() };
        self.links.describe(now, &mut note);
        note
    }

    /// Whether the next round should not wait: some row has changed, or a start waits for one to change.
    #[must_use]
    pub fn is_round_urgent(&self, now: Tick) -> bool {
        let waits = |(it, copy): (&Service, &CopyPort)| it.state == State::Starting && copy.is_open;
        let a_copy_waits = self.unit.is_serving() && self.copies.iter().zip(&self.own.copies).any(waits);
        self.has_news
            || a_copy_waits
            || self.unit.state == State::Starting
            || self.links.row(&self.id) != Some(&self.note(now))
    }

    /// Takes in the live rows, which include the unit's own.
    pub fn read(&mut self, now: Tick, reading: Reading, units: &[LiveUnit]) {
        let Some(at) = units.iter().position(|it| it.id == self.id) else { return self.failed(now) };
        let view = View::of(units);
        if !self.database.is_current(now) {
            self.outvoted = None;
            self.services().for_each(|it| it.follow(now, Finding::Undecided, false));
        }
        self.database.read(now, reading, view.has_group());
        self.links.read(now, units);
        // A unit that is aside must not take the place of one that is still looking for the database.
        let is_aside = self.unit.broken_link().is_some();
        if !(is_aside && self.database.has_just_returned(now) && self.links.misses_serving_unit()) {
            self.unit.follow(now, view.unit(at), view.is_served());
        }
        let a_copy_serves = self.copies.iter().zip(&self.own.copies).any(|(it, copy)| it.is_serving() && copy.is_open);
        for (copy, port) in self.copies.iter_mut().zip(1..) {
            copy.follow(now, view.copy(at, port, copy.state == State::Starting), a_copy_serves);
        }
        self.own.had_contact |= view.is_member(at);
        self.own.is_stranger = match self.unit.state {
            _ if self.own.had_contact => false,
            State::Starting => false,
            State::Serving { since } => self.own.is_stranger && now.since(since) < PROBATION,
            State::Aside(_) => true,
        };
        self.own.was_barred_by_members |= self.own.is_stranger && view.has_members();
        let since = self.outvoted.take().map_or(now, |(since, _)| since);
        self.outvoted = view.better_leader(at).map(|why| (since, why));
        (self.may_stand, self.has_news) = (view.may_stand(&units[at].note), false);
    }

    /// The database has not answered. The last verdict stands, until the unit hears that others have the database.
    pub fn failed(&mut self, now: Tick) {
        self.database.failed(now, false);
    }

    /// The database answers, but the rows cannot be used. That must not keep a unit from starting.
    pub fn do_without_rows(&mut self, now: Tick) {
        self.database.failed(now, true);
        self.services().filter(|it| it.state == State::Starting).for_each(|it| it.follow(now, Finding::In, false));
    }

    /// Whether nothing has been decided yet.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.unit.state == State::Starting
    }

    fn services(&mut self) -> impl Iterator<Item = &mut Service> {
        self.copies.iter_mut().chain([&mut self.unit])
    }

    /// What the unit may do.
    #[must_use]
    pub fn verdict(&self, now: Tick) -> Verdict {
        let is_confirmed = |since: Tick| self.database.is_current(now) && now.since(since) >= YIELDS_AFTER;
        let why_yield = self.outvoted.as_ref().filter(|(since, _)| is_confirmed(*since)).map(|(_, why)| why.clone());
        let mandate = match why_yield {
            _ if !(self.unit.is_serving() && self.may_stand) => Mandate::StayOut,
            Some(_) => Mandate::Yield,
            None => Mandate::Stand,
        };
        let unfit = |(at, copy): (usize, &Service)| {
            self.unit_problem().or_else(|| self.copy_problem(at)).or_else(|| match self.database.is_failing() {
                _ if self.unit.is_serving() && copy.is_serving() => None,
                true => Some(self.database_link()),
                false => Some("this unit is making contact with the other units".to_owned()),
            })
        };
        let not_ready =
            self.unit.broken_link().map(|link| self.explain("this unit", link)).or_else(|| self.isolation(now));
        Verdict { mandate, why_yield, not_ready, unfit: self.copies.iter().enumerate().map(unfit).collect() }
    }

    /// A unit that reaches nothing at all only turns unready. Its leases lapse anyway, and the fault may be one of all.
    fn isolation(&self, now: Tick) -> Option<String> {
        let other = self.links.all_lost(now).filter(|_| self.database.is_lost(now) && !self.own.ignores_links)?;
        Some(
            self.explain("this unit", &format!("{}, and cannot reach {other} or any other unit", self.database_link())),
        )
    }

    fn explain(&self, subject: &str, link: &str) -> String {
        if self.own.had_contact {
            return format!("{subject} steps aside, because {link}; it returns once that link is repaired");
        }
        format!(
            "{link}, so {subject} neither leads nor takes shards; check that --store and --name are meant for its \
             machine, and then --address and the network"
        )
    }

    /// A worker can do its work from a place that nobody reaches.
    fn unit_problem(&self) -> Option<String> {
        self.unit
            .broken_link()
            .filter(|_| !self.own.is_worker)
            .map(|link| self.explain(&format!("unit {}", self.own.label()), link))
    }

    fn copy_problem(&self, at: usize) -> Option<String> {
        let link = self.copies[at].broken_link().filter(|_| self.unit.is_serving())?;
        Some(self.explain(&format!("the copy at {}", self.own.copies[at].address), link))
    }

    /// What `status` should say of all units.
    #[must_use]
    pub fn problems(&self, now: Tick) -> BTreeSet<String> {
        let of_others = self.links.rows_of_others().flat_map(|it| it.problems.iter().cloned());
        of_others.chain(self.note(now).problems).collect()
    }
}
