//! Three manager processes, with what each remembers of timelines and notes in the database.

use super::cluster::Cluster;
use super::network::Node;
use leasehold_model::Address;
use leasehold_model::leader::Event;
use leasehold_model::timeline::ServerTimeline;
use leasehold_model::timeline::memory::TimelineMemory;
use leasehold_model::timeline::switchover::{ManagerList, ManagerNote, RunId};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const PROCESSES: usize = 3;

#[derive(Debug, Clone, Hash)]
pub struct Memories {
    pub of: [TimelineMemory; PROCESSES],
    /// The notes on the primary.
    notes: BTreeMap<Address, Option<ManagerNote>>,
    restarts: u64,
    /// The processes that have started since the last promotion. The proof of a switchover assumes that they do not
    /// lead on the former primary.
    pub are_new: [bool; PROCESSES],
}

fn address(process: usize) -> Address {
    Address::new(format!("{process}.manager:1")).expect("a valid address")
}

impl Memories {
    pub fn new() -> Self {
        Self {
            of: std::array::from_fn(|process| TimelineMemory::new(address(process), RunId(0))),
            notes: (0..PROCESSES).map(|process| (address(process), None)).collect(),
            restarts: 0,
            are_new: [false; PROCESSES],
        }
    }

    pub fn list(&self, server: ServerTimeline) -> ManagerList {
        ManagerList { server, notes: self.notes.clone() }
    }
}

impl Cluster {
    /// `process` reads the notes on the primary, and writes its own.
    pub fn exchange_notes(&mut self, process: usize) {
        let Some(memories) = &mut self.memories else { return };
        let server = self.store.server();
        let list = memories.list(server);
        memories.of[process].read(self.network.clock(Node::Leader), &list);
        memories.notes.insert(address(process), Some(memories.of[process].note()));

        if self.managers[0].process == process {
            let list = Arc::new(memories.list(server));
            self.tell_leader(self.managers[0].id(), Event::ManagersListed(list));
        }
    }

    /// `process` keeps only what its state folder has. If it led on the primary, it does so again.
    pub fn restart_manager(&mut self, process: usize) {
        if self.managers.get(1).is_some_and(|former| former.process == process) {
            self.end_former_leader();
        }

        let Some(memories) = &mut self.memories else { return };
        let granted = memories.of[process].granted();
        memories.restarts += 1;
        memories.are_new[process] = true;
        memories.of[process] = TimelineMemory::new(address(process), RunId(memories.restarts));
        granted.into_iter().for_each(|timeline| memories.of[process].remember(timeline));

        if self.managers[0].process == process {
            self.elect(process);
        }
    }
}
