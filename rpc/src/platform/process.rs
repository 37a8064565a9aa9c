//! Tells whether a process that was noted earlier may still run, how it uses the cores, and which thread has ended it.
//!
//! A PID alone cannot tell, because the kernel gives PIDs out again. It reuses the ids of PID namespaces
//! too, so a restarted container often has the same namespace and the same PIDs as before. The start time
//! tells such processes apart.

use super::Platform;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::time::Duration;

/// The unit of processor time in `/proc`, whatever the kernel's own clock.
const TICK_MS: u64 = 10;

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
    /// How many threads are on a core, or wait for one.
    runnable_threads: u32,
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

/// What a process has had of the cores since the last look at it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoreUse {
    /// The processor time of all its threads.
    pub computed: Duration,
    /// How many of its threads are on a core now, or wait for one. That includes those which a cgroup throttles.
    pub runnable_threads: u32,
}

/// Looks again and again at how one process uses the cores.
#[derive(Debug)]
pub struct CoreMeter {
    process: ProcessId,
    /// The processor time of the process at the last look.
    ticks: u64,
}

impl CoreMeter {
    /// The first look covers the whole life of `process`.
    #[must_use]
    pub const fn new(process: ProcessId) -> Self {
        Self { process, ticks: 0 }
    }

    /// `None` if the process has no [`activity`](ProcessId::activity). The calling thread does not count as runnable.
    pub fn look(&mut self) -> Option<CoreUse> {
        let activity = self.process.activity()?;
        let ticks = activity.main_thread + activity.other_threads;
        let earlier = std::mem::replace(&mut self.ticks, ticks);

        let calling_thread = u32::from(self.process.pid == std::process::id());
        Some(CoreUse {
            computed: Duration::from_millis(ticks.saturating_sub(earlier) * TICK_MS),
            runnable_threads: activity.runnable_threads.saturating_sub(calling_thread),
        })
    }
}

/// The main thread of a process. Its file in `/proc` is kept open, because there may be only a moment to read it.
#[derive(Debug)]
pub struct MainThread(Option<File>);

impl MainThread {
    /// That of the process that has `pid` now.
    #[must_use]
    pub fn of(pid: Pid) -> Self {
        match (Platform::current(), pid) {
            #[cfg(target_os = "linux")]
            (Platform::Linux, pid) => Self(linux::open_stat(pid)),
            (Platform::Portable, _) => Self(None),
        }
    }

    /// Whether this thread is known to have ended its process, by a fault or an exit. That is known only on Linux, and
    /// only until the process is reaped.
    #[must_use]
    pub fn has_ended_process(&self) -> bool {
        match &self.0 {
            #[cfg(target_os = "linux")]
            Some(stat) => linux::has_ended_by_itself(stat),
            _ => false,
        }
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
    use procfs_core::FromRead;
    use procfs_core::process::{Stat, StatFlags};
    use rustix::io::Errno;
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    use std::fs::{self, File};
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::FileExt;
    use std::path::Path;

    /// More than a file `stat` has.
    const STAT_BYTES: usize = 2048;

    /// `None` if `/proc` does not show the process.
    pub(super) fn state(pid: Pid) -> Option<State> {
        match number_in_proc(pid) {
            Ok(number) => read_state(&number?),
            // The PID now belongs to a thread of another process.
            Err(Errno::INVAL | Errno::NOENT) => Some(State::Ended),
            Err(_) => None,
        }
    }

    /// The name of the process's folder in `/proc`.
    fn number_in_proc(pid: Pid) -> Result<Option<String>, Errno> {
        let Ok(own_number) = fs::read_link("/proc/self") else { return Ok(None) };
        if own_number == Path::new(&std::process::id().to_string()) {
            return Ok(Some(pid.as_raw_nonzero().to_string()));
        }

        // This /proc belongs to an outer PID namespace, in which the process has another number.
        let handle = pidfd_open(pid, PidfdFlags::empty())?;
        let details = fs::read_to_string(format!("/proc/self/fdinfo/{}", handle.as_raw_fd())).unwrap_or_default();
        let number = details.lines().find_map(|line| line.strip_prefix("Pid:"));
        Ok(number.map(|number| number.trim().to_owned()))
    }

    pub(super) fn open_stat(pid: Pid) -> Option<File> {
        let number = number_in_proc(pid).ok()??;
        File::open(format!("/proc/{number}/task/{number}/stat")).ok()
    }

    pub(super) fn has_ended_by_itself(stat: &File) -> bool {
        let mut bytes = [0; STAT_BYTES];
        let Ok(length) = stat.read_at(&mut bytes, 0) else { return false };
        let Ok(thread) = Stat::from_read(&bytes[..length]) else { return false };

        // A thread is signalled if a signal ends it, as the exit or the fault of any other thread does.
        let has_exited = has_flag(&thread, StatFlags::PF_EXITING) && !has_flag(&thread, StatFlags::PF_SIGNALED);
        // Only the thread that takes a fault's signal gets this flag, also if no core file is written.
        has_exited || has_flag(&thread, StatFlags::PF_DUMPCORE)
    }

    fn read_state(number: &str) -> Option<State> {
        let folder = Path::new("/proc").join(number);
        let main = Stat::from_file(folder.join("stat")).ok()?;

        // The main thread can be a zombie while others run on.
        for entry in fs::read_dir(folder.join("task")).ok()? {
            match fs::read(entry.ok()?.path().join("stat")) {
                Ok(stat) if has_ended(&Stat::from_read(stat.as_slice()).ok()?) => {}
                Ok(_) => {
                    return Some(State::Running {
                        start_time: main.starttime,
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
    fn activity(folder: &Path, number: &str, process: &Stat) -> Option<Activity> {
        let main = Stat::from_file(folder.join("task").join(number).join("stat")).ok()?;
        let main_thread = main.utime + main.stime;
        let other_threads = (process.utime + process.stime).saturating_sub(main_thread);

        // A thread may end while the others are read.
        let entries = fs::read_dir(folder.join("task")).ok()?.flatten();
        let threads = entries.flat_map(|it| Stat::from_file(it.path().join("stat")));
        let runnable_threads = threads.map(|thread| u32::from(thread.state == 'R')).sum();

        matches!(main.state, 'R' | 'S').then_some(Activity { main_thread, other_threads, runnable_threads })
    }

    /// The kernel marks a thread as exiting before it closes the files of its process.
    fn has_ended(thread: &Stat) -> bool {
        matches!(thread.state, 'Z' | 'X') || has_flag(thread, StatFlags::PF_EXITING)
    }

    /// `Stat::flags` would fail on a flag of a newer kernel.
    fn has_flag(thread: &Stat, flag: StatFlags) -> bool {
        StatFlags::from_bits_retain(thread.flags).contains(flag)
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
    fn c10_a_thread_that_computes_is_runnable_and_one_that_sleeps_is_not() {
        let mut child = python("print('ready'); input()\nwhile True: pass");
        let mut meter = CoreMeter::new(ProcessId::of(child.id()));
        let mut await_look = |is_wanted: fn(CoreUse) -> bool| {
            let began = std::time::Instant::now();
            while !meter.look().is_some_and(is_wanted) {
                assert!(began.elapsed() < Duration::from_secs(60));
            }
        };

        await_look(|it| it.runnable_threads == 0 && it.computed.is_zero());
        writeln!(child.stdin.as_mut().unwrap()).unwrap();
        await_look(|it| it.runnable_threads == 1 && !it.computed.is_zero());
        end(child);
    }

    #[test]
    fn c10_the_main_thread_has_ended_a_process_only_by_its_own_fault_or_exit() {
        for (act, expected) in [
            ("fault()", true),
            ("os.abort()", true),
            ("os._exit(3)", true),
            ("beside(fault)", false),
            ("beside(os.abort)", false),
            ("beside(os._exit, 3)", false),
            ("os.kill(os.getpid(), 9)", false),
        ] {
            let mut child = python(&format!(
                "import ctypes, os, resource, threading, time
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
def fault(): ctypes.CDLL(None).strlen(None)
def beside(act, *args): threading.Thread(target=act, args=args, daemon=True).start()
beside(time.sleep, 600)
print('ready'); input(); {act}; time.sleep(600)"
            ));
            let pid = Pid::from_child(&child);
            let main_thread = MainThread::of(pid);
            assert!(!main_thread.has_ended_process());

            writeln!(child.stdin.as_mut().unwrap()).unwrap();
            waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
            assert_eq!(main_thread.has_ended_process(), expected, "{act}");

            child.wait().unwrap();
            assert!(!main_thread.has_ended_process());
        }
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
