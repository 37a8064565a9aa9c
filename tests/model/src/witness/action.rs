//! What can happen.

use super::memories::PROCESSES;
use super::network::Link::{self, Cut, Open, Slow};
use super::network::Node::{self, Executor, Leader, Witness};
use super::settings::{Config, WITNESSES};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// So many seconds pass.
    Wait(u8),
    /// Changes what happens to messages from the first node to the second.
    Link(Node, Node, Link),
    /// The same for messages from this node to all witnesses.
    LinkToWitnesses(Node, Link),
    /// Opens every link.
    Mend,
    /// This node's clock runs slow by the whole allowance, or right again.
    Drift(Node),
    /// Restarts this witness. The others tell it their timelines.
    RestartWitness(usize),
    /// Restarts the leader and all witnesses at once, so that only executors remember a timeline.
    RestartManagers,
    /// Kills this executor.
    Kill(usize),
    /// Starts an executor. One that is not `witnessed` gets plain leases.
    Start { at: usize, witnessed: bool },
    /// Begins or ends a drain of this executor.
    Drain(usize),
    /// Writes and confirmations stay in flight from now on.
    StallStore,
    /// The store answers again. The write in flight is stored or refused.
    ResumeStore { stored: bool },
    /// The leader dies, and one with these settings takes over. The write in flight is stored or lost.
    Failover { config: Config, stored: bool },
    /// The store's replica receives no further commit.
    Lag,
    /// The replica becomes the primary, and gets a leader. The former leader goes on for the demotion time.
    Promote,
    /// The primary stops, and the one that was stopped last is started and gets a leader.
    SwapPrimaries,
    /// An operator accepts the primary's timeline, and a new leader takes over.
    AcceptTimeline,
    /// This executor calls the other of the two leaders from now on.
    Redial(usize),
    /// This manager process replaces the leader on the primary.
    Elect(usize),
    /// The leader on the former primary ends. That server goes on committing.
    EndFormerLeader,
    /// This manager process takes over on the former primary.
    LeadFormerPrimary(usize),
    /// This manager process reads the notes on the primary, and writes its own.
    ExchangeNotes(usize),
    /// Each manager process does so, and then the leader again.
    ExchangeAllNotes,
    /// Restarts this manager process.
    RestartManager(usize),
    /// Every fault ends, and the cluster must work.
    Heal,
}

/// The faults that walks have beyond those of the network, the clocks and the processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Extra {
    None,
    /// Successors have other settings.
    Settings,
    /// The store fails over and loses commits, and former primaries come back.
    Timelines,
    /// The store fails over or is switched over, under managers with these settings that keep notes.
    Switchovers(Config),
}

/// The actions of walks, each with how likely it is taken.
pub fn weighted(extra: Extra) -> Vec<(Action, usize)> {
    let mut actions = vec![(Action::Wait(1), 80), (Action::Wait(3), 120), (Action::Wait(8), 50), (Action::Mend, 12)];
    let witnesses = 0..if extra == Extra::Settings { WITNESSES } else { 3 };
    for node in [Executor(0), Executor(1), Leader] {
        actions.push((Action::Drift(node), 6));
        for link in [Open, Cut, Slow(1), Slow(4)] {
            actions.push((Action::LinkToWitnesses(node, link), 2));
            for witness in witnesses.clone().map(Witness) {
                actions.extend([(Action::Link(node, witness, link), 2), (Action::Link(witness, node, link), 1)]);
            }
        }
    }
    actions.extend(witnesses.flat_map(|at| [(Action::RestartWitness(at), 5), (Action::Drift(Witness(at)), 1)]));
    for at in 0..2 {
        for (link, weight) in [(Open, 6), (Cut, 8), (Slow(1), 2), (Slow(4), 2)] {
            actions.push((Action::Link(Executor(at), Leader, link), 2 * weight));
            actions.push((Action::Link(Leader, Executor(at), link), weight));
        }
        actions.extend([(Action::Kill(at), 3), (Action::Drain(at), 15), (Action::Redial(at), 40)]);
        actions.extend([(true, 60), (false, 20)].map(|(witnessed, weight)| (Action::Start { at, witnessed }, weight)));
    }
    actions.push((Action::StallStore, 12));
    for stored in [true, false] {
        let failover = |config| (Action::Failover { config, stored }, 8);
        let usual = if let Extra::Switchovers(config) = extra { config } else { Config::Usual };
        actions.extend([(Action::ResumeStore { stored }, 30), failover(usual)]);
        if extra == Extra::Settings {
            actions.extend([Config::Shorter, Config::Longer, Config::OtherList, Config::Off].map(failover));
        }
    }
    if extra == Extra::Timelines {
        actions.extend([(Action::Lag, 40), (Action::Promote, 40)]);
        actions.extend([(Action::SwapPrimaries, 40), (Action::AcceptTimeline, 20)]);
    }
    if let Extra::Switchovers(_) = extra {
        actions.extend([(Action::Lag, 40), (Action::Promote, 120)]);
        actions.extend([(Action::EndFormerLeader, 300), (Action::ExchangeAllNotes, 300)]);
        for process in 0..PROCESSES {
            actions.extend([(Action::Elect(process), 15), (Action::LeadFormerPrimary(process), 60)]);
            actions.extend([(Action::ExchangeNotes(process), 30), (Action::RestartManager(process), 8)]);
        }
    }
    actions
}
