//! Keeps one copy of the application running (U4).
//!
//! [`Application`] is the handle, which sends an [`Order`] to a [`Supervisor`] task. That task starts the child, kills it
//! when it hangs, and starts it again after a pause that grows with each failure. A failure that is blamed on a key's
//! work needs no pause, because that work will be held.

use super::child::Children;
use super::exits::{Source, end_of};
use super::folder::{Socket, restore_folder};
use super::joining::Announcements;
use super::link::Link;
use super::signals::Recipients;
use super::watchdog::{self, HungAfter, Verdict, Watchdog};
use super::{ServiceCheck, Status, StopTimes, TwinCheck};
use crate::cli::{Exit, Failure};
use crate::up::secret::TokenFiles;
use futures::future::OptionFuture;
use leasehold_actors::extension::metrics_socket;
use leasehold_config::typed;
use leasehold_hold::unit_folders::UnitFolder;
use leasehold_model::backoff::doubled;
use leasehold_model::unit::{self, End, ExecutorOptions, JoinOptions, announcement_socket};
use leasehold_model::{Address, ExecutorName};
use leasehold_persistence::election::ClusterValues;
use leasehold_rpc::channel::Dialer;
use rustix::process::Signal;
use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep, timeout};

/// Tells the application the database of its objects, in which it finds its own tables.
const STORE_VARIABLE: &str = "LEASEHOLD_STORE";
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// Once an application has run this long, its earlier failures no longer lengthen the pause before a restart.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// After so many failures in a row, a restart waits while the database refuses the password.
const FAILURES_BEFORE_PASSWORD_CHECK: u32 = 2;
/// The longest wait for the password to be accepted. There is a limit because the application may need no database.
const LONGEST_PASSWORD_WAIT: Duration = Duration::from_secs(120);
const PASSWORD_CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long the kill of a hung application waits until its strike is stored.
const STRIKE_PATIENCE: Duration = Duration::from_secs(4);
/// The log says after this long why an application is not ready, and then again after each [`REPEAT_EVERY`].
const EXPLAIN_AFTER: Duration = Duration::from_secs(8);
const REPEAT_EVERY: Duration = Duration::from_secs(30);
/// How often the unit tries a login while its application has not joined.
const TRY_LOGIN_EVERY: Duration = Duration::from_secs(4);
/// How often the temporary files are checked while the application runs.
const RESTORE_EVERY: Duration = Duration::from_secs(2);
/// The variable that tells the Python and Node.js packages which program to start as their *holder*: the helper process
/// that keeps the lease for them.
const HOLDER_VARIABLE: &str = "LEASEHOLD_EXECUTOR";

/// How to run one copy of the application.
pub(crate) struct Launch {
    pub command: Vec<OsString>,
    /// How the application reaches the cluster. The options of its executor are added later.
    pub options: JoinOptions,
    /// The unit's own token files, which `options` may name. `None` under `dev`.
    pub tokens: Option<Arc<TokenFiles>>,
    /// Where the application listens, and where others dial it. `None` for a worker.
    pub port: Option<(SocketAddr, Address)>,
    /// The executor's name, which is set only under `dev`. Setting it also turns on debugging mode, in which the
    /// executor keeps its lease while it is paused at a breakpoint.
    pub debugged_as: Option<ExecutorName>,
    /// Keeps the executor's identity file for the next run of the unit. Without a folder, that file is temporary.
    pub identity_folder: Option<UnitFolder>,
    pub times: StopTimes,
    /// `None` if the application never counts as hung, as under `dev`.
    pub hung_after: Option<HungAfter>,
    /// Whether a stop signals the application's whole process group at once.
    pub signals_group: bool,
    /// Whether the application is not started again after it has ended.
    pub runs_once: bool,
    /// Connects to the application's port.
    pub dialer: Dialer,
    /// Checks that the application is this cluster's service. `None` under `dev`, which admits any service.
    pub service: Option<ServiceCheck>,
    /// Delays a start while another unit has this one's address. `None` under `dev`, and for a worker.
    pub twins: Option<TwinCheck>,
}

/// What the [`Supervisor`] is told to do with the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Run,
    /// SIGKILL, and no restart until the next `Run`.
    Kill,
    /// SIGTERM, and no restart ever.
    Stop,
}

/// An application that is kept running. Dropping it begins its stop.
pub(crate) struct Application {
    pub metrics_socket: PathBuf,
    status: watch::Receiver<Status>,
    orders: watch::Sender<Order>,
    ended: Arc<SetOnce<Result<(), Failure>>>,
    _folder: TempDir,
}

impl Application {
    /// Starts the application. Call this on the main thread.
    pub(crate) fn start(mut launch: Launch, children: &Children) -> Result<Self, Failure> {
        let failed = |error| Failure::new(Exit::Failed, format!("cannot make a temporary folder: {error}"));
        let folder = tempfile::Builder::new().prefix("leasehold-").tempdir().map_err(failed)?;
        let socket = folder.path().join("unit.sock");
        let variables = Variables::new(&mut launch, folder.path(), &socket);
        let Launch { command, times, hung_after, signals_group, runs_once, dialer, service, port, tokens, .. } = launch;

        let (status, status_receiver) = watch::channel(Status::default());
        let mut files = TemporaryFiles { folder: folder.path().to_owned(), sockets: Vec::new(), tokens };
        let announcements = Announcements::new(files.listen(announcement_socket(&socket))?, status.clone());
        let database = service.as_ref().map(|service| Arc::clone(&service.values));
        let link = match port {
            Some(_) => Some(Link::new(files.listen(socket.clone())?, status.clone(), dialer, service)),
            None => None,
        };

        let (orders, orders_receiver) = watch::channel(Order::Run);
        let supervisor = Supervisor {
            command,
            variables,
            files,
            times,
            hung_after,
            signals_group,
            runs_once,
            database,
            twins: launch.twins,
            children: children.clone(),
            status,
            orders: orders_receiver,
        };
        let ended = Arc::new(SetOnce::new());
        tokio::task::spawn_local({
            let ended = Arc::clone(&ended);
            let orders = orders.clone();
            async move {
                let outcome = supervisor.run_with_sockets(link, announcements, orders).await;
                ended.set(outcome).ok();
            }
        });

        Ok(Self { metrics_socket: metrics_socket(&socket), status: status_receiver, orders, ended, _folder: folder })
    }

    pub(crate) fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Ends the application as a crash would. It stays down until [`Self::start_again`].
    pub(crate) fn kill(&self) {
        self.orders.send_replace(Order::Kill);
    }

    pub(crate) fn is_killed(&self) -> bool {
        *self.orders.borrow() == Order::Kill
    }

    /// Takes back [`Self::kill`].
    pub(crate) fn start_again(&self) {
        self.orders.send_replace(Order::Run);
    }

    /// Waits until the application has stopped for good. The result is `Ok` after [`Self::stop`] or after its only run.
    pub(crate) async fn ended(&self) -> Result<(), Failure> {
        self.ended.wait().await.clone()
    }

    /// Sends SIGTERM, and waits until its processes have ended and its executor has left, or they have been killed.
    pub(crate) async fn stop(&self) {
        self.orders.send_replace(Order::Stop);
        self.ended.wait().await;
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.orders.send_replace(Order::Stop);
    }
}

/// What the application needs in `TMPDIR` to join the cluster.
struct TemporaryFiles {
    /// The folder of the sockets.
    folder: PathBuf,
    sockets: Vec<Socket>,
    tokens: Option<Arc<TokenFiles>>,
}

impl TemporaryFiles {
    fn listen(&mut self, path: PathBuf) -> Result<Socket, Failure> {
        let socket = Socket::listen(path)?;
        self.sockets.push(socket.clone());
        Ok(socket)
    }

    /// Makes again whatever has been removed.
    fn restore(&self) -> Result<(), Failure> {
        restore_folder(&self.folder)?;
        for socket in &self.sockets {
            socket.restore()?;
        }
        self.tokens.as_deref().map_or(Ok(()), TokenFiles::restore)
    }
}

/// The application's environment variables: all that it needs to join the cluster and to listen.
struct Variables {
    options: JoinOptions,
    listen: Option<SocketAddr>,
    identity_folder: Option<UnitFolder>,
}

impl Variables {
    fn new(launch: &mut Launch, folder: &Path, socket: &Path) -> Self {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let executor = launch.port.as_ref().map(|(_, address)| ExecutorOptions {
            address: address.to_string(),
            name: launch.debugged_as.as_ref().map(ToString::to_string),
            identity_file: folder.join("identity"),
            grace_ms: millis(launch.times.grace),
            stop_drain_ms: millis(launch.times.drain),
            unit: socket.to_owned(),
            debugging: launch.debugged_as.is_some(),
        });
        Self {
            options: JoinOptions { executor, ..launch.options.clone() },
            listen: launch.port.as_ref().map(|(listen, _)| *listen),
            identity_folder: launch.identity_folder.take(),
        }
    }

    /// The variables for one start of the application.
    fn for_next_start(&self) -> Result<Vec<(&'static str, OsString)>, Failure> {
        let mut options = self.options.clone();

        // The identity folder may have been removed since the last start, and that must not fail this start.
        if let Some(executor) = &mut options.executor
            && let Some(folder) = &self.identity_folder
        {
            match folder.prepare() {
                Ok(file) => executor.identity_file = file,
                Err(error) => tracing::warn!(%error, "cannot keep the identity file; see --state-dir"),
            }
        }

        let mut variables = worker_variables(&options)?;
        if let Some(listen) = self.listen {
            variables.extend([("HOST", listen.ip().to_string().into()), ("PORT", listen.port().to_string().into())]);
        }
        Ok(variables)
    }
}

/// The variables of any process that reaches the cluster with `options`.
pub(crate) fn worker_variables(options: &JoinOptions) -> Result<Vec<(&'static str, OsString)>, Failure> {
    let join = serde_json::to_string(options)
        .map_err(|error| Failure::new(Exit::BadConfiguration, format!("{}: {error}", unit::VARIABLE)))?;
    let mut variables = vec![(unit::VARIABLE, OsString::from(join)), (STORE_VARIABLE, OsString::from(&options.store))];

    // Unless the user has chosen a holder, the packages use the one beside this program, which is of the same release.
    if let Ok(own_program) = std::env::current_exe() {
        let holder = own_program.with_file_name("shard-executor");
        if holder.is_file() && typed::variable_os(HOLDER_VARIABLE).is_none() {
            variables.push((HOLDER_VARIABLE, holder.into()));
        }
    }
    Ok(variables)
}

async fn wait_while_refused(database: &ClusterValues) {
    while database.refuses_password().await {
        sleep(PASSWORD_CHECK_EVERY).await;
    }
}

/// Starts, watches and ends the child process of one application. A *life* lasts from one start of the child to its
/// end.
struct Supervisor {
    command: Vec<OsString>,
    variables: Variables,
    files: TemporaryFiles,
    times: StopTimes,
    hung_after: Option<HungAfter>,
    signals_group: bool,
    runs_once: bool,
    /// `None` under `dev`.
    database: Option<Arc<ClusterValues>>,
    twins: Option<TwinCheck>,
    children: Children,
    status: watch::Sender<Status>,
    orders: watch::Receiver<Order>,
}

impl Supervisor {
    /// Runs the application, and meanwhile serves the sockets to which its executor connects. A worker has no `link`.
    async fn run_with_sockets(
        self,
        link: Option<Link>,
        announcements: Announcements,
        orders: watch::Sender<Order>,
    ) -> Result<(), Failure> {
        let Some(link) = link else { return self.run().await };

        // If the link refuses the application as another service, the application is stopped, and the refusal is the result.
        let refusal = SetOnce::new();
        let refuse = |failure| {
            refusal.set(failure).ok();
            orders.send_replace(Order::Stop);
        };

        let status = self.status.clone();
        let logins = OptionFuture::from(self.database.clone().map(|it| try_logins(it, status.clone())));
        tokio::select! {
            end = self.run() => match refusal.get().cloned() {
                Some(failure) if end.is_ok() => Err(failure),
                Some(_) | None => end,
            },
            never = link.serve(refuse) => match never {},
            never = announcements.serve() => match never {},
            never = explain_waits(status) => match never {},
            Some(never) = logins => match never {},
        }
    }

    /// Runs one life after the other, until the order is to stop.
    async fn run(self) -> Result<(), Failure> {
        if self.runs_once {
            self.run_one_life().await?;
            return Ok(());
        }

        let mut failures = 0;
        while self.wait_for_order(|order| order != Order::Kill).await == Order::Run {
            if let Some(twins) = &self.twins {
                tokio::select! {
                    () = twins.wait_for_address(&self.status) => {}
                    _ = self.wait_for_order(|order| order != Order::Run) => continue,
                }
            }

            let began = Instant::now();
            let has_crashed = self.run_one_life().await?;
            if !has_crashed {
                continue;
            }

            if began.elapsed() >= STABLE_AFTER {
                failures = 0;
            }
            let pause = if self.status.borrow().is_struck {
                Duration::ZERO
            } else {
                doubled(FIRST_PAUSE, failures, LONGEST_PAUSE)
            };

            tracing::info!(?pause, "the application is started again");
            let mut status = self.status.subscribe();
            tokio::select! {
                biased;
                // The strike for a crash may be reported only during the pause.
                _ = status.wait_for(|status| status.is_struck) => {}
                () = self.wait_for_restart(pause, failures.saturating_add(1)) => failures = failures.saturating_add(1),
                _ = self.wait_for_order(|order| order != Order::Run) => {}
            }
        }
        Ok(())
    }

    /// Waits for `pause`, and after repeated failures also while the database refuses the password.
    ///
    /// Each new process would try the refused password at once, because it knows of no earlier refusal. So the unit
    /// tests the password instead, because it limits the rate of its own logins.
    async fn wait_for_restart(&self, pause: Duration, failures: u32) {
        let pause = sleep(pause);
        if let Some(database) = &self.database
            && failures >= FAILURES_BEFORE_PASSWORD_CHECK
        {
            // A database that is only slow must not delay the restart.
            let is_refused = timeout(PASSWORD_CHECK_EVERY, database.refuses_password()).await;
            if is_refused.unwrap_or_else(|_| database.was_password_refused()) {
                tracing::warn!("the application's restart waits, because the database refuses the password");
                timeout(LONGEST_PASSWORD_WAIT, wait_while_refused(database)).await.ok();
            }
        }
        pause.await;
    }

    async fn wait_for_order(&self, wanted: impl Fn(Order) -> bool) -> Order {
        self.orders.clone().wait_for(|order| wanted(*order)).await.map_or(Order::Stop, |order| *order)
    }

    /// Starts the child, and waits until all its processes are gone. Returns whether it ended by itself or was killed as hung.
    async fn run_one_life(&self) -> Result<bool, Failure> {
        // If this fails, the unit ends. Its next run has new folders.
        self.files.restore()?;

        let child = self.children.spawn(&self.command, &self.variables.for_next_start()?);
        let child =
            child.map_err(|error| Failure::new(Exit::Failed, format!("cannot start the application: {error}")))?;
        let pid = child.pid.as_raw_pid();
        let processes = Recipients { child, status: self.status.subscribe() };
        tracing::info!(pid, "the application is started");

        self.status.send_modify(|status| {
            status.is_running = true;
            status.is_silent = false;
            status.is_struck = false;
            status.end = None;
            status.application = None;
            status.heartbeat = None;
            status.has_listened = false;
            status.is_aside = false;
        });

        let keep_fresh = OptionFuture::from(self.variables.identity_folder.as_ref().map(UnitFolder::keep_fresh));
        tokio::select! {
            has_crashed = self.watch_until_ended(&processes) => Ok(has_crashed),
            Some(never) = keep_fresh => match never {},
            never = self.children.on_user_signal(|signal| processes.pass_on(signal)) => match never {},
        }
    }

    /// Waits until the child exits or has to end, and then ends what is left. Returns whether the child had exited first.
    async fn watch_until_ended(&self, processes: &Recipients) -> bool {
        let (order, exit) = tokio::select! {
            exit = processes.child.exited() => (Order::Stop, Some(exit)),
            order = self.wait_for_order(|order| order != Order::Run) => (order, None),
            never = self.kill_when_hung(processes) => match never {},
            never = self.keep_files() => match never {},
        };
        let source = if self.status.borrow().application != Some(processes.child.pid) {
            Source::Wrapper
        } else if processes.child.is_ended_by_main_thread() {
            Source::MainThread
        } else {
            Source::Application
        };
        self.status.send_modify(|status| {
            status.is_running = false;
            status.last_exit = exit;
            status.end = status.end.or(exit.map(|exit| end_of(exit, source)));
        });

        if let Some(exit) = exit {
            let pid = processes.child.pid.as_raw_pid();
            if self.runs_once && exit.success() {
                tracing::info!(pid, "the application is done");
            } else {
                tracing::error!(pid, %exit, "the application has ended");
            }
        }

        self.end(processes, order).await;
        if self.runs_once {
            self.status.send_modify(|status| status.last_exit = processes.child.exit_status());
        }
        exit.is_some()
    }

    /// Restores the temporary files while the application runs, because it may join late or start a new holder.
    async fn keep_files(&self) -> Infallible {
        let mut has_failed = false;
        loop {
            sleep(RESTORE_EVERY).await;
            // A dropped `Application` has removed its folder on purpose.
            if *self.orders.borrow() == Order::Stop {
                continue;
            }

            let restored = self.files.restore();
            if let Err(failure) = &restored
                && !has_failed
            {
                tracing::warn!(%failure, "the unit's temporary files cannot be restored; trying again");
            }
            has_failed = restored.is_err();
        }
    }

    /// Watches the application's heartbeats, and kills it when it hangs.
    ///
    /// SIGKILL allows no cleanup, so the work that was running and the shards that were loading count as having
    /// crashed.
    async fn kill_when_hung(&self, processes: &Recipients) -> Infallible {
        let Some(mut watchdog) = self.hung_after.map(Watchdog::new) else { return std::future::pending().await };

        let mut verdict = Verdict::Fine;
        while verdict != Verdict::Kill {
            let began = Instant::now();
            sleep(watchdog::STEP).await;
            if self.status.borrow().has_listened {
                watchdog.note_listening();
            }
            watchdog.blame = self.status.borrow().blame();
            verdict = watchdog.step(began.elapsed(), self.status.borrow().heartbeat);

            let is_silent = verdict != Verdict::Fine;
            self.status.send_if_modified(|status| {
                let has_changed = status.is_silent != is_silent;
                status.is_silent = is_silent;
                has_changed
            });
        }

        let blocked_by = self.status.borrow().report.as_ref().and_then(|it| it.blocked_by.clone());

        // A Rust executor dies with its application, so it gets a moment to store which key's work is to blame.
        self.status.send_modify(|status| status.end = Some(End::Hung));
        let has_no_culprit = |status: &Status| !status.report.as_ref().is_some_and(|it| it.has_culprit);
        timeout(STRIKE_PATIENCE, self.status.subscribe().wait_for(has_no_culprit)).await.ok();

        let pid = processes.child.pid.as_raw_pid();
        let silent = watchdog.silence;
        tracing::error!(pid, ?silent, blocked_by, "the application is hung, and is killed; see --hung-after");
        processes.signal_all(Signal::KILL);
        std::future::pending().await
    }

    /// Signals the application's processes, and waits for them. Any that are still running afterwards are killed when
    /// `processes` is dropped.
    ///
    /// No signal reaches the holder of a Python or Node.js application, which is in another process group. So the holder can
    /// hand the shards over after a crash.
    async fn end(&self, processes: &Recipients, order: Order) {
        let all_gone = async {
            if order == Order::Kill {
                processes.signal_all(Signal::KILL);
            } else if self.signals_group {
                processes.signal_all(Signal::TERM);
            } else {
                processes.terminate().await;
            }
            processes.gone().await;
        };

        if timeout(self.times.kill, all_gone).await.is_err() {
            tracing::warn!(
                waited = ?self.times.kill,
                "the application has not ended, and is killed; shorten its drain and grace, or raise --stop-within"
            );
        }
    }
}

/// Finds out whether the database is why the application does not join. The application cannot tell the unit, because
/// it connects to the database first.
async fn try_logins(database: Arc<ClusterValues>, sender: watch::Sender<Status>) -> Infallible {
    let mut status = sender.subscribe();
    loop {
        let has_joined = timeout(TRY_LOGIN_EVERY, status.wait_for(|status| status.report.is_some())).await.is_ok();

        let obstacle = if has_joined { None } else { database.login_obstacle().await };
        sender.send_modify(|status| status.login_obstacle = obstacle);
        if has_joined {
            status.wait_for(|status| status.report.is_none()).await.ok();
        }
    }
}

/// Records each time that the application turns ready. While it stays unready for long, this logs the reason.
async fn explain_waits(sender: watch::Sender<Status>) -> Infallible {
    let mut status = sender.subscribe();
    loop {
        let mut patience = EXPLAIN_AFTER;
        while timeout(patience, status.wait_for(|status| status.not_ready().is_none())).await.is_err() {
            if let Some(why) = status.borrow().not_ready() {
                tracing::warn!("not ready: {why}");
            }
            patience = REPEAT_EVERY;
        }

        tracing::info!("the application is ready");
        sender.send_modify(|status| status.was_ready = true);
        status.wait_for(|status| status.is_running && status.not_ready().is_some()).await.ok();
    }
}
