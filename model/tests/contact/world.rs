//! Units that run the deciding code, with a database, an election and a network that are simulated.

use leasehold_model::contact::{
    Contact, CopyPort, LIVE_FOR, LiveUnit, MANAGER, Mandate, Note, Outcome, Parts, Probe, ROUND, Reading, UnitId,
    Verdict,
};
use leasehold_model::{Address, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;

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

#[derive(Clone)]
pub struct Unit {
    pub kind: Kind,
    pub contact: Contact,
    pub verdict: Verdict,
    pub parts: Parts,
    pub runs: bool,
    pub has_database: bool,
    /// Whether its manager accepts connections and gives no answer.
    pub is_slow: bool,
    /// Whether it leaves out its next round.
    pub is_late: bool,
    pub row: Option<(Tick, Arc<Note>)>,
    id: UnitId,
}

#[derive(Clone, Default)]
pub struct World {
    pub now: Tick,
    pub units: Vec<Unit>,
    /// From, to, port.
    pub broken: BTreeSet<(usize, usize, usize)>,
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
            copies: (1..=copies).map(|port| CopyPort { address: address(at, port), is_open: false }).collect(),
            is_worker,
            ignores_links,
            ..Note::default()
        };
        let id = UnitId::from(at.to_string());
        let contact = Contact::new(id.clone(), note, (0..self.witnesses).map(|it| address(it, MANAGER)).collect());
        let (verdict, parts) = (contact.verdict(self.now), Parts { listening: vec![true; copies], ..Parts::default() });
        let (is_slow, is_late, row) = Default::default();
        self.units.push(Unit {
            kind,
            contact,
            verdict,
            parts,
            runs: true,
            has_database: true,
            is_slow,
            is_late,
            row,
            id,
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

    fn round(&mut self, at: usize) {
        let (now, unit) = (self.now, &mut self.units[at]);
        unit.parts.leads = self.leader == Some(at);
        unit.parts.is_ready |= unit.verdict.unfit.iter().all(Option::is_none);
        for probe in unit.contact.tick(now, &unit.parts) {
            let outcome = self.probe(at, &probe);
            self.units[at].contact.probed(now, &probe, outcome);
        }
        if self.units[at].has_database {
            self.units[at].row = Some((now, Arc::new(self.units[at].contact.note(now))));
            let live = |it: &Unit| {
                let (_, note) = it.row.as_ref().filter(|(seen, _)| now.since(*seen) < LIVE_FOR)?;
                Some(LiveUnit { id: it.id.clone(), note: note.clone() })
            };
            let rows = Vec::from_iter(self.units.iter().filter_map(live));
            let time_ms = self.skew_ms + i64::try_from(now.since(Tick::ZERO).as_millis()).unwrap();
            self.units[at].contact.read(now, Reading { session: self.session, time_ms }, &rows);
        } else {
            self.units[at].contact.failed(now);
        }
        let unit = &mut self.units[at];
        let before = std::mem::replace(&mut unit.verdict, unit.contact.verdict(now));
        let pairs = before.unfit.iter().zip(&unit.verdict.unfit).chain([(&before.not_ready, &unit.verdict.not_ready)]);
        self.changes += pairs.filter(|(before, after)| before.is_some() != after.is_some()).count();
    }

    fn probe(&mut self, from: usize, probe: &Probe) -> Outcome {
        let (now, to) = (self.now, probe.unit.parse::<usize>().unwrap());
        match probe.port {
            port if !self.works(from, to, port) => return Outcome::Failed,
            _ if probe.is_older => {}
            _ if !self.units[to].runs => return Outcome::Failed,
            MANAGER if self.units[to].is_slow => return Outcome::Slow,
            MANAGER => {
                for (from, to) in [(from, to), (to, from)] {
                    let greeting = self.units[from].contact.greeting(now, self.units[to].id.clone());
                    self.units[to].contact.greeted(now, greeting);
                }
            }
            port if !self.units[to].parts.listening[port - 1] => return Outcome::Failed,
            _ => {}
        }
        Outcome::Reached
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
