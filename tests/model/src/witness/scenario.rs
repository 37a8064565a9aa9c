//! The scenarios of witnesses.

use super::action::Action::{
    self, Drain, Drift, EndFormerLeader, ExchangeAllNotes, LeadFormerPrimary, Link, LinkToWitnesses, Promote, Redial,
    RestartWitness, Wait,
};
use super::action::Extra;
use super::cluster::Cluster;
use super::network::Link::{Cut, Open, Slow};
use super::network::Node::{Executor, Leader, Witness};
use super::settings::Config;
use crate::mark::Mark::{
    self, EraBegun, Extended, ExtendedInChange, ExtendedInHandOver, Healed, Lapsed, LetGo, MoveLost, Outranked, Reaped,
    Reconciled, SwitchedOver, WitnessRefused, Yielded,
};
use crate::search::{Explorable, Search};

/// Some faults, and how they are explored.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    text: &'static str,
    extra: Extra,
    /// What has happened after both executors got a shard.
    opening: &'static [Action],
    /// The actions of which every order is tried. With none, random walks take any action.
    orders: &'static [Action],
    reach: &'static [Mark],
}

impl Scenario {
    /// Whether it takes random walks instead of trying every order.
    #[must_use]
    pub const fn walks(&self) -> bool {
        self.orders.is_empty()
    }

    pub(crate) fn search(&self) -> Search<impl Explorable + use<>> {
        let (Self { name, text, orders, reach, .. }, mut first) = (self, Cluster::new(self.extra));
        self.opening.iter().for_each(|action| first.take(*action));
        Search { name, text, first, orders, reach, reached: Default::default() }
    }
}

const WALKS: Scenario = Scenario {
    name: "witness walks",
    text: "walks with cuts, delays, drift, restarts, drains and store outages",
    extra: Extra::None,
    opening: &[],
    orders: &[],
    reach: &[Extended, ExtendedInHandOver, Lapsed, LetGo, Reaped, WitnessRefused, Yielded, Healed],
};

const SWITCHOVER_WALKS: Scenario = Scenario {
    name: "switchover walks",
    text: "walks without witnesses, in which the store is switched over or loses commits, and managers use both servers",
    extra: Extra::Switchovers(Config::Off),
    reach: &[SwitchedOver, Reconciled],
    ..WALKS
};

/// Executor 0 does not reach the leader.
const STAYS_AWAY: Action = Link(Executor(0), Leader, Cut);

const fn failover(config: Config) -> Action {
    Action::Failover { config, stored: false }
}

/// Every scenario.
pub const ALL: &[Scenario] = &[
    WALKS,
    Scenario {
        name: "witness setting walks",
        text: "the same while lengths and lists change, and witnesses are switched off",
        extra: Extra::Settings,
        reach: &[ExtendedInChange, LetGo, Reaped, Healed],
        ..WALKS
    },
    Scenario {
        name: "witness timeline walks",
        text: "the same while the store fails over, loses commits, has two leaders and goes back",
        extra: Extra::Timelines,
        reach: &[Extended, MoveLost, Reconciled, Healed],
        ..WALKS
    },
    Scenario {
        name: "witness extensions",
        text: "extensions are late or lost during a hand-over, on a slow clock",
        opening: &[Drift(Executor(0)), STAYS_AWAY, Link(Leader, Executor(0), Cut), Drain(0)],
        orders: &[
            Wait(3),
            Wait(12),
            LinkToWitnesses(Executor(0), Slow(4)),
            LinkToWitnesses(Executor(0), Cut),
            LinkToWitnesses(Leader, Cut),
            Action::Mend,
        ],
        reach: &[ExtendedInHandOver, Lapsed, LetGo, Reaped],
        ..WALKS
    },
    Scenario {
        name: "witness polls",
        text: "an executor changes its majority while polls are slow and witnesses restart",
        opening: &[STAYS_AWAY, Link(Executor(0), Witness(0), Cut), Link(Leader, Witness(1), Slow(3))],
        orders: &[
            Wait(1),
            Wait(3),
            Link(Executor(0), Witness(0), Open),
            Link(Executor(0), Witness(1), Cut),
            RestartWitness(2),
        ],
        reach: &[Extended, Lapsed, Reaped],
        ..WALKS
    },
    Scenario {
        name: "witness settings",
        text: "leaders with other lists and lengths follow each other, and an executor misses some",
        orders: &[Wait(4), STAYS_AWAY, failover(Config::OtherList), failover(Config::Shorter), failover(Config::Off)],
        reach: &[ExtendedInChange],
        ..WALKS
    },
    Scenario {
        name: "witness timelines",
        text: "shards move on a former primary, and executors change between the two leaders",
        opening: &[Promote],
        orders: &[Wait(7), Wait(16), Drain(0), Redial(0), Redial(1), Link(Executor(1), Leader, Cut)],
        reach: &[MoveLost, Reconciled],
        ..WALKS
    },
    Scenario {
        name: "witness lost registration",
        text: "a failover loses the registration of an executor, which reaches the witnesses but not the leader",
        opening: &[
            Action::Kill(1),
            Wait(10),
            Action::Lag,
            Action::Start { at: 1, witnessed: true },
            Wait(8),
            Promote,
            Wait(14),
            Link(Executor(1), Leader, Cut),
        ],
        orders: &[Wait(2), Wait(15), Link(Leader, Witness(0), Cut), Link(Leader, Witness(2), Cut), RestartWitness(2)],
        reach: &[WitnessRefused, Reconciled],
        ..WALKS
    },
    Scenario {
        name: "witness earlier timeline",
        text: "the former primary comes back, and with it an executor whose shard has moved on the later timeline",
        opening: &[
            Promote,
            Wait(14),
            STAYS_AWAY,
            LinkToWitnesses(Executor(0), Cut),
            Wait(20),
            Link(Executor(1), Leader, Cut),
            Action::SwapPrimaries,
        ],
        orders: &[Wait(4), Wait(8), Action::RestartManagers, Link(Executor(0), Leader, Open), Action::AcceptTimeline],
        reach: &[Outranked, EraBegun],
        ..WALKS
    },
    Scenario {
        name: "witness eras",
        text: "an operator accepts the former primary, and shards move on both timelines",
        opening: &[Promote, Wait(30), Drain(0), Wait(6), Action::SwapPrimaries, Wait(2), Action::AcceptTimeline],
        orders: &[Wait(16), Wait(20), Drain(1), Link(Executor(1), Leader, Cut), Action::SwapPrimaries],
        reach: &[Reconciled, Outranked],
        ..WALKS
    },
    SWITCHOVER_WALKS,
    Scenario {
        name: "witness switchover walks",
        text: "the same with witnesses",
        extra: Extra::Switchovers(Config::Usual),
        ..SWITCHOVER_WALKS
    },
    Scenario {
        name: "switchover managers",
        text: "managers lead on the former primary before and after they appear on the new one, and restart",
        opening: &[Promote, Redial(0), Drain(0)],
        orders: &[
            ExchangeAllNotes,
            EndFormerLeader,
            LeadFormerPrimary(2),
            Action::RestartManager(2),
            Wait(7),
            Drain(1),
        ],
        reach: &[SwitchedOver],
        ..SWITCHOVER_WALKS
    },
    Scenario {
        name: "switchover lost move",
        text: "the replica lacks a move, whose executor is cut off, and leaders write on the new timeline",
        opening: &[Action::Lag, Drain(0), Wait(1), Link(Executor(1), Leader, Cut), Promote, EndFormerLeader],
        orders: &[ExchangeAllNotes, Drain(1), Action::Elect(2), Wait(5)],
        reach: &[Lapsed],
        ..SWITCHOVER_WALKS
    },
    Scenario {
        name: "switchover back",
        text: "without witnesses, the former primary comes back, and an executor whose shard has moved on the later timeline",
        opening: &[Promote, Wait(14), STAYS_AWAY, Wait(30), Link(Executor(1), Leader, Cut), Action::SwapPrimaries],
        orders: &[Wait(4), Action::RestartManager(1), Link(Executor(0), Leader, Open), Action::AcceptTimeline],
        reach: &[Outranked, EraBegun],
        ..SWITCHOVER_WALKS
    },
];
