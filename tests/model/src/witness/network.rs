//! The machines: their clocks, and the links between them.

use crate::state::instant;
use leasehold_model::error::CallError;
use leasehold_model::holder::{Attempt, Request, WitnessCall};
use leasehold_model::leader::PollId;
use leasehold_model::message::Push;
use leasehold_model::protocol::Grant;
use leasehold_model::witness::{ExtensionAnswer, ExtensionRequest, Poll, PollAnswer};
use leasehold_model::{Claim, ExecutorId, ManagerId, Tick};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The step of true time.
const STEP: Duration = Duration::from_millis(500);
/// A slow clock loses so many millionths. It is the greatest allowance.
pub const DRIFT_PPM: u32 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Node {
    Executor(usize),
    /// All leaders share a clock and their links.
    Leader,
    Witness(usize),
}

/// What happens to the messages of one direction. A later message can overtake a slow one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Link {
    Open,
    Cut,
    /// They take so many seconds.
    Slow(u8),
}

/// A `usize` is the number of an executor or of a witness. The sender comes first, then the receiver.
#[derive(Debug, Clone, Hash)]
pub enum Message {
    Call(usize, ManagerId, Attempt, Request),
    Answer(usize, Attempt, Result<Grant, CallError>),
    Push(usize, Push),
    Claim(usize, ManagerId, ExecutorId, Option<Claim>),
    Extend(usize, usize, WitnessCall, ExtensionRequest),
    Extended(usize, usize, WitnessCall, ExtensionAnswer),
    Poll(ManagerId, usize, PollId, Poll),
    Polled(usize, ManagerId, PollId, PollAnswer),
}

impl Message {
    const fn route(&self) -> (Node, Node) {
        match *self {
            Self::Call(from, ..) | Self::Claim(from, ..) => (Node::Executor(from), Node::Leader),
            Self::Answer(to, ..) | Self::Push(to, _) => (Node::Leader, Node::Executor(to)),
            Self::Extend(from, to, ..) => (Node::Executor(from), Node::Witness(to)),
            Self::Extended(from, to, ..) => (Node::Witness(from), Node::Executor(to)),
            Self::Poll(_, to, ..) => (Node::Leader, Node::Witness(to)),
            Self::Polled(from, ..) => (Node::Witness(from), Node::Leader),
        }
    }
}

#[derive(Debug, Clone, Hash, Default)]
pub struct Network {
    /// True time.
    pub time: Duration,
    slow_clocks: BTreeSet<Node>,
    behind: BTreeMap<Node, Duration>,
    /// The links that are not open.
    links: BTreeMap<(Node, Node), Link>,
    /// Each with the time at which it arrives.
    messages: Vec<(Duration, Message)>,
}

impl Network {
    pub fn clock(&self, node: Node) -> Tick {
        instant(0).plus(self.time - self.behind.get(&node).copied().unwrap_or_default())
    }

    pub fn toggle_drift(&mut self, node: Node) {
        if !self.slow_clocks.remove(&node) {
            self.slow_clocks.insert(node);
        }
    }

    pub fn advance(&mut self) {
        self.time += STEP;
        for node in &self.slow_clocks {
            *self.behind.entry(*node).or_default() += STEP * DRIFT_PPM / 1_000_000;
        }
    }

    pub fn link(&self, route: (Node, Node)) -> Link {
        self.links.get(&route).copied().unwrap_or(Link::Open)
    }

    pub fn set_link(&mut self, route: (Node, Node), link: Link) {
        self.links.insert(route, link);
        self.links.retain(|_, link| *link != Link::Open);
    }

    pub fn mend(&mut self) {
        self.links.clear();
    }

    pub fn send(&mut self, message: Message) {
        match self.link(message.route()) {
            Link::Open => self.messages.push((self.time, message)),
            Link::Slow(delay) => self.messages.push((self.time + super::settings::seconds(delay), message)),
            Link::Cut => {}
        }
    }

    /// The next message that has arrived.
    pub fn receive(&mut self) -> Option<Message> {
        let first = self.messages.iter().position(|(arrives, _)| *arrives <= self.time)?;
        Some(self.messages.remove(first).1)
    }
}
