//! The heartbeats that show a unit (`shard-manager up`) that its application is not hung.
//!
//! The lease thread keeps running even if the service hangs, so its reports alone prove nothing. They therefore carry a
//! heartbeat: a number that rises only while the service works.
//!
//! - In a Rust service, a task on the service's runtime raises the number. `leasehold-objects` adds a gate, which stops
//!   the number while the code of an object blocks its thread.
//! - The holder, which is the helper process of a Python or Node.js application, passes on that application's number.

use crate::lock;
use leasehold_actors::extension::HeartbeatGate;
use leasehold_model::unit::RUST_STALL_TIMEOUT;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Heartbeats {
    /// The number of this process's last heartbeat.
    number: AtomicU64,
    /// One for each store of objects.
    gates: Mutex<Vec<HeartbeatGate>>,
    /// In a holder: the application's last heartbeat and its stall timeout, which replace this process's own.
    delegated: Mutex<Option<(u64, Duration)>>,
}

impl Heartbeats {
    /// Makes a heartbeat, if the gates allow it.
    pub(crate) fn beat(&self) {
        if lock(&self.gates).iter().all(|allows| allows()) {
            self.number.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn add_gate(&self, gate: HeartbeatGate) {
        lock(&self.gates).push(gate);
    }

    /// In a holder: records a heartbeat of the application.
    pub(crate) fn delegate(&self, number: u64, stall_timeout: Duration) {
        *lock(&self.delegated) = Some((number, stall_timeout));
    }

    /// In a holder: the number of the application's last heartbeat.
    pub(crate) fn delegated(&self) -> Option<u64> {
        lock(&self.delegated).map(|(number, _)| number)
    }

    /// The number of the last heartbeat, and the silence after which the service counts as stalled.
    pub(crate) fn last(&self) -> (u64, Duration) {
        lock(&self.delegated).unwrap_or((self.number.load(Ordering::Relaxed), RUST_STALL_TIMEOUT))
    }
}
