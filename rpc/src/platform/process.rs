//! Tells whether a process that was noted earlier may still run.
//!
//! A PID alone cannot tell, because the kernel gives PIDs out again. It reuses the ids of PID namespaces
//! too, so a restarted container often has the same namespace and the same PIDs as before. The start time
//! tells such processes apart.

use super::Platform;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

/// Identifies one process uniquely among all processes since the machine booted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct ProcessId {
    namespace: Option<String>,
    pid: u32,
    /// In clock ticks since the boot.
    start_time: Option<u64>,
}

/// A [`ProcessId`] is stored without the names of its fields, because an identity file has little room.
#[derive(Serialize, Deserialize)]
struct Stored(Option<String>, u32, Option<u64>);

impl From<Stored> for ProcessId {
    fn from(Stored(namespace, pid, start_time): Stored) -> Self {
        Self { namespace, pid, start_time }
    }
}

impl From<ProcessId> for Stored {
    fn from(process: ProcessId) -> Self {
        Self(process.namespace, process.pid, process.start_time)
    }
}

/// The processor time that a process has used so far, in clock ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Activity {
    main_thread: u64,
    other_threads: u64,
}

impl Activity {
    /// Whether other threads have computed more than the main thread since `earlier`.
    #[must_use]
    pub fn is_led_by_other_threads_since(self, earlier: Self) -> bool {
        // The kernel rounds each count by itself.
        const ROUNDING: u64 = 4;
        let main_thread = self.main_thread.saturating_sub(earlier.main_thread);
        let other_threads = self.other_threads.saturating_sub(earlier.other_threads);
        other_threads > main_thread + ROUNDING
    }
}

/// What the system says about a PID.
#[derive(Debug, PartialEq, Eq)]
enum State {
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    Running { start_time: u64, activity: Option<Activity> },
    /// No process has the PID, or the one that has it will never run again.
    Ended,
    /// Some process has the PID, and `/proc` does not show it.
    Hidden,
}

impl ProcessId {
    /// The process that has `pid` now, in the PID namespace of this process.
    #[must_use]
    pub fn of(pid: u32) -> Self {
        let platform = Platform::current();
        let start_time = match state(platform, pid) {
            State::Running { start_time, .. } => Some(start_time),
            State::Ended | State::Hidden => None,
        };
        Self { namespace: platform.pid_namespace(), pid, start_time }
    }

    /// Whether the process may still run in the PID namespace of this one. A frozen process may, and a zombie cannot.
    ///
    /// If the start time is unknown, any process with the same PID counts as this one. A process that was recorded in
    /// another PID namespace gives `false`, although it may still run there.
    #[must_use]
    pub fn may_run_here(&self) -> bool {
        let platform = Platform::current();
        if let (Some(recorded), Some(own)) = (&self.namespace, platform.pid_namespace())
            && *recorded != own
        {
            return false;
        }

        match state(platform, self.pid) {
            State::Running { start_time, .. } => self.start_time.is_none_or(|recorded| recorded == start_time),
            State::Ended => false,
            State::Hidden => true,
        }
    }

    /// `None` unless the process is known to compute or to wait in the ordinary way. It does neither while a signal or a
    /// debugger has stopped it, or while it waits for a disk.
    #[must_use]
    pub fn activity(&self) -> Option<Activity> {
        match state(Platform::current(), self.pid) {
            State::Running { activity, .. } => activity,
            State::Ended | State::Hidden => None,
        }
    }
}

fn state(platform: Platform, pid: u32) -> State {
    let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return State::Ended };
    let shown = match platform {
        #[cfg(target_os = "linux")]
        Platform::Linux => linux::state(pid),
        Platform::Portable => None,
    };

    // A missing entry in /proc proves nothing: the mount option `hidepid` also hides processes that exist.
    shown.unwrap_or_else(|| if test_kill_process(pid) == Err(Errno::SRCH) { State::Ended } else { State::Hidden })
}

#[cfg(target_os = "linux")]
mod linux {
    use super::{Activity, State};
    use rustix::io::Errno;
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    use std::fs;
    use std::os::fd::AsRawFd;
    use std::path::Path;

    /// `PF_EXITING`. The kernel sets this flag of a thread before it closes the files of its process.
    const EXITING: u64 = 4;

    /// `None` if `/proc` does not show the process.
    pub(super) fn state(pid: Pid) -> Option<State> {
        if fs::read_link("/proc/self").ok()? == Path::new(&std::process::id().to_string()) {
            return read_state(&pid.as_raw_nonzero().to_string());
        }

        // This /proc belongs to an outer PID namespace, in which the process has another number.
        let handle = match pidfd_open(pid, PidfdFlags::empty()) {
            // The PID now belongs to a thread of another process.
            Err(Errno::INVAL | Errno::NOENT) => return Some(State::Ended),
            opened => opened.ok()?,
        };
        let details = fs::read_to_string(format!("/proc/self/fdinfo/{}", handle.as_raw_fd())).ok()?;
        let number = details.lines().find_map(|line| line.strip_prefix("Pid:"))?;
        read_state(number.trim())
    }

    fn read_state(number: &str) -> Option<State> {
        let folder = Path::new("/proc").join(number);
        let main = Thread::parse(&fs::read(folder.join("stat")).ok()?)?;

        // The main thread can be a zombie while others run on.
        for entry in fs::read_dir(folder.join("task")).ok()? {
            match fs::read(entry.ok()?.path().join("stat")) {
                Ok(stat) if Thread::parse(&stat)?.has_ended => {}
                Ok(_) => {
                    return Some(State::Running {
                        start_time: main.start_time,
                        activity: activity(&folder, number, &main),
                    });
                }
                Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => {}
                Err(_) => return None,
            }
        }
        Some(State::Ended)
    }

    /// The file `stat` of a process describes its main thread, but has the processor time of all threads.
    fn activity(folder: &Path, number: &str, process: &Thread) -> Option<Activity> {
        let main = Thread::parse(&fs::read(folder.join("task").join(number).join("stat")).ok()?)?;
        let other_threads = process.ticks.saturating_sub(main.ticks);
        main.is_active.then_some(Activity { main_thread: main.ticks, other_threads })
    }

    struct Thread {
        has_ended: bool,
        is_active: bool,
        ticks: u64,
        start_time: u64,
    }

    impl Thread {
        /// Reads the fields 3, 9, 14, 15 and 22 of a file `stat`. Field 2 is the thread's name in brackets,
        /// and may hold any bytes.
        fn parse(stat: &[u8]) -> Option<Self> {
            let text = String::from_utf8_lossy(stat);
            let (_, after_name) = text.rsplit_once(')')?;
            let field = |number: usize| after_name.split_whitespace().nth(number - 3);

            let is_zombie = matches!(field(3)?, "Z" | "X");
            let count = |number: usize| field(number)?.parse::<u64>().ok();
            Some(Self {
                has_ended: is_zombie || count(9)? & EXITING != 0,
                is_active: matches!(field(3)?, "R" | "S"),
                ticks: count(14)? + count(15)?,
                start_time: count(22)?,
            })
        }
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use rustix::process::{Signal, WaitId, WaitIdOptions, kill_process, waitid};
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Child, Command, Stdio};

    /// Runs Python code, and waits until that has printed a line. The code ends when its input closes.
    fn python(code: &str) -> Child {
        let mut child =
            Command::new("python3").args(["-uc", code]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(child.stdout.as_mut().unwrap()).lines().next();
        assert_eq!(line.unwrap().unwrap(), "ready");
        child
    }

    fn end(mut child: Child) {
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn u16_a_frozen_process_may_run_and_a_zombie_cannot() {
        let child = python(r"open('/proc/self/comm', 'wb', 0).write(b'a) Z \xff'); print('ready'); input()");
        let process = ProcessId::of(child.id());
        let pid = Pid::from_child(&child);
        assert!(process.start_time.is_some() && process.activity().is_some());

        kill_process(pid, Signal::STOP).unwrap();
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED).unwrap();
        assert!(process.may_run_here() && process.activity().is_none());

        kill_process(pid, Signal::KILL).unwrap();
        waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert!(!process.may_run_here());
        assert_eq!(state(Platform::Portable, child.id()), State::Hidden, "without /proc, a zombie still counts");

        end(child);
        assert!(!process.may_run_here());
    }

    #[test]
    fn u16_a_process_may_run_after_its_main_thread_has_ended() {
        let child = python(
            "import ctypes, threading, time
def outlive_main():
    while ') Z ' not in open('/proc/self/stat').read(): time.sleep(0.01)
    print('ready')
    input()
threading.Thread(target=outlive_main).start()
ctypes.CDLL(None).pthread_exit(None)",
        );
        assert!(ProcessId::of(child.id()).may_run_here());
        end(child);
    }

    #[test]
    fn c10_activity_tells_which_thread_has_computed() {
        let mut child = python(
            "import threading, time
def compute():
    until = time.thread_time() + 0.2
    while time.thread_time() < until: pass
    print('done')
print('ready'); input(); compute(); input()
threading.Thread(target=compute).start(); input()",
        );
        let process = ProcessId::of(child.id());
        // A busy machine can make the process wait for its disk.
        let activity = || (0..10_000).find_map(|_| process.activity()).unwrap();
        let mut is_next_step_led_by_others = || {
            let before = activity();
            writeln!(child.stdin.as_mut().unwrap()).unwrap();
            BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
            activity().is_led_by_other_threads_since(before)
        };

        assert!(!is_next_step_led_by_others());
        assert!(is_next_step_led_by_others());
        end(child);
    }

    #[test]
    fn u16_the_same_pid_with_another_start_time_or_namespace_is_another_process() {
        let own = ProcessId::of(std::process::id());
        assert!(!ProcessId { start_time: Some(own.start_time.unwrap() + 1), ..own.clone() }.may_run_here());
        assert!(!ProcessId { namespace: Some("pid:[1]".to_owned()), ..own.clone() }.may_run_here());
        assert!(ProcessId { namespace: None, start_time: None, ..own }.may_run_here());
    }

    #[test]
    fn as_root_the_same_holds_with_the_proc_of_an_outer_namespace() {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork"]).arg(std::env::current_exe().unwrap()).arg("platform::process::tests::u16_");
        let printed = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert!(printed.contains("3 passed; 0 failed"), "{printed}");
    }
}
