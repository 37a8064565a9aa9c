//! Units that run the deciding code, with a database, an election and a network that are simulated.

use leasehold_model::contact::{
    Contact, CopyPort, CopyState, LIVE_FOR, Lease, LiveUnit, MANAGER, Mandate, Method, Note, Parts, Probe, ROUND,
    Reading, UnitId, Verdict,
};
use leasehold_model::host_verdict::Outcome;
use leasehold_model::{Address, ExecutorId, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Units are named by their index, and the oldest is first.
pub fn address(unit: usize, port: usize) -> Address {
    Address::new(format!("u{unit}:{}", 7470 + 2 * port)).unwrap()
}

#[derive(Debug, Clone, Copy)]
pub struct Kind {
    pub has_manager: bool,
    pub copies: usize,
    pub is_worker: bool,
    pub ignores_links: bool,
}

pub const PLAIN: Kind = Kind { has_manager: true, copies: 1, is_worker: false, ignores_links: false };
pub const WORKER: Kind = Kind { copies: 0, is_worker: true, ..PLAIN };

/// How the broken links of a world fail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Breakage {
    #[default]
    NoConnection,
    /// A proxy accepts the connection, and closes it after this many seconds.
    Sidecar(u64),
    LargePackets,
    /// Something in front of a copy answers 503.
    Unavailable,
}

#[derive(Clone)]
pub struct Unit {
    pub kind: Kind,
    pub contact: Contact,
    pub verdict: Verdict,
    pub parts: Parts,
    pub runs: bool,
    pub has_database: bool,
    /// How long it waits for the rows.
    pub round_trip: Duration,
    /// Whether it can open a new session.
    pub can_log_in: bool,
    /// Whether its manager accepts connections and gives no answer.
    pub is_slow: bool,
    /// Whether its copies accept connections and give no answer.
    pub has_slow_copies: bool,
    /// What its copies answer to a request.
    pub copies_answer: Outcome,
    /// Whether its manager's election has stopped telling who leads.
    pub misses_elections: bool,
    /// Whether it leaves out its next round.
    pub is_late: bool,
    pub row: Option<(Tick, Arc<Note>)>,
    id: UnitId,
    /// The probes that are under way, with when and how each ends.
    pending: Vec<(Tick, Probe, Outcome)>,
}

#[derive(Clone, Default)]
pub struct World {
    pub now: Tick,
    pub units: Vec<Unit>,
    /// From, to, port.
    pub broken: BTreeSet<(usize, usize, usize)>,
    pub breakage: Breakage,
    /// From which unit to the first copy of which a call goes in each round.
    pub calls: BTreeSet<(usize, usize)>,
    /// The same for streams on old connections, which no breakage touches.
    pub streams: BTreeSet<(usize, usize)>,
    /// How many probes the units have sent to each other.
    pub probes: usize,
    pub leader: Option<usize>,
    pub witnesses: usize,
    pub session: i32,
    /// Of the database's clock.
    pub skew_ms: i64,
    /// How often the leader, a unit's readiness or a copy's fitness has changed.
    pub changes: usize,
}

impl World {
    /// Units that have served together for a minute.
    pub fn of(kinds: &[Kind], witnesses: usize) -> Self {
        let mut world = Self { witnesses, ..Self::default() };
        kinds.iter().for_each(|kind| world.start(*kind));
        world.run(60);
        assert_eq!(world.ready().len(), kinds.len());
        world
    }

    pub fn plain(count: usize) -> Self {
        Self::of(&vec![PLAIN; count], 0)
    }

    pub fn start(&mut self, kind: Kind) {
        let (at, Kind { has_manager, copies, is_worker, ignores_links }) = (self.units.len(), kind);
        let note = Note {
            name: Some(address(at, MANAGER)),
            manager: has_manager.then(|| address(at, MANAGER)),
            copies: (1..=copies).map(|port| CopyPort::closed(address(at, port))).collect(),
            is_worker,
            ignores_links,
            ..Note::default()
        };
        let id = UnitId::from(at.to_string());
        let contact = Contact::new(id.clone(), note, (0..self.witnesses).map(|it| address(it, MANAGER)).collect());
        let executor = Some(ExecutorId::from_u128(1));
        let copy = CopyState { listens: true, executor, lease: Lease::Held, store_fails: false };
        self.units.push(Unit {
            kind,
            verdict: contact.verdict(self.now),
            contact,
            parts: Parts { copies: vec![copy; copies], ..Parts::default() },
            runs: true,
            has_database: true,
            round_trip: Duration::ZERO,
            can_log_in: true,
            is_slow: false,
            has_slow_copies: false,
            copies_answer: Outcome::Reached,
            misses_elections: false,
            is_late: false,
            row: None,
            id,
            pending: Vec::new(),
        });
    }

    pub fn stop(&mut self, at: usize) {
        (self.units[at].runs, self.units[at].row) = (false, None);
    }

    /// Breaks every link between the two sides, which need not run yet.
    pub fn separate(&mut self, one: &[usize], other: &[usize]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.broken.extend((0..3).flat_map(|port| [(a, b, port), (b, a, port)]));
        }
    }

    pub fn set_database(&mut self, units: &[usize], has_it: bool) {
        units.iter().for_each(|at| self.units[*at].has_database = has_it);
    }

    pub fn heal(&mut self) {
        self.broken.clear();
        self.units.iter_mut().for_each(|it| it.has_database = true);
    }

    pub fn run(&mut self, seconds: u64) -> &mut Self {
        for _ in 0..seconds / ROUND.as_secs() {
            self.now = self.now.plus(ROUND);
            for at in 0..self.units.len() {
                if self.units[at].runs && !std::mem::take(&mut self.units[at].is_late) {
                    self.round(at);
                }
            }
            self.elect();
        }
        self
    }

    /// Runs, and says whether nothing has changed meanwhile.
    pub fn stays(&mut self, seconds: u64) -> bool {
        let before = self.changes;
        self.run(seconds).changes == before
    }

    fn carry_traffic(&mut self, at: usize) {
        for (_, to) in self.calls.iter().filter(|(from, _)| *from == at) {
            if self.works(at, *to, 1) {
                self.units[at].contact.heard(self.now, &address(*to, 1));
            } else {
                self.units[at].contact.call_failed(&address(*to, 1));
            }
        }
        for (_, to) in self.streams.iter().filter(|(from, _)| *from == at) {
            self.units[at].contact.heard(self.now, &address(*to, 1));
        }
    }

    fn round(&mut self, at: usize) {
        self.carry_traffic(at);
        let (now, unit) = (self.now, &mut self.units[at]);
        unit.parts.leads = self.leader == Some(at);
        if !unit.misses_elections {
            unit.parts.known_leader = self.leader.filter(|leader| *leader != at).map(|it| address(it, MANAGER));
        }
        unit.parts.is_ready |= unit.verdict.unfit.iter().all(Option::is_none);
        for probe in unit.contact.tick(now, &unit.parts) {
            let (outcome, seconds) = self.probe(at, &probe);
            self.units[at].pending.push((now.plus(Duration::from_secs(seconds)), probe, outcome));
        }
        let Unit { pending, contact, .. } = &mut self.units[at];
        for (_, probe, outcome) in pending.extract_if(.., |(ends_at, ..)| *ends_at <= now) {
            contact.probed(now, &probe, outcome);
        }
        if self.units[at].has_database {
            self.units[at].row = Some((now, Arc::new(self.units[at].contact.note(now))));
            let live = |it: &Unit| {
                let (_, note) = it.row.as_ref().filter(|(seen, _)| now.since(*seen) < LIVE_FOR)?;
                Some(LiveUnit { id: it.id.clone(), note: note.clone() })
            };
            let rows = Vec::from_iter(self.units.iter().filter_map(live));
            let time_ms = self.skew_ms + i64::try_from(now.since(Tick::ZERO).as_millis()).unwrap();
            let reading = Reading { session: self.session, time_ms, took: self.units[at].round_trip };
            self.units[at].contact.read(now, reading, &rows);
        } else {
            self.units[at].contact.failed(now);
        }
        let unit = &mut self.units[at];
        if unit.contact.wants_login(now) {
            unit.contact.tried_login(now, unit.can_log_in);
        }
        let before = std::mem::replace(&mut unit.verdict, unit.contact.verdict(now));
        let pairs = before.unfit.iter().zip(&unit.verdict.unfit).chain([(&before.not_ready, &unit.verdict.not_ready)]);
        self.changes += pairs.filter(|(before, after)| before.is_some() != after.is_some()).count();
    }

    /// How the probe ends, and after how many seconds.
    fn probe(&mut self, from: usize, probe: &Probe) -> (Outcome, u64) {
        let (now, to) = (self.now, probe.unit.parse::<usize>().unwrap());
        self.probes += usize::from(from != to);
        if !self.works(from, to, probe.port) {
            match (self.breakage, probe.method) {
                (Breakage::NoConnection, _) => return (Outcome::Failed, 0),
                (Breakage::Unavailable, Method::Request(_)) => return (Outcome::Unavailable, 0),
                (Breakage::Sidecar(_) | Breakage::Unavailable, Method::Connect) => return (Outcome::Reached, 0),
                (Breakage::Sidecar(seconds), Method::Request(_)) => return (Outcome::TurnedAway, seconds),
                (Breakage::Sidecar(seconds), _) => return (Outcome::Slow, seconds.min(10)),
                (Breakage::LargePackets, Method::Greeting) => return (Outcome::Slow, 10),
                (Breakage::LargePackets | Breakage::Unavailable, _) => {}
            }
        }

        let target = &self.units[to];
        match probe.method {
            _ if !target.runs => (Outcome::Failed, 0),
            Method::Greeting if target.is_slow => (Outcome::Slow, 10),
            Method::Greeting => {
                for (from, to) in [(from, to), (to, from)] {
                    let greeting = self.units[from].contact.greeting(now, self.units[to].id.clone());
                    self.units[to].contact.greeted(now, greeting);
                }
                (Outcome::Reached, 0)
            }
            _ if !target.parts.copies[probe.port - 1].listens => (Outcome::Failed, 0),
            Method::Connect => (Outcome::Reached, 0),
            Method::Request(_) if target.has_slow_copies => (Outcome::Slow, 50),
            Method::Request(_) => (target.copies_answer, 0),
        }
    }

    /// The next in turn follows a leader, whoever reaches it.
    fn elect(&mut self) {
        let stands =
            |it: &Unit| it.runs && it.kind.has_manager && it.has_database && it.verdict.mandate == Mandate::Stand;
        let mut in_turn = (0..self.units.len()).map(|step| (self.leader.unwrap_or(0) + step) % self.units.len());
        let leader = in_turn.find(|at| stands(&self.units[*at]));
        self.changes += usize::from(leader.is_some() && self.leader.is_some() && leader != self.leader);
        self.leader = leader;
    }

    pub fn works(&self, from: usize, to: usize, port: usize) -> bool {
        !self.broken.contains(&(from, to, port))
    }

    pub fn those(&self, holds: impl Fn(&Unit) -> bool) -> Vec<usize> {
        (0..self.units.len()).filter(|at| self.units[*at].runs && holds(&self.units[*at])).collect()
    }

    /// The units that a load balancer would use, and the workers that stand.
    pub fn ready(&self) -> Vec<usize> {
        let has_copy = |it: &Unit| it.kind.copies == 0 || (it.parts.is_ready && it.verdict.unfit.contains(&None));
        self.those(|it| it.verdict.not_ready.is_none() && !it.contact.is_starting() && has_copy(it))
    }

    pub fn status(&self) -> String {
        String::from_iter(self.units[self.leader.unwrap()].contact.problems(self.now))
    }
}
