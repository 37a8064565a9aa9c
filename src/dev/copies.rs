//! Runs the user's application under `dev`. A *copy* is one process of the application.
//!
//! A developer may stop a copy at a breakpoint. It then keeps its shards, because `dev` keeps its lease alive.

use super::Setup;
use crate::cli::{Exit, Failure};
use crate::serve::bind;
use crate::unit::{Application, Children, Launch, Status, StopTimes};
use leasehold_actors::manager::ManagerHandle;
use leasehold_gateway::probe_service;
use leasehold_model::error::CallError;
use leasehold_model::unit::JoinOptions;
use leasehold_model::{Address, ExecutorName};
use leasehold_rpc::channel::Dialer;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// How often a copy's lease is extended. This is well within the shortest lease.
const VOUCH_EVERY: Duration = Duration::from_millis(250);

/// The application to run.
pub(crate) struct Program {
    pub command: Vec<OsString>,
    pub copies: usize,
    /// The database of its objects.
    pub store: String,
}

/// One process of the application.
pub(super) struct Copy {
    pub application: Application,
    dialer: Dialer,
}

/// Starts each copy on a free port.
pub(super) async fn start(
    setup: &Setup,
    options: &JoinOptions,
    manager: &ManagerHandle,
    dialer: &Dialer,
) -> Result<BTreeMap<ExecutorName, Copy>, Failure> {
    let Some(Program { command, copies, .. }) = &setup.program else { return Ok(BTreeMap::new()) };
    let children = Children::watch()?;

    // All listeners are open at once, so that the ports differ. They are closed before the copies start.
    let listeners =
        futures::future::try_join_all((0..*copies).map(|_| bind("the application", super::ANY_PORT))).await?;
    let addresses = Vec::from_iter(listeners.into_iter().map(|(_, address)| address));

    let mut started = BTreeMap::new();
    for (number, listen) in (1..).zip(addresses) {
        let name = super::executor_name(number);
        let launch = Launch {
            command: command.clone(),
            options: options.clone(),
            tokens: None,
            port: Some((listen, Address::new(listen.to_string())?)),
            debugged_as: Some(name.clone()),
            identity_folder: None,
            times: StopTimes::within(StopTimes::DEFAULT),
            hung_after: None,
            signals_group: false,
            runs_once: false,
            dialer: dialer.clone(),
            service: None,
            twins: None,
        };
        let application = Application::start(launch, &children)?;
        tokio::spawn(vouch(application.status(), manager.clone()));
        started.insert(name, Copy { application, dialer: dialer.clone() });
    }
    Ok(started)
}

/// Keeps an executor's lease alive for as long as it is connected, so also while a debugger has stopped it.
async fn vouch(status: watch::Receiver<Status>, manager: ManagerHandle) {
    while status.has_changed().is_ok() {
        let executor = status.borrow().report.as_ref().map(|report| report.member.executor);
        if let Some(executor) = executor {
            manager.vouch_for(executor).await;
        }
        sleep(VOUCH_EVERY).await;
    }
}

impl Copy {
    /// Kills the copy if it answers no probe. A copy that is paused at a breakpoint cannot stop in order, so `dev`
    /// would otherwise wait for its timeout after Ctrl-C.
    pub async fn kill_if_paused(&self) {
        let Some(member) = self.application.status().borrow().serving() else { return };
        if let Err(CallError::Unknown(why)) = probe_service(&self.dialer, &member).await {
            tracing::warn!(executor = %member.name, why, "it seems to stand at a breakpoint, and is killed");
            self.application.kill();
        }
    }

    /// Waits until the copy is ready. There is no deadline, since it may be paused at a breakpoint. Meanwhile the log
    /// says why it is not ready.
    pub async fn ready(&self, name: &ExecutorName) -> Result<(), Failure> {
        let mut status = self.application.status();
        let ready =
            status.wait_for(|it| it.last_exit.is_some() || it.not_ready().is_none()).await.map(|it| it.last_exit);
        match ready {
            Ok(None) => Ok(()),
            Ok(Some(exit)) => Err(Failure::new(Exit::Failed, format!("{name} ended before it was ready, with {exit}"))),
            Err(_) => self.application.ended().await,
        }
    }
}
