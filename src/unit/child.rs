//! Starts, signals and reaps child processes, also as process 1 of a container (U4).
//!
//! A child begins as `shard-manager exec-child`, which takes back what this process has changed, opens a session, and
//! becomes the command. In a session of its own, it reads a terminal but gets no Ctrl-C from it.

use super::processes::Processes;
use crate::cli::{Exit, Failure};
use leasehold_rpc::platform::Platform;
use rustix::fs::{Access, Mode, RawMode};
use rustix::io::Errno;
use rustix::process::{self, Pid, Resource, Rlimit, Signal, WaitOptions, WaitStatus};
use std::cell::RefCell;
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

/// How often processes that should end are looked for.
pub(super) const POLL: Duration = Duration::from_millis(50);
/// How long an orphan has between SIGTERM and SIGKILL, and how often SIGKILL is sent to what that orphans in turn.
const ORPHAN_GRACE: Duration = Duration::from_secs(2);
const MAX_KILLS: usize = 8;
/// SIGUSR1 and SIGUSR2 that may wait to be passed on.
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

    /// `exec-child`. It returns only if it fails.
    pub(crate) fn become_child(self) -> Failure {
        match process::setsid().map_err(io::Error::from).and_then(|_| Platform::current().end_with_parent()) {
            Ok(()) => self.exec([]),
            Err(error) => Failure::new(Exit::Failed, format!("cannot give the application a session: {error}")),
        }
    }

    /// Replaces this process by the command. It returns only if it fails.
    pub(crate) fn exec(self, variables: impl IntoIterator<Item = (&'static str, OsString)>) -> Failure {
        self.umask.map(|mask| process::umask(Mode::from_bits_truncate(mask)));
        let limit = process::getrlimit(Resource::Nofile);
        let lowered = Rlimit { current: self.open_files.or(limit.current), ..limit };
        let error = match process::setrlimit(Resource::Nofile, lowered) {
            Ok(()) => Command::new(&self.command[0]).args(&self.command[1..]).envs(variables).exec(),
            Err(error) => error.into(),
        };
        Failure::new(Exit::Failed, format!("cannot run {}: {error}", self.command[0].display()))
    }
}

/// Refuses a program that a restart would not find either.
pub(crate) fn find_program(program: &OsStr) -> Result<(), Failure> {
    let runs = |path: &Path| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok();
    let (is_found, place) = match std::env::var_os("PATH") {
        _ if program.as_encoded_bytes().contains(&b'/') => (runs(program.as_ref()), "there"),
        Some(path) => (std::env::split_paths(&path).any(|folder| runs(&folder.join(program))), "on PATH"),
        None => (true, ""),
    };
    let absent =
        || Failure::new(Exit::Usage, format!("cannot run {}: no executable file is {place}", program.display()));
    is_found.then_some(()).ok_or_else(absent)
}

/// A child, and the process group that it leads.
#[derive(Clone)]
pub(super) struct Child {
    pub pid: Pid,
    exit: Rc<SetOnce<ExitStatus>>,
}

impl Child {
    pub async fn exited(&self) -> ExitStatus {
        *self.exit.wait().await
    }

    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.exit.get().copied()
    }

    pub fn is_running(&self) -> bool {
        !self.exit.initialized()
    }

    pub fn signal_group(&self, signal: Signal) {
        // It has no group just after its start.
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
    if let Some(error) = process::kill_process(pid, signal).err().filter(|error| *error != Errno::SRCH) {
        tracing::warn!(pid = pid.as_raw_pid(), %error, "the application cannot be signalled");
    }
}

/// All children of this process, which must start none in another way. It lives on the main thread, because a child is told
/// when the thread that started it ends.
#[derive(Clone)]
pub(crate) struct Children {
    running: Rc<RefCell<HashMap<Pid, Child>>>,
    user_signals: broadcast::Sender<Signal>,
    /// The sessions of this process and of the children that it had at its start, such as a script's database proxy.
    foreign_sessions: Rc<[Option<Pid>]>,
}

impl Children {
    /// Begins to reap children and orphans, and to listen for SIGUSR1 and SIGUSR2.
    pub(crate) fn watch() -> Result<Self, Failure> {
        let failed = |error| Failure::new(Exit::Failed, format!("cannot watch child processes: {error}"));
        Platform::current().adopt_orphans().map_err(failed)?;
        let [ended, first, second] = [SignalKind::child(), SignalKind::user_defined1(), SignalKind::user_defined2()];
        let [ended, first, second] = [ended, first, second].map(|kind| signal(kind).map_err(failed));
        let (mut ended, mut first, mut second) = (ended?, first?, second?);
        let (all, pid) = (Processes::list(), process::getpid());
        let foreign_sessions = all.children(pid).chain(all.find(pid)).map(|it| it.session).collect();
        let children =
            Self { running: Rc::default(), user_signals: broadcast::Sender::new(MAX_SIGNALS), foreign_sessions };
        let own = children.clone();
        tokio::task::spawn_local(async move {
            loop {
                let passed_on = tokio::select! {
                    Some(()) = ended.recv() => None,
                    Some(()) = first.recv() => Some(Signal::USR1),
                    Some(()) = second.recv() => Some(Signal::USR2),
                    else => return,
                };
                own.reap();
                // Nobody listens between two lives of an application.
                passed_on.map(|signal| own.user_signals.send(signal));
            }
        });
        Ok(children)
    }

    /// Calls `pass_on` for each SIGUSR1 and SIGUSR2.
    pub(super) async fn on_user_signal(&self, pass_on: impl Fn(Signal)) -> Infallible {
        let mut signals = self.user_signals.subscribe();
        loop {
            // Signals that come too fast are merged, as the kernel does.
            signals.recv().await.into_iter().for_each(&pass_on);
        }
    }

    /// Ends what the stopped applications have left outside their groups. SIGKILL comes by `deadline`.
    pub(crate) async fn end_orphans(&self, deadline: Instant) {
        let orphans = || {
            let all = Processes::list();
            let own = all.children(process::getpid()).filter(|it| !self.foreign_sessions.contains(&it.session));
            Vec::from_iter(own.map(|it| it.pid))
        };
        orphans().into_iter().for_each(|pid| send(pid, Signal::TERM));
        let deadline = deadline.min(Instant::now() + ORPHAN_GRACE);
        while !orphans().is_empty() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        for left in std::iter::repeat_with(orphans).take(MAX_KILLS).take_while(|left| !left.is_empty()) {
            left.into_iter().for_each(|pid| send(pid, Signal::KILL));
            sleep(POLL).await;
        }
    }

    fn reap(&self) {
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
        let child = Child { pid, exit: Rc::default() };
        self.running.borrow_mut().insert(pid, child.clone());
        Ok(child)
    }
}
