//! The ways to try a port, and what their outcomes say about a link.
//!
//! A probe must fail when calls would. A connection proves little, because a sidecar proxy accepts every connection,
//! and a network may lose only large packets. So a probe asks for as much proof as its target can give.

use super::note::UnitId;
use crate::host_verdict::Outcome;
use crate::ids::{Address, ExecutorId};
use crate::time::Tick;

/// One attempt to reach a port, on a new connection.
#[derive(Debug, Clone)]
pub struct Probe {
    /// Whose port it is.
    pub unit: UnitId,
    /// [`MANAGER`](super::MANAGER), or the number of a copy.
    pub port: usize,
    /// What to dial.
    pub address: Address,
    /// How to try the port.
    pub method: Method,
    /// When the probe began. Several probes of a port may be under way, and they may end in any order.
    pub sent_at: Tick,
}

/// How a port is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// For a manager: a greeting that fills several packets, and an answer of the same size.
    Greeting,
    /// For a copy: an HTTP request for this executor. Leasehold's middleware answers it, and *marks* the answer with a
    /// header. That tells it from an answer that a proxy gives in the copy's place.
    Request(ExecutorId),
    /// For a copy that is slow or does not mark its answers: a connection alone.
    Connect,
}

/// What one probe says about its link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    Works,
    Fails,
    Nothing,
}

impl Method {
    /// What `outcome` says about a link. `has_worked` says whether the link counts as working so far.
    pub(super) const fn evidence(self, outcome: Outcome, has_worked: bool) -> Evidence {
        match outcome {
            // Another manager is a successor. But a copy's executor may only have registered again, under another id.
            Outcome::Other if matches!(self, Self::Greeting) => Evidence::Fails,
            Outcome::Reached | Outcome::Other | Outcome::Present | Outcome::Unmarked => Evidence::Works,
            Outcome::Unavailable | Outcome::TurnedAway | Outcome::Failed => Evidence::Fails,
            Outcome::Slow => match self {
                // The target says in its row when it is slow itself, and such failures are not counted.
                Self::Greeting => Evidence::Fails,
                // The request may be waiting behind the application's callers.
                Self::Request(_) => Evidence::Nothing,
                // Nothing tells an overloaded target from a proxy here, so the link keeps its state.
                Self::Connect if has_worked => Evidence::Works,
                Self::Connect => Evidence::Fails,
            },
        }
    }
}
