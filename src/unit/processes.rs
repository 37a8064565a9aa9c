//! The processes of this machine, as Linux shows them in `/proc`. Elsewhere there seem to be none.

use leasehold_rpc::platform::Platform;
use rustix::process::{Pid, Signal, getpid};
use std::fs;

/// The kernel's flag `PF_FORKNOEXEC`.
const FORKED_WITHOUT_EXEC: u32 = 0x40;

/// One that has not ended. An id is `None` if it belongs to another PID namespace.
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
    fn parse(stat: &str) -> Option<Self> {
        let ((pid, name), fields) = stat.rsplit_once(") ").and_then(|(it, rest)| Some((it.split_once(" (")?, rest)))?;
        let fields = Vec::from_iter(fields.split(' '));
        let [state, parent, group, session, _, _, flags, ..] = fields[..] else { return None };
        let [pid, parent, group, session] = [pid, parent, group, session].map(|id| pid_of(id.parse().ok()?));
        let handlers = fields.get(31)?.parse().ok()?;
        let is_fork = flags.parse::<u32>().ok()? & FORKED_WITHOUT_EXEC != 0;
        (state != "Z").then_some(Self { pid: pid?, parent, group, session, name: name.to_owned(), is_fork, handlers })
    }

    pub const fn handles(&self, signal: Signal) -> bool {
        self.handlers >> (signal.as_raw() - 1) & 1 == 1
    }
}

pub(super) fn pid_of(number: u32) -> Option<Pid> {
    Pid::from_raw(number.try_into().ok()?)
}

/// All at one moment.
pub(super) struct Processes(Vec<Process>);

impl Processes {
    pub fn list() -> Self {
        let read = |id: &str| Process::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{id}/stat")).ok()?));
        // The `/proc` of another PID namespace has other ids.
        if Platform::current() == Platform::Portable || read("self").is_none_or(|own| own.pid != getpid()) {
            return Self(Vec::new());
        }
        let names =
            fs::read_dir("/proc").into_iter().flatten().filter_map(|it| it.ok()?.file_name().into_string().ok());
        Self(names.filter(|name| name.parse::<u32>().is_ok()).filter_map(|id| read(&id)).collect())
    }

    pub fn find(&self, pid: Pid) -> Option<&Process> {
        self.0.iter().find(|it| it.pid == pid)
    }

    pub fn children(&self, parent: Pid) -> impl Iterator<Item = &Process> {
        self.0.iter().filter(move |it| it.parent == Some(parent))
    }

    /// Whether its parent, unless that is this process, has another child of the same name.
    pub fn has_sibling(&self, pid: Pid) -> bool {
        let Some(Process { parent: Some(parent), name, .. }) = self.find(pid) else { return false };
        *parent != getpid() && self.children(*parent).any(|it| it.pid != pid && it.name == *name)
    }

    /// `top` if it handles `signal`, or else the nearest descendants that do.
    pub fn first_to_handle(&self, top: &Process, signal: Signal) -> Vec<Pid> {
        if top.handles(signal) {
            return vec![top.pid];
        }
        self.children(top.pid).flat_map(|child| self.first_to_handle(child, signal)).collect()
    }
}
