//! Starts, signals and reaps child processes. That includes orphans, because a unit may be process 1 of a container.
//!
//! A child begins as `shard-manager exec-child`. That restores the umask and the limit of open files that the unit was
//! started with, opens a new session, and replaces itself by the user's command. In a session of its own, the command can
//! read a terminal but gets no Ctrl-C from it.

use super::processes::Processes;
use crate::cli::{Exit, Failure};
use leasehold_rpc::platform::{MainThread, Platform};
use rustix::fs::{Access, Mode, RawMode};
use rustix::io::Errno;
use rustix::process::{self, Pid, Resource, Rlimit, Signal, WaitOptions, WaitStatus};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{SetOnce, broadcast};
use tokio::time::{Instant, sleep};

/// How often a wait for processes checks whether they have ended.
pub(super) const POLL: Duration = Duration::from_millis(50);
/// How long an orphan has between SIGTERM and SIGKILL.
const ORPHAN_GRACE: Duration = Duration::from_secs(2);
/// The most rounds of SIGKILL. Killing an orphan makes orphans of its children, which the next round finds.
const MAX_KILLS: usize = 8;
/// The most SIGUSR1 and SIGUSR2 signals that may wait to be passed on.
const MAX_SIGNALS: usize = 16;

/// What this process was started with and has changed since, and a command that gets it back.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Inherited {
    #[arg(long)]
    umask: Option<RawMode>,
    #[arg(long)]
    open_files: Option<u64>,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Inherited {
    pub(crate) fn by(command: Vec<OsString>) -> Self {
        Self { umask: crate::cli::first_umask(), open_files: crate::open_files::first_limit(), command }
    }

    fn arguments(self) -> Vec<OsString> {
        let umask = self.umask.map(|mask| format!("--umask={mask}"));
        let options = umask.into_iter().chain(self.open_files.map(|limit| format!("--open-files={limit}")));
        options.chain(["--".to_owned()]).map(OsString::from).chain(self.command).collect()
    }

    /// Carries out `exec-child`: opens a session, and becomes the command. It returns only if it fails.
    pub(crate) fn become_child(self) -> Failure {
        match process::setsid().map_err(io::Error::from).and_then(|_| Platform::current().end_with_parent()) {
            Ok(()) => self.exec([]),
            Err(error) => Failure::new(Exit::Failed, format!("cannot give the application a session: {error}")),
        }
    }

    /// Replaces this process by the command. It returns only if it fails.
    pub(crate) fn exec(self, variables: impl IntoIterator<Item = (&'static str, OsString)>) -> Failure {
        if let Some(mask) = self.umask {
            process::umask(Mode::from_bits_truncate(mask));
        }

        let limit = process::getrlimit(Resource::Nofile);
        let lowered = Rlimit { current: self.open_files.or(limit.current), ..limit };
        let error = match process::setrlimit(Resource::Nofile, lowered) {
            Ok(()) => Command::new(&self.command[0]).args(&self.command[1..]).envs(variables).exec(),
            Err(error) => error.into(),
        };
        Failure::new(Exit::Failed, format!("cannot run {}: {error}", self.command[0].display()))
    }
}

/// Fails if `program` is not an executable file. No restart would mend that, so the unit refuses to start.
pub(crate) fn find_program(program: &OsStr) -> Result<(), Failure> {
    let is_executable = |path: &Path| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok();
    let not_found = |place: &str| {
        Failure::new(Exit::Usage, format!("cannot run {}: no executable file is {place}", program.display()))
    };

    if program.as_encoded_bytes().contains(&b'/') {
        return if is_executable(program.as_ref()) { Ok(()) } else { Err(not_found("there")) };
    }

    let Some(path) = std::env::var_os("PATH") else { return Ok(()) };
    let is_on_path = std::env::split_paths(&path).any(|folder| is_executable(&folder.join(program)));
    if is_on_path { Ok(()) } else { Err(not_found("on PATH")) }
}

/// A child, and the process group that it leads.
#[derive(Clone)]
pub(super) struct Child {
    pub pid: Pid,
    exit: Rc<SetOnce<ExitStatus>>,
    is_ended_by_main_thread: Rc<Cell<bool>>,
}

impl Child {
    pub async fn exited(&self) -> ExitStatus {
        *self.exit.wait().await
    }

    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.exit.get().copied()
    }

    /// Whether the child is known to have ended by a fault or an exit of its main thread.
    pub fn is_ended_by_main_thread(&self) -> bool {
        self.is_ended_by_main_thread.get()
    }

    pub fn is_running(&self) -> bool {
        !self.exit.initialized()
    }

    pub fn signal_group(&self, signal: Signal) {
        // Just after its start, the child does not lead a group yet.
        if process::kill_process_group(self.pid, signal).is_err() && self.is_running() {
            send(self.pid, signal);
        }
    }

    /// Waits until no process of the group is left.
    pub async fn gone(&self) {
        self.exited().await;
        while process::test_kill_process_group(self.pid).is_ok() {
            sleep(POLL).await;
        }
    }
}

/// Signals one process, unless it has just ended.
pub(super) fn send(pid: Pid, signal: Signal) {
    if let Err(error) = process::kill_process(pid, signal)
        && error != Errno::SRCH
    {
        tracing::warn!(pid = pid.as_raw_pid(), %error, "the application cannot be signalled");
    }
}

/// All children of this process. It reaps every child, so the process must start none in another way.
///
/// It lives on the main thread, because a child gets SIGTERM when the thread that started it ends.
#[derive(Clone)]
pub(crate) struct Children {
    running: Rc<RefCell<HashMap<Pid, Child>>>,
    user_signals: broadcast::Sender<Signal>,
    /// The Unix sessions of this process and of the children that it already had at its start. Such a child may be a
    /// database proxy that a wrapper script has started. Processes in these sessions are not the application's, so a
    /// stop leaves them alone.
    foreign_sessions: Rc<[Option<Pid>]>,
}

impl Children {
    /// Begins to reap children and orphans, and to listen for SIGUSR1 and SIGUSR2.
    pub(crate) fn watch() -> Result<Self, Failure> {
        let failed = |error| Failure::new(Exit::Failed, format!("cannot watch child processes: {error}"));
        Platform::current().adopt_orphans().map_err(failed)?;
        let mut child_ended = signal(SignalKind::child()).map_err(failed)?;
        let mut usr1 = signal(SignalKind::user_defined1()).map_err(failed)?;
        let mut usr2 = signal(SignalKind::user_defined2()).map_err(failed)?;

        let all = Processes::list();
        let own_pid = process::getpid();
        let foreign_sessions = all.children(own_pid).chain(all.find(own_pid)).map(|it| it.session).collect();
        let children =
            Self { running: Rc::default(), user_signals: broadcast::Sender::new(MAX_SIGNALS), foreign_sessions };

        let reaper = children.clone();
        tokio::task::spawn_local(async move {
            loop {
                let user_signal = tokio::select! {
                    Some(()) = child_ended.recv() => None,
                    Some(()) = usr1.recv() => Some(Signal::USR1),
                    Some(()) = usr2.recv() => Some(Signal::USR2),
                    else => return,
                };
                reaper.reap();
                if let Some(signal) = user_signal {
                    // Between two lives of the application there is no receiver, and the signal is dropped.
                    reaper.user_signals.send(signal).ok();
                }
            }
        });
        Ok(children)
    }

    /// Calls `pass_on` for each SIGUSR1 and SIGUSR2.
    pub(super) async fn on_user_signal(&self, pass_on: impl Fn(Signal)) -> Infallible {
        let mut signals = self.user_signals.subscribe();
        loop {
            // An error means that signals came too fast and some were lost. The kernel merges signals too.
            if let Ok(signal) = signals.recv().await {
                pass_on(signal);
            }
        }
    }

    /// Ends the processes that the stopped applications have left behind outside their process groups. They get SIGTERM
    /// first, and SIGKILL at `deadline` at the latest.
    pub(crate) async fn end_orphans(&self, deadline: Instant) {
        for pid in self.orphans() {
            send(pid, Signal::TERM);
        }

        let deadline = deadline.min(Instant::now() + ORPHAN_GRACE);
        while !self.orphans().is_empty() && Instant::now() < deadline {
            sleep(POLL).await;
        }

        for _ in 0..MAX_KILLS {
            let orphans = self.orphans();
            if orphans.is_empty() {
                return;
            }
            for pid in orphans {
                send(pid, Signal::KILL);
            }
            sleep(POLL).await;
        }
    }

    /// The children of this process that stem from an application. Once the applications have stopped, all are orphans.
    fn orphans(&self) -> Vec<Pid> {
        let all = Processes::list();
        let own = all.children(process::getpid()).filter(|it| !self.foreign_sessions.contains(&it.session));
        Vec::from_iter(own.map(|it| it.pid))
    }

    fn reap(&self) {
        // The kernel forgets which thread has ended a process when that is reaped.
        for child in self.running.borrow().values() {
            child.is_ended_by_main_thread.set(MainThread::of(child.pid).has_ended_process());
        }

        // The only error is that no child is left.
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
            if let Some(child) = self.running.borrow_mut().remove(&pid) {
                child.exit.set(ExitStatus::from_raw(WaitStatus::as_raw(status))).ok();
            }
        }
    }

    /// Starts `command` with our standard input and output.
    pub(super) fn spawn(&self, command: &[OsString], variables: &[(&str, OsString)]) -> io::Result<Child> {
        let mut launcher = Command::new(Platform::current().own_program()?);
        launcher.arg0("shard-manager").arg("exec-child").args(Inherited::by(command.to_vec()).arguments());
        let pid = Pid::from_child(&launcher.envs(variables.iter().cloned()).spawn()?);

        let child = Child { pid, exit: Rc::default(), is_ended_by_main_thread: Rc::default() };
        self.running.borrow_mut().insert(pid, child.clone());
        Ok(child)
    }
}
