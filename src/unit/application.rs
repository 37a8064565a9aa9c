//! Keeps one application running (U4).

use super::child::Children;
use super::joining::Announcements;
use super::link::Link;
use super::signals::Recipients;
use super::watchdog::{self, HungAfter, Verdict, Watchdog};
use super::{ServiceCheck, Status, StopTimes};
use crate::cli::{Exit, Failure};
use futures::future::OptionFuture;
use leasehold_actors::extension::metrics_socket;
use leasehold_config::typed;
use leasehold_hold::unit_folders::UnitFolder;
use leasehold_model::backoff::doubled;
use leasehold_model::unit::{self, ExecutorOptions, JoinOptions};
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

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// An application that has run this long is started again after the first pause.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// After so many failures in a row, a restart waits while the database refuses the password.
const FAILURES_BEFORE_PASSWORD_CHECK: u32 = 2;
/// That wait is bounded, because the application may need no database.
const LONGEST_PASSWORD_WAIT: Duration = Duration::from_secs(120);
const PASSWORD_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The log says after this long why an application is not ready, and then again after each [`REPEAT_EVERY`].
const EXPLAIN_AFTER: Duration = Duration::from_secs(8);
const REPEAT_EVERY: Duration = Duration::from_secs(30);
/// The variable by which the packages find their holder.
const HOLDER_VARIABLE: &str = "LEASEHOLD_EXECUTOR";

/// What to run, and what to tell it.
pub(crate) struct Launch {
    pub command: Vec<OsString>,
    /// Without those of an executor.
    pub options: JoinOptions,
    /// Where it listens, and where others dial it. `None` for a worker.
    pub port: Option<(SocketAddr, Address)>,
    /// Under `dev`: its executor's name. Its lease then outlasts a breakpoint.
    pub debugged_as: Option<ExecutorName>,
    /// Keeps its identity file for the next unit. Without one, that file is temporary.
    pub identity_folder: Option<UnitFolder>,
    pub times: StopTimes,
    /// `None` if silence means nothing, as under `dev`.
    pub hung_after: Option<HungAfter>,
    /// Whether a stop signals its whole process group at once.
    pub signals_group: bool,
    /// Whether it is left alone once it has ended.
    pub runs_once: bool,
    /// Reaches its port.
    pub dialer: Dialer,
    pub service: Option<ServiceCheck>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Run,
    /// SIGKILL, and no restart until the next `Run`.
    Kill,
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
    /// Starts it, on the main thread.
    pub(crate) fn start(mut launch: Launch, children: &Children) -> Result<Self, Failure> {
        let failed = |error| Failure::new(Exit::Failed, format!("cannot make a temporary folder: {error}"));
        let folder = tempfile::Builder::new().prefix("leasehold-").tempdir().map_err(failed)?;
        let (socket, (status, watched)) = (folder.path().join("unit.sock"), watch::channel(Status::default()));
        let variables = Variables::new(&mut launch, folder.path(), &socket);
        let Launch { command, times, hung_after, signals_group, runs_once, dialer, service, port, .. } = launch;
        let announcements = Announcements::listen(&socket, status.clone())?;
        let database = service.as_ref().map(|it| Arc::clone(&it.values));
        let link = port.map(|_| Link::listen(&socket, status.clone(), dialer, service)).transpose()?;
        let ((orders, ordered), ended) = (watch::channel(Order::Run), Arc::new(SetOnce::new()));
        let supervisor = Supervisor {
            command,
            variables,
            times,
            hung_after,
            signals_group,
            runs_once,
            database,
            children: children.clone(),
            status,
            orders: ordered,
        };
        let (own, own_orders) = (Arc::clone(&ended), orders.clone());
        tokio::task::spawn_local(
            async move { own.set(supervisor.run_beside(link, announcements, own_orders).await).ok() },
        );
        Ok(Self { metrics_socket: metrics_socket(&socket), status: watched, orders, ended, _folder: folder })
    }

    pub(crate) fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Ends it as a crash would, and leaves it so.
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

    /// Resolves when it has stopped for good, with the cause unless that was [`Self::stop`] or its only run.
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

/// U1: all that `join()` and a server need.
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

    /// The identity folder may have been removed since the last start, and that must not fail this one.
    fn for_next_start(&self) -> Result<Vec<(&'static str, OsString)>, Failure> {
        let mut options = self.options.clone();
        if let Some((executor, folder)) = options.executor.as_mut().zip(self.identity_folder.as_ref()) {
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

/// The variables of any process that reaches the cluster with `options`. Its holder is of this release.
pub(crate) fn worker_variables(options: &JoinOptions) -> Result<Vec<(&'static str, OsString)>, Failure> {
    let options = serde_json::to_string(options)
        .map_err(|error| Failure::new(Exit::BadConfiguration, format!("{}: {error}", unit::VARIABLE)))?;
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("shard-executor"));
    let holder = beside.filter(|holder| holder.is_file() && typed::variable_os(HOLDER_VARIABLE).is_none());
    Ok([(unit::VARIABLE, options.into())].into_iter().chain(holder.map(|it| (HOLDER_VARIABLE, it.into()))).collect())
}

async fn wait_while_refused(database: &ClusterValues) {
    while database.refuses_password().await {
        sleep(PASSWORD_CHECK_EVERY).await;
    }
}

struct Supervisor {
    command: Vec<OsString>,
    variables: Variables,
    times: StopTimes,
    hung_after: Option<HungAfter>,
    signals_group: bool,
    runs_once: bool,
    /// `None` under `dev`.
    database: Option<Arc<ClusterValues>>,
    children: Children,
    status: watch::Sender<Status>,
    orders: watch::Receiver<Order>,
}

impl Supervisor {
    /// A worker has no `link`.
    async fn run_beside(
        self,
        link: Option<Link>,
        announcements: Announcements,
        orders: watch::Sender<Order>,
    ) -> Result<(), Failure> {
        let Some(link) = link else { return self.run().await };
        let (refusal, status) = (SetOnce::new(), self.status.clone());
        let refuse = |failure| {
            refusal.set(failure).ok();
            orders.send_replace(Order::Stop);
        };
        tokio::select! {
            end = self.run() => end.and(refusal.get().cloned().map_or(Ok(()), Err)),
            never = link.serve(refuse) => match never {},
            never = announcements.serve() => match never {},
            never = explain_waits(status) => match never {},
        }
    }

    async fn run(self) -> Result<(), Failure> {
        if self.runs_once {
            return self.run_once().await.map(drop);
        }
        let mut failures = 0;
        while self.order(|order| order != Order::Kill).await == Order::Run {
            let began = Instant::now();
            if self.run_once().await? {
                failures = if began.elapsed() >= STABLE_AFTER { 0 } else { failures };
                let pause = doubled(FIRST_PAUSE, failures, LONGEST_PAUSE);
                failures = failures.saturating_add(1);
                tracing::info!(?pause, "the application is started again");
                tokio::select! {
                    () = self.wait_for_restart(pause, failures) => {}
                    _ = self.order(|order| order != Order::Run) => {}
                }
            }
        }
        Ok(())
    }

    /// Each new process logs in at once, because it knows of no earlier refusal. The unit's own logins are paced.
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

    async fn order(&self, wanted: impl Fn(Order) -> bool) -> Order {
        self.orders.clone().wait_for(|order| wanted(*order)).await.map_or(Order::Stop, |order| *order)
    }

    /// Returns whether the child has ended by itself, or was hung.
    async fn run_once(&self) -> Result<bool, Failure> {
        let child = self.children.spawn(&self.command, &self.variables.for_next_start()?);
        let child =
            child.map_err(|error| Failure::new(Exit::Failed, format!("cannot start the application: {error}")))?;
        let (pid, processes) = (child.pid.as_raw_pid(), Recipients { child, status: self.status.subscribe() });
        tracing::info!(pid, "the application is started");
        self.status.send_modify(|it| {
            (it.is_running, it.is_silent, it.heartbeat) = (true, false, None);
            (it.has_announced, it.has_listened, it.is_aside) = (false, false, false);
        });
        let life = async {
            let (order, exit) = tokio::select! {
                exit = processes.child.exited() => (Order::Stop, Some(exit)),
                () = self.refuses_to_step_aside() => (Order::Stop, None),
                order = self.order(|order| order != Order::Run) => (order, None),
                never = self.kill_when_hung(&processes) => match never {},
            };
            self.status.send_modify(|status| (status.is_running, status.last_exit) = (false, exit));
            exit.inspect(|exit| match self.runs_once && exit.success() {
                true => tracing::info!(pid, "the application is done"),
                false => tracing::error!(pid, %exit, "the application has ended"),
            });
            self.end(&processes, order).await;
            if self.runs_once {
                self.status.send_modify(|status| status.last_exit = processes.child.exit_status());
            }
            exit.is_some()
        };
        let keep_fresh = OptionFuture::from(self.variables.identity_folder.as_ref().map(UnitFolder::keep_fresh));
        tokio::select! {
            has_crashed = life => Ok(has_crashed),
            Some(never) = keep_fresh => match never {},
            never = self.children.on_user_signal(|signal| processes.pass_on(signal)) => match never {},
        }
    }

    /// An executor of 0.1.4 gives up its shards only by leaving.
    async fn refuses_to_step_aside(&self) {
        let refuses = |status: &Status| status.is_aside && status.report.as_ref().is_some_and(|it| !it.takes_orders);
        self.status.subscribe().wait_for(refuses).await.expect("the sender lives in `self`");
        tracing::warn!("the application is restarted, so that it gives up its shards");
    }

    /// SIGKILL lets nothing end in order, so the work and the loads that were running count as crashed.
    async fn kill_when_hung(&self, processes: &Recipients) -> Infallible {
        let Some(mut watchdog) = self.hung_after.map(Watchdog::new) else { return std::future::pending().await };
        let (pid, mut verdict) = (processes.child.pid.as_raw_pid(), Verdict::Fine);
        while verdict != Verdict::Kill {
            let began = Instant::now();
            sleep(watchdog::STEP).await;
            if self.status.borrow().has_listened {
                watchdog.note_listening();
            }
            verdict = watchdog.step(began.elapsed(), self.status.borrow().heartbeat);
            let is_silent = verdict != Verdict::Fine;
            self.status.send_if_modified(|status| std::mem::replace(&mut status.is_silent, is_silent) != is_silent);
        }
        tracing::error!(pid, silent = ?watchdog.silence, "the application is hung, and is killed; see --hung-after");
        processes.signal_all(Signal::KILL);
        std::future::pending().await
    }

    /// The holder of a Python or Node.js application is in no group of ours, and hands the shards over after a crash.
    async fn end(&self, processes: &Recipients, order: Order) {
        let left = async {
            match (order == Order::Kill, self.signals_group) {
                (true, _) => processes.signal_all(Signal::KILL),
                (false, true) => processes.signal_all(Signal::TERM),
                (false, false) => processes.terminate().await,
            }
            processes.gone().await;
        };
        if timeout(self.times.kill, left).await.is_err() {
            tracing::warn!(
                waited = ?self.times.kill,
                "the application has not ended, and is killed; shorten its drain and grace, or raise --stop-within"
            );
        }
    }
}

/// Notes when the application turns ready, and logs why it is not if that lasts.
async fn explain_waits(sender: watch::Sender<Status>) -> Infallible {
    let mut status = sender.subscribe();
    loop {
        let mut patience = EXPLAIN_AFTER;
        while timeout(patience, status.wait_for(|status| status.not_ready().is_none())).await.is_err() {
            status.borrow().not_ready().inspect(|why| tracing::warn!("not ready: {why}"));
            patience = REPEAT_EVERY;
        }
        tracing::info!("the application is ready");
        sender.send_modify(|status| status.was_ready = true);
        status.wait_for(|status| status.is_running && status.not_ready().is_some()).await.ok();
    }
}
