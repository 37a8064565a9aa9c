//! Starts, signals and reaps child processes, also as process 1 of a container (U4).
//!
//! A child begins as `shard-manager exec-child`, which takes back what this process has changed, opens a session, and
//! becomes the command. In a session of its own, it reads a terminal but gets no Ctrl-C from it.

use crate::cli::{Exit, Failure};
use leasehold_rpc::platform::Platform;
use rustix::fs::{Access, Mode, RawMode};
use rustix::process::{self, Pid, Resource, Rlimit, Signal, WaitOptions, WaitStatus};
use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::SetOnce;
use tokio::time::sleep;

/// How often a process group that should end is looked for.
const GROUP_POLL: Duration = Duration::from_millis(20);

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

    /// Signals the whole group, since a shell or `npm start` does not pass a signal on.
    pub fn signal_group(&self, signal: Signal) {
        // It has no group just after its start.
        if process::kill_process_group(self.pid, signal).is_err() {
            self.signal(signal);
        }
    }

    fn signal(&self, signal: Signal) {
        if !self.exit.initialized()
            && let Err(error) = process::kill_process(self.pid, signal)
        {
            tracing::warn!(pid = self.pid.as_raw_pid(), %error, "the application cannot be signalled");
        }
    }

    /// Waits until no process of the group is left.
    pub async fn gone(&self) {
        self.exited().await;
        while process::test_kill_process_group(self.pid).is_ok() {
            sleep(GROUP_POLL).await;
        }
    }
}

/// Kills what is left of a child's group, so that a forced stop leaves nothing behind.
pub(super) struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if !self.0.exit.initialized() || process::test_kill_process_group(self.0.pid).is_ok() {
            self.0.signal_group(Signal::KILL);
        }
    }
}

/// All children of this process, which must start none in another way. It lives on the main thread, because a child is told
/// when the thread that started it ends.
#[derive(Clone)]
pub(crate) struct Children(Rc<RefCell<HashMap<Pid, Child>>>);

impl Children {
    /// Begins to reap children and orphans, and to pass SIGUSR1 and SIGUSR2 on.
    pub(crate) fn watch() -> Result<Self, Failure> {
        let failed = |error| Failure::new(Exit::Failed, format!("cannot watch child processes: {error}"));
        Platform::current().adopt_orphans().map_err(failed)?;
        let [ended, first, second] = [SignalKind::child(), SignalKind::user_defined1(), SignalKind::user_defined2()];
        let [ended, first, second] = [ended, first, second].map(|kind| signal(kind).map_err(failed));
        let (mut ended, mut first, mut second, children) = (ended?, first?, second?, Self(Rc::default()));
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
                passed_on.inspect(|signal| own.0.borrow().values().for_each(|child| child.signal(*signal)));
            }
        });
        Ok(children)
    }

    fn reap(&self) {
        // The only error is that no child is left.
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
            if let Some(child) = self.0.borrow_mut().remove(&pid) {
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
        self.0.borrow_mut().insert(pid, child.clone());
        Ok(child)
    }
}
