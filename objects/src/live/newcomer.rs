//! Keeps a connection from hearing anything before its `connect` has sent to it or has returned (N5).
//!
//! A newcomer sorts messages as the gate releases them. It ends when the gate has released all that was sent while its
//! `connect` ran.

use super::Payload;
use super::handler::Origin;
use super::outbox::Backlog;

pub(super) struct Newcomer {
    /// The id of its connection.
    id: u64,
    connect: Connect,
    /// Whether a message of its own `connect` has been released.
    is_addressed: bool,
    others: Vec<Payload>,
    /// They follow all that `connect` sends (N4).
    events: Vec<Payload>,
    /// Counts both lists.
    pub held: Backlog,
}

#[derive(PartialEq, Eq)]
enum Connect {
    Running,
    Returned,
    Refused,
}

impl Newcomer {
    pub fn new(id: u64) -> Self {
        Self {
            id,
            connect: Connect::Running,
            is_addressed: false,
            others: Vec::new(),
            events: Vec::new(),
            held: Backlog::default(),
        }
    }

    /// Takes a released message, and returns the messages that the client may hear now.
    pub fn sort(&mut self, payload: Payload, origin: Origin, burst: u64) -> Vec<Payload> {
        if origin == Origin::Connect(self.id) {
            self.is_addressed = true;
            let mut heard = std::mem::take(&mut self.others);
            heard.iter().for_each(|it| self.held.remove(it));
            heard.push(payload);
            return heard;
        }
        if self.connect == Connect::Refused {
            return Vec::new();
        }
        if self.is_addressed && origin != Origin::Event {
            return vec![payload];
        }

        self.held.add(&payload, burst);
        let list = if origin == Origin::Event { &mut self.events } else { &mut self.others };
        list.push(payload);
        Vec::new()
    }

    /// The `connect` has returned. A later close is no refusal.
    pub fn admit(&mut self) {
        if self.connect == Connect::Running {
            self.connect = Connect::Returned;
        }
    }

    /// The connection is being closed. If its `connect` still runs, it hears only what that has sent.
    pub fn refuse(&mut self) {
        if self.connect == Connect::Running {
            *self = Self { connect: Connect::Refused, ..Self::new(self.id) };
        }
    }

    /// The messages that are still held, in the order in which the client hears them.
    pub fn finish(self) -> impl Iterator<Item = Payload> {
        self.others.into_iter().chain(self.events)
    }
}
