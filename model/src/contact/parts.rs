//! What a unit sees of its own manager, application and machine.

use crate::ids::{Address, ExecutorId};
use std::net::IpAddr;

/// How a unit's own parts are doing.
#[derive(Debug, Clone, Default)]
pub struct Parts {
    /// Whether its manager leads.
    pub leads: bool,
    /// The other manager that leads, as far as its manager knows.
    pub known_leader: Option<Address>,
    /// Whether its application is ready.
    pub is_ready: bool,
    /// The state of each copy of the application.
    pub copies: Vec<CopyState>,
    /// The address on which its private ports listen, if the machine does not have that address any more.
    pub lost_address: Option<IpAddr>,
}

/// How one copy of the application is doing.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyState {
    /// Whether it is running and has opened its port.
    pub listens: bool,
    /// Its executor, once that has joined.
    pub executor: Option<ExecutorId>,
    /// Whether that executor gets a lease.
    pub lease: Lease,
    /// Whether that executor can neither load nor store objects.
    pub store_fails: bool,
}

/// Whether an executor gets a lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Lease {
    /// The executor is starting, has ended or hangs, so it says nothing about the way to the leader.
    #[default]
    Unknown,
    /// It has one.
    Held,
    /// It has none, and its requests for one fail.
    AskedInVain,
}

impl Parts {
    /// Whether an executor has a lease, and a database that works.
    pub(super) fn can_work(&self) -> bool {
        self.copies.iter().any(|it| it.lease == Lease::Held && !it.store_fails)
    }

    pub(super) fn store_fails(&self) -> bool {
        self.copies.iter().any(|it| it.store_fails)
    }

    /// Whether an executor asks for a lease in vain, and none has one.
    pub(super) fn asks_in_vain(&self) -> bool {
        let any = |lease| self.copies.iter().any(|it| it.lease == lease);
        any(Lease::AskedInVain) && !any(Lease::Held)
    }
}
