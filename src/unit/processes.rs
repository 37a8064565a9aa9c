//! Lists the processes of this machine from Linux's `/proc`, so that a unit can find those of its application.
//!
//! On other systems the list is empty.

use leasehold_rpc::platform::Platform;
use rustix::process::{Pid, Signal, getpid};
use std::fs;

/// The kernel's flag `PF_FORKNOEXEC`.
const FORKED_WITHOUT_EXEC: u32 = 0x40;
/// The index of `sigcatch` among the fields that follow the name in `/proc/PID/stat`.
const SIGCATCH_FIELD: usize = 31;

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
    /// Parses `/proc/PID/stat`, which reads `PID (NAME) STATE PARENT …`. Returns `None` for a zombie.
    fn parse(stat: &str) -> Option<Self> {
        // The name may itself contain spaces and parentheses.
        let (pid_and_name, fields) = stat.rsplit_once(") ")?;
        let (pid, name) = pid_and_name.split_once(" (")?;
        let fields = Vec::from_iter(fields.split(' '));
        let [state, parent, group, session, _, _, flags, ..] = fields[..] else { return None };
        if state == "Z" {
            return None;
        }

        let parse_id = |id: &str| pid_of(id.parse().ok()?);
        Some(Self {
            pid: parse_id(pid)?,
            parent: parse_id(parent),
            group: parse_id(group),
            session: parse_id(session),
            name: name.to_owned(),
            is_fork: flags.parse::<u32>().ok()? & FORKED_WITHOUT_EXEC != 0,
            handlers: fields.get(SIGCATCH_FIELD)?.parse().ok()?,
        })
    }

    /// Reads the process `id`, which is a number or `self`.
    fn read(id: &str) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        Self::parse(&String::from_utf8_lossy(&stat))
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
