//! Lists the processes of this machine from Linux's `/proc`, so that a unit can find those of its application.
//!
//! On other systems the list is empty.

use leasehold_rpc::platform::Platform;
use procfs_core::FromRead;
use procfs_core::process::{Stat, StatFlags};
use rustix::process::{Pid, Signal, getpid};
use std::fs;

/// A process that has not ended. An id is `None` if it belongs to another PID namespace.
pub(super) struct Process {
    pub pid: Pid,
    pub parent: Option<Pid>,
    pub group: Option<Pid>,
    pub session: Option<Pid>,
    pub name: String,
    /// Whether it still runs the program that it was forked from, whatever its name.
    pub is_fork: bool,
    /// A bit for each signal that it has a handler for.
    handlers: u64,
}

impl Process {
    /// Reads the process `id`, which is a number or `self`. Returns `None` for a zombie.
    fn read(id: &str) -> Option<Self> {
        let stat = Stat::from_file(format!("/proc/{id}/stat")).ok()?;
        if stat.state == 'Z' {
            return None;
        }

        // The ids of a process that is being removed can be negative.
        let pid = |id: i32| pid_of(id.try_into().ok()?);
        Some(Self {
            pid: pid(stat.pid)?,
            parent: pid(stat.ppid),
            group: pid(stat.pgrp),
            session: pid(stat.session),
            name: stat.comm,
            is_fork: StatFlags::from_bits_retain(stat.flags).contains(StatFlags::PF_FORKNOEXEC),
            handlers: stat.sigcatch,
        })
    }

    pub const fn handles(&self, signal: Signal) -> bool {
        self.handlers >> (signal.as_raw() - 1) & 1 == 1
    }
}

pub(super) fn pid_of(number: u32) -> Option<Pid> {
    Pid::from_raw(number.try_into().ok()?)
}

/// A snapshot of all processes.
pub(super) struct Processes(Vec<Process>);

impl Processes {
    pub fn list() -> Self {
        // A `/proc` that belongs to another PID namespace is useless, because its ids are not ours.
        if Platform::current() == Platform::Portable || Process::read("self").is_none_or(|own| own.pid != getpid()) {
            return Self(Vec::new());
        }

        let names =
            fs::read_dir("/proc").into_iter().flatten().filter_map(|it| it.ok()?.file_name().into_string().ok());
        Self(names.filter(|name| name.parse::<u32>().is_ok()).filter_map(|id| Process::read(&id)).collect())
    }

    pub fn find(&self, pid: Pid) -> Option<&Process> {
        self.0.iter().find(|it| it.pid == pid)
    }

    pub fn children(&self, parent: Pid) -> impl Iterator<Item = &Process> {
        self.0.iter().filter(move |it| it.parent == Some(parent))
    }

    /// Whether the parent of `pid` has another child of the same name. The unit's own children do not count as siblings.
    pub fn has_sibling(&self, pid: Pid) -> bool {
        let Some(Process { parent: Some(parent), name, .. }) = self.find(pid) else { return false };
        *parent != getpid() && self.children(*parent).any(|it| it.pid != pid && it.name == *name)
    }

    /// Returns `top` if it has a handler for `signal`. Otherwise returns its nearest descendants that have one.
    pub fn first_to_handle(&self, top: &Process, signal: Signal) -> Vec<Pid> {
        if top.handles(signal) {
            return vec![top.pid];
        }
        self.children(top.pid).flat_map(|child| self.first_to_handle(child, signal)).collect()
    }
}
