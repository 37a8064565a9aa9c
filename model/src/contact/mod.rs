//! Decides whether a unit of `up` serves or steps aside.
//!
//! # The problem
//!
//! A *unit* is one `shard-manager up`: a manager, a gateway, and the *copies* (processes) of the application. If the
//! network splits, a unit may still reach the database while other units cannot reach it. Requests for its shards would
//! then fail for as long as the split lasts. The same holds for a laptop that is started with production's database.
//!
//! # The approach
//!
//! The units agree on one *serving group*: the best set of units that all reach each other and the database. Every
//! other unit *steps aside*: it is not ready, gives up its shards and stays out of the election. It returns by itself
//! once its links work again. No unit coordinates this. Each has its own [`Contact`], and repeats these steps:
//!
//! 1. It probes the ports of the other units, and so learns which *links* work (`links`, `probe`, `port`, `failures`).
//! 2. It writes the results, as a [`Note`], into its row in the database, and reads the rows of all live units.
//! 3. It works out the serving group from those rows (`view`). `admission` says which units are eligible, and `group`
//!    chooses among them. Units that read the same rows find the same group.
//! 4. It changes its state, as a rule only after the result has stayed the same for a while (`service`).
//! 5. It tells its manager and its copies what they may do, as a [`Verdict`].
//!
//! A unit that has lost the database cannot read rows, so it keeps its state. It steps aside only if the [`Greeting`]s
//! that come with probes show that the others still have the database (`database`).
//!
//! A unit can also find a *fault* of its own: it keeps losing the database, it can open no new session (`logins`), or
//! its executors get no lease (`leader`). It writes that into its note, and the group is then chosen without it.
//!
//! A wrong verdict costs time and never correctness, because leases and epochs decide who owns a shard. Nothing here
//! does I/O, reads a clock, logs or awaits.
//!
//! # Words
//!
//! - A *link* is the way from one unit to one port of another: its manager's, or a copy's.
//! - A unit is *live* while it keeps renewing its row.
//! - Two units have *contact* if each reaches the other's manager.
//! - A *member* is a unit that was admitted by contact with another unit. It stays a member while it is aside.
//! - A *stranger* is a unit that had to step aside without ever having been a member.
//! - A *worker* is a unit whose application only calls objects, and holds no shards.
//! - A *witness* is a manager that `--peers` lists. A leader needs a majority of them to end a silent executor's lease.

mod admission;
mod database;
mod failures;
mod group;
mod leader;
mod links;
mod logins;
mod note;
mod parts;
mod port;
mod probe;
mod service;
mod view;
mod waiver;

pub use database::Reading;
pub use note::{CopyPort, Greeting, Link, LiveUnit, MANAGER, Note, UnitId};
pub use parts::{CopyState, Lease, Parts};
pub use probe::{Method, Probe};
pub use waiver::{Waiver, calls_for_waiver};

use crate::host_verdict::Outcome;
use crate::ids::Address;
use crate::time::Tick;
use database::Database;
use leader::LeaderWatch;
use links::Links;
use logins::Logins;
use service::{Service, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use view::{Finding, View};

/// How often a unit renews its row, and probes.
pub const ROUND: Duration = Duration::from_secs(2);
/// How long a unit counts as live after it has renewed its row.
pub const LIVE_FOR: Duration = Duration::from_secs(5);
/// How long a link must keep failing before it counts as broken.
const BROKEN_AFTER: Duration = Duration::from_secs(15);
/// How long a finding must last before a unit acts on it. This is longer than [`LIVE_FOR`], so the row of a unit that
/// has vanished expires before it can make another unit step aside.
const CONFIRMED_AFTER: Duration = Duration::from_secs(6);
/// The leader yields once another manager has been easier to reach for this long. The time is short, because a leader
/// that is cut off gets no renewals from the other units. It must yield before their leases lapse. Otherwise it would
/// take their shards away.
const YIELDS_AFTER: Duration = Duration::from_secs(3);
/// How long a stranger that has begun to serve remains a stranger. Until then it yields to any new unit that has no
/// contact with it, because that may be production coming back.
const PROBATION: Duration = Duration::from_secs(600);
/// How long a copy that has not marked its answer gets no more requests. Such requests reach the application's own
/// code, and would fill its log.
const UNMARKED_FOR: Duration = Duration::from_secs(60);

/// What a unit lets its manager do in the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mandate {
    /// The manager is a candidate, and leads if it wins.
    Stand,
    /// The manager gives up its leadership, and is a candidate again after a pause.
    Yield,
    /// The manager only observes who leads.
    StayOut,
}

/// What a unit, its manager and its copies may do at present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// What the manager may do in the election.
    pub mandate: Mandate,
    /// The reason for [`Mandate::Yield`].
    pub why_yield: Option<String>,
    /// The leader to which the manager should send its callers, if its election has missed that leader.
    pub leader: Option<Address>,
    /// Why the unit is not ready, if a broken link is the cause.
    pub not_ready: Option<String>,
    /// For each copy, why it may hold no shard. `None` for a copy that may.
    pub unfit: Vec<Option<String>>,
}

/// What one unit knows of its links and of the other units, and whether it serves.
///
/// The `now` that callers pass must not advance while the process is paused, or a pause would look like broken links.
#[derive(Debug, Clone)]
pub struct Contact {
    id: UnitId,
    /// This unit's settings and history. [`Self::note`] adds its state and the results of its probes.
    own: Note,
    /// How this unit's parts were doing at the last tick.
    parts: Parts,
    /// By port, when a copy last answered this unit's request without the mark.
    unmarked_at: BTreeMap<usize, Tick>,
    links: Links,
    database: Database,
    logins: Logins,
    leader: LeaderWatch,
    /// Whether the unit as a whole serves.
    unit: Service,
    /// Whether each of its copies serves.
    copies: Vec<Service>,
    /// Whether this unit's manager may be a candidate in the election. It may not while it has lost most of the
    /// witnesses and another serving manager still reaches them.
    may_stand: bool,
    /// Since when another manager would be a better leader, and why.
    outvoted: Option<(Tick, String)>,
    /// Whether a greeting has shown that another unit's row has changed since the last reading.
    has_news: bool,
}

impl Contact {
    /// `own` has the unit's settings. The unit neither leads nor takes shards before it has read the rows.
    #[must_use]
    pub fn new(id: UnitId, own: Note, witnesses: Vec<Address>) -> Self {
        let links = Links::new(Arc::clone(&id), witnesses);
        let copies = vec![Service::default(); own.copies.len()];
        Self {
            id,
            own: Note { takes_large_probes: true, ..own },
            parts: Parts::default(),
            unmarked_at: BTreeMap::new(),
            links,
            database: Database::default(),
            logins: Logins::default(),
            leader: LeaderWatch::default(),
            unit: Service::default(),
            copies,
            may_stand: true,
            outvoted: None,
            has_news: false,
        }
    }

    /// Records how the unit's parts are doing, and returns the probes that are due.
    pub fn tick(&mut self, now: Tick, parts: &Parts) -> Vec<Probe> {
        self.parts.clone_from(parts);
        self.leader.manager_knows(parts.known_leader.as_ref());

        let own = &mut self.own;
        own.leads = parts.leads;
        own.can_work = parts.can_work() && !self.database.is_slow(now);

        // A unit without an application counts as ready once it leads or is a member.
        let is_ready = if own.copies.is_empty() { own.leads || own.had_contact } else { parts.is_ready };
        if is_ready && !own.is_worker {
            own.was_ready = true;
        }

        // A new copy is taken to mark its answers until it has failed to. Otherwise the first probes of the other units
        // would be mere connections, which a proxy can fake.
        for ((copy, state), port) in own.copies.iter_mut().zip(&parts.copies).zip(1..) {
            if !state.listens {
                self.unmarked_at.remove(&port);
            }
            let is_unmarked = self.unmarked_at.get(&port).is_some_and(|at| now.since(*at) < UNMARKED_FOR);
            copy.is_open = state.listens && !self.links.fails_own_probe(port);
            copy.marks_as = if is_unmarked { None } else { state.executor };
        }

        if !self.links.is_prompt(now) {
            self.database.excuse(now);
        }
        self.links.excuse_failures(now, self.database.is_current(now));
        self.links.due(now, own, &parts.copies)
    }

    /// Records how a probe has ended.
    pub fn probed(&mut self, now: Tick, probe: &Probe, outcome: Outcome) {
        if probe.unit == self.id && (outcome == Outcome::Unmarked || outcome.is_refusal()) {
            self.unmarked_at.insert(probe.port, now);
        }
        self.links.probed(now, probe, outcome, self.database.is_current(now));
    }

    /// Records that this unit's gateway has got something with the mark of the copy at `address`.
    pub fn heard(&mut self, now: Tick, address: &Address) {
        if let Some(port) = self.links.link_to_copy(address) {
            port.heard(now);
        }
    }

    /// Records that a call from this unit to the copy at `address` has failed. That link is then probed at once.
    pub fn call_failed(&mut self, address: &Address) {
        if let Some(port) = self.links.link_to_copy(address) {
            port.is_suspected = true;
        }
    }

    /// Whether another live unit has a copy at `address`.
    #[must_use]
    pub fn is_of_other_unit(&self, address: &Address) -> bool {
        self.links.rows_of_others().flat_map(|it| &it.copies).any(|copy| copy.address == *address)
    }

    /// Whether to try to open a new session with the database, and to call [`Self::tried_login`].
    #[must_use]
    pub fn wants_login(&self, now: Tick) -> bool {
        // After an outage, the executors need time to reconnect.
        let has_trouble = self.parts.store_fails() || self.database.is_slow(now);
        let is_newly_in_doubt = has_trouble && !self.database.has_just_returned(now);
        let others_work = self.database.is_current(now) && self.links.rows_of_others().any(|it| it.can_work);
        others_work && (is_newly_in_doubt || self.logins.are_in_doubt())
    }

    /// Records whether the database has answered a login.
    pub fn tried_login(&mut self, now: Tick, is_answered: bool) {
        if is_answered {
            self.logins.reset();
        } else if self.wants_login(now) && self.links.is_prompt(now) {
            self.logins.failed(now);
        }
    }

    /// The greeting to send to the unit `to`, as a probe or as the answer to one.
    #[must_use]
    pub fn greeting(&self, now: Tick, to: UnitId) -> Greeting {
        let from = Arc::clone(&self.id);
        let open_copies = self.links.row(&self.id).map_or(0, Note::open_copies);
        // A unit that has the database reports its problem in its row.
        let problem = if self.database.is_current(now) { None } else { self.unit_problem() };
        Greeting { from, to, open_copies, database_used_ms: self.database.used_ms, problem }
    }

    /// Records another unit's greeting. Steps aside if it shows that others have the database and this unit has not.
    pub fn greeted(&mut self, now: Tick, greeting: Greeting) {
        let Greeting { from, to, open_copies, database_used_ms, problem } = greeting;
        if to != self.id {
            return;
        }

        // A sender that greets with a problem has lost the database, so there is no new row of it to read.
        let is_row_outdated = self.links.row(&from).is_none_or(|row| row.open_copies() != open_copies);
        if is_row_outdated && problem.is_none() {
            self.has_news = true;
        }
        self.links.greeted(now, &from, problem);

        let is_link_broken = self.database.hear_of_use(now, database_used_ms);
        if is_link_broken && !self.own.ignores_links {
            self.unit.step_aside(now, self.broken_database_link());
        }
    }

    fn broken_database_link(&self) -> String {
        format!("unit {} cannot reach the database", self.own.label())
    }

    /// Why this unit should serve only if no other can, whatever its links to them are.
    fn fault(&self, now: Tick) -> Option<String> {
        if self.database.flaps(now) || self.logins.keep_failing() {
            Some(self.broken_database_link())
        } else if self.leader.gets_no_lease(now) {
            Some(format!("unit {} gets no lease from the leader", self.own.label()))
        } else {
            None
        }
    }

    /// What to write into the unit's row.
    #[must_use]
    pub fn note(&self, now: Tick) -> Note {
        let copy_problems = (0..self.copies.len()).filter_map(|index| self.copy_problem(index));
        let mut note = Note {
            serves: self.unit.is_serving(),
            problems: copy_problems.chain(self.unit_problem()).chain(self.address_problem()).collect(),
            fault: self.fault(now),
            ..self.own.clone()
        };
        self.links.describe(now, &mut note);
        note
    }

    /// Whether to write and read the rows again without waiting for the next [`ROUND`]. That is so if a row is out of
    /// date, or while the unit or one of its copies waits to be admitted.
    #[must_use]
    pub fn is_round_urgent(&self, now: Tick) -> bool {
        let mut copies = self.copies.iter().zip(&self.own.copies);
        let a_copy_waits =
            self.unit.is_serving() && copies.any(|(copy, port)| copy.state == State::Starting && port.is_open);
        self.has_news || a_copy_waits || self.is_starting() || self.links.row(&self.id) != Some(&self.note(now))
    }

    /// Decides anew from the rows of all live units. A reading without this unit's own row counts as a failure.
    pub fn read(&mut self, now: Tick, reading: Reading, units: &[LiveUnit]) {
        let Some(own_index) = units.iter().position(|it| it.id == self.id) else { return self.failed(now) };
        let view = View::of(units);

        // A finding must last without a break, so the time without the database does not count towards it.
        if !self.database.is_current(now) {
            self.outvoted = None;
            self.leader.missed_rows();
            for service in self.services() {
                service.follow(now, Finding::Undecided, false);
            }
        }
        self.database.read(now, reading, view.has_group());
        self.links.read(now, units);
        self.links.excuse_failures(now, true);

        let others = Vec::from_iter(self.links.rows_of_others());
        // On an overloaded machine, a request for a lease may fail although the way to the leader works.
        let is_prompt = self.links.is_prompt(now);
        self.leader.read(now, &others, is_prompt && self.parts.asks_in_vain());
        if !others.iter().any(|it| it.can_work) {
            self.logins.reset();
        }

        self.update_services(now, &view, own_index);
        self.update_rank(now, &view, own_index);

        let outvoted_since = self.outvoted.take().map_or(now, |(since, _)| since);
        self.outvoted = view.why_leader_should_yield(own_index).filter(|_| is_prompt).map(|why| (outvoted_since, why));
        self.may_stand = view.may_stand(&units[own_index].note);
        self.has_news = false;
    }

    /// Passes the findings of `view` to the unit and to each of its copies.
    fn update_services(&mut self, now: Tick, view: &View<'_>, own_index: usize) {
        // After an outage, a serving unit may lack a row only because it has not reconnected yet. A unit that is aside
        // must not take its place.
        let is_aside = self.unit.broken_link().is_some();
        let waits_for_others = is_aside && self.database.has_just_returned(now) && self.links.misses_serving_unit();
        let was_serving = self.unit.is_serving();
        if !waits_for_others {
            self.unit.follow(now, view.unit_finding(own_index), view.is_served());
        }
        if was_serving && !self.unit.is_serving() {
            self.logins.doubt();
        }

        let a_copy_serves =
            self.copies.iter().zip(&self.own.copies).any(|(copy, port)| copy.is_serving() && port.is_open);
        for (copy, port) in self.copies.iter_mut().zip(1..) {
            let is_new = copy.state == State::Starting;
            copy.follow(now, view.copy_finding(own_index, port, is_new), a_copy_serves);
        }
    }

    /// Updates the fields of this unit's note that say whether it is a member or a stranger.
    fn update_rank(&mut self, now: Tick, view: &View<'_>, own_index: usize) {
        if view.is_member(own_index) {
            self.own.had_contact = true;
        }
        if self.own.had_contact {
            self.own.is_stranger = false;
            return;
        }

        self.own.is_stranger = match self.unit.state {
            State::Starting => false,
            State::Serving { since } => self.own.is_stranger && now.since(since) < PROBATION,
            State::Aside(_) => true,
        };
        if self.own.is_stranger && view.has_members() {
            self.own.was_barred_by_members = true;
        }
    }

    /// Records that the database has not answered. The unit keeps its state until a greeting shows that other units
    /// still reach the database.
    pub fn failed(&mut self, now: Tick) {
        self.database.failed(now, false);
    }

    /// Records that the database answers, but that the table of units cannot be used. That must not keep a unit from
    /// starting, so a starting unit and its copies begin to serve unchecked.
    pub fn do_without_rows(&mut self, now: Tick) {
        self.database.failed(now, true);
        for service in self.services() {
            if service.state == State::Starting {
                service.follow(now, Finding::In, false);
            }
        }
    }

    /// Whether the unit has neither served nor stepped aside yet.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.unit.state == State::Starting
    }

    fn services(&mut self) -> impl Iterator<Item = &mut Service> {
        self.copies.iter_mut().chain([&mut self.unit])
    }

    /// What the unit, its manager and its copies may do.
    #[must_use]
    pub fn verdict(&self, now: Tick) -> Verdict {
        let why_yield = self.why_yield(now);
        let mandate = if !self.unit.is_serving() || !self.may_stand {
            Mandate::StayOut
        } else if why_yield.is_some() {
            Mandate::Yield
        } else {
            Mandate::Stand
        };

        let why_aside = self.unit.broken_link().map(|link| self.explain("this unit", link));
        let not_ready = self.address_problem().or(why_aside).or_else(|| self.why_isolated(now));

        let leader = if self.database.is_current(now) { self.leader.missed_leader(now).cloned() } else { None };
        let unfit = (0..self.copies.len()).map(|index| self.why_unfit(index)).collect();
        Verdict { mandate, why_yield, leader, not_ready, unfit }
    }

    /// Why this unit's manager should give up its leadership, once current rows have said so for [`YIELDS_AFTER`].
    fn why_yield(&self, now: Tick) -> Option<String> {
        let (since, why) = self.outvoted.as_ref()?;
        if self.database.is_current(now) && now.since(*since) >= YIELDS_AFTER { Some(why.clone()) } else { None }
    }

    /// Why the copy at `index` may hold no shard, or `None` if it may.
    fn why_unfit(&self, index: usize) -> Option<String> {
        if let Some(problem) = self.unit_problem().or_else(|| self.copy_problem(index)) {
            return Some(problem);
        }

        if self.unit.is_serving() && self.copies[index].is_serving() {
            None
        } else if self.database.is_failing() {
            Some(self.broken_database_link())
        } else {
            Some("this unit is making contact with the other units".to_owned())
        }
    }

    /// Why the unit is not ready, if its machine has lost the address of its private ports. Not even its own gateway
    /// reaches its application then. A lone unit has no links that would show that.
    fn address_problem(&self) -> Option<String> {
        if self.own.ignores_links {
            return None;
        }
        let address = self.parts.lost_address?;
        let unit = self.own.label();
        Some(format!("the machine of unit {unit} no longer has the address {address}; restore it, or restart the unit"))
    }

    /// Why the unit is not ready, if it has lost both the database and all other members.
    ///
    /// Such a unit reports that it is not ready, but keeps its state, because the same fault may have hit every unit.
    /// If it alone is cut off, its leases lapse anyway.
    fn why_isolated(&self, now: Tick) -> Option<String> {
        if !self.database.is_lost(now) || self.own.ignores_links {
            return None;
        }
        let other = self.links.example_if_all_lost(now)?;
        let links = format!("{}, and cannot reach {other} or any other unit", self.broken_database_link());
        Some(self.explain("this unit", &links))
    }

    /// Tells the operator that `subject` does not serve because of the broken `link`, and what to do about it.
    fn explain(&self, subject: &str, link: &str) -> String {
        if self.own.had_contact {
            return format!("{subject} steps aside, because {link}; it returns once that link is repaired");
        }
        format!(
            "{link}, so {subject} neither leads nor takes shards; check that --store and --name are meant for its \
             machine, and then --address and the network"
        )
    }

    /// Why this unit is aside, or `None` if it is not. A worker always gets `None`, because it can do its work even if
    /// no unit reaches it.
    fn unit_problem(&self) -> Option<String> {
        if self.own.is_worker {
            return None;
        }
        let link = self.unit.broken_link()?;
        Some(self.explain(&format!("unit {}", self.own.label()), link))
    }

    /// Why the copy at `index` is aside although its unit serves.
    fn copy_problem(&self, index: usize) -> Option<String> {
        if !self.unit.is_serving() {
            return None;
        }
        let link = self.copies[index].broken_link()?;
        Some(self.explain(&format!("the copy at {}", self.own.copies[index].address), link))
    }

    /// The problems of all units, for `status`.
    #[must_use]
    pub fn problems(&self, now: Tick) -> BTreeSet<String> {
        let of_others = self.links.rows_of_others().flat_map(|it| it.problems.iter().cloned());
        of_others.chain(self.note(now).problems).collect()
    }

    /// The name of the live unit that has a copy at `address`.
    #[must_use]
    pub fn unit_of_copy(&self, address: &Address) -> Option<Address> {
        let mut notes = self.links.rows_of_others().chain([&self.own]);
        notes.find(|note| note.copies.iter().any(|copy| copy.address == *address))?.name.clone()
    }
}
