//! A child process that ends with its owner.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io;
use std::mem;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::process::{self, Child, Command, ExitStatus};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long a process may take to stand still.
const STOPPING: Duration = Duration::from_secs(10);
/// Below those that the kernel hands out by itself (from 32768), and those of `tests/testbed/ports.py` (from 20000).
const PORTS: Range<u16> = 10_000..20_000;

/// A child that is killed when this is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    name: String,
}

impl Process {
    /// Starts `command`; `name` is how it is told of in failures.
    ///
    /// # Panics
    /// When the program cannot be started: it is missing, which is a failure, never a skip.
    #[must_use]
    pub fn start(name: impl Into<String>, command: &mut Command) -> Self {
        let name = name.into();
        match command.spawn() {
            Ok(child) => Self { child, name },
            Err(error) => panic!("{name}: cannot start {}: {error}", command.get_program().display()),
        }
    }

    /// Its process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn id(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends `signal`: `Signal::STOP`, `Signal::CONT`, `Signal::TERM`, `Signal::INT`. After a stop no thread of it runs any more.
    ///
    /// # Panics
    /// When the process has ended and was waited for.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.id(), signal).unwrap_or_else(|error| panic!("{}: {error}", self.name));
        if signal == Signal::STOP {
            // Threads on another core may run on for a while.
            wait_until(&format!("{} stands still", self.name), STOPPING, || self.stands_still());
        }
    }

    fn stands_still(&self) -> bool {
        let Ok(tasks) = fs::read_dir(format!("/proc/{}/task", self.pid())) else { return true };
        let stats = tasks.filter_map(Result::ok).map(|task| fs::read_to_string(task.path().join("stat")));
        // PID (NAME) STATE …: the name may hold anything.
        stats
            .filter_map(Result::ok)
            .all(|stat| stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with(['T', 'Z'])))
    }

    /// `SIGKILL`, and waits for its end.
    pub fn kill(&mut self) {
        // An error means that it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// How it ended, if it has.
    ///
    /// # Errors
    /// What the system said.
    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The children of a process with one thread. None if it has ended.
pub(crate) fn children(parent: Pid) -> Vec<Pid> {
    let parent = parent.as_raw_nonzero();
    let listed = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
    listed.split_whitespace().filter_map(|it| Pid::from_raw(it.parse().ok()?)).collect()
}

/// A port of the loopback on which nobody listens. Nobody else is given it as long as this process lives: neither by this function, in
/// whatever process, nor by the kernel.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn free_port() -> u16 {
    // Another place for each process: what the last one left behind may still be ending.
    let start = process::id() as usize % PORTS.len();
    let mut ports = PORTS.cycle().skip(start).take(PORTS.len());
    let free = ports.find(|port| {
        // Servers listen for TCP: the same number for UDP tells other callers that it is taken, until this process ends.
        let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, *port)) else { return false };
        let is_free = TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
        if is_free {
            mem::forget(reservation);
        }
        is_free
    });
    free.expect("a free port")
}

/// Asks until `ready` says yes; `what` is told when it does not within `patience`.
///
/// # Panics
/// When `patience` has passed.
pub fn wait_until(what: &str, patience: Duration, mut ready: impl FnMut() -> bool) {
    let until = Instant::now() + patience;
    loop {
        let asked = Instant::now();
        if ready() {
            return;
        }
        assert!(Instant::now() < until, "{what}: not within {patience:?}");
        // A check that starts a process is costly, so it is repeated less often.
        sleep((asked.elapsed() * 2).clamp(Duration::from_millis(20), Duration::from_millis(150)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_to_one_caller_and_never_by_the_kernel() {
        let ports: Vec<_> = (0..20).map(|_| free_port()).collect();
        for (at, port) in ports.iter().enumerate() {
            assert!(PORTS.contains(port) && !ports[..at].contains(port), "{ports:?}");
            TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).expect("its owner may listen on it");
        }
    }
}
