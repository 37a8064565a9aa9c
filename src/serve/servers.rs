//! The servers of one process: how they start, report a failure and stop.

use crate::cli::{Exit, Failure};
use futures::FutureExt;
use std::fmt::Display;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Tasks on the runtime's workers that stop together. Dropping this tells them to stop and does not wait.
#[derive(Default)]
pub(super) struct Servers {
    stop: watch::Sender<bool>,
    /// Why callers cannot reach the process any more.
    pub(super) unreachable: watch::Sender<Option<Failure>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Servers {
    /// Turns true when the servers must stop.
    pub(super) fn stopping(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Resolves when the servers must stop.
    pub(super) fn shutdown(&self) -> impl Future<Output = ()> + Send + use<> {
        told(self.stopping())
    }

    /// Runs a server. If it fails, [`Self::failed`] resolves.
    pub(super) fn serve<E: Display + 'static>(
        &mut self,
        name: &'static str,
        server: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let unreachable = self.unreachable.clone();
        self.spawn(server.map(move |end| {
            if let Some(failure) = log_failure(name, end) {
                unreachable.send_replace(Some(failure));
            }
        }));
    }

    /// Runs a task that [`Self::close`] waits for.
    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(tokio::spawn(task));
    }

    /// Runs a check until the servers must stop. If it fails, [`Self::failed`] resolves.
    pub(super) fn end_on_failure(&mut self, check: impl Future<Output = Result<(), Failure>> + Send + 'static) {
        let unreachable = self.unreachable.clone();
        self.spawn_until_stop(async move {
            if let Err(failure) = check.await {
                unreachable.send_replace(Some(failure));
            }
        });
    }

    /// Runs a task that is dropped when the servers must stop.
    pub(super) fn spawn_until_stop(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.shutdown();
        self.spawn(async {
            tokio::select! {
                () = task => {}
                () = stop => {}
            }
        });
    }

    /// Resolves when callers cannot reach the process any more.
    pub(super) async fn failed(&self) -> Failure {
        let mut unreachable = self.unreachable.subscribe();
        let failure = unreachable.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.expect("the sender lives in `self`")
    }

    /// Stops the servers and waits for them.
    pub(super) async fn close(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            // A panic has been logged already. The other tasks still end in order.
            drop(task.await);
        }
    }
}

/// Logs and returns the failure of the server `name`, if it ended with one.
pub(super) fn log_failure(name: &str, end: Result<(), impl Display>) -> Option<Failure> {
    let error = end.err()?;
    tracing::error!(%error, "{name} is not served any more");
    Some(Failure::new(Exit::Failed, format!("{name} is not served any more: {error}")))
}

/// Resolves when `stopping` turns true, or its sender is gone.
pub(super) async fn told(mut stopping: watch::Receiver<bool>) {
    // An error means that the sender is gone.
    drop(stopping.wait_for(|stop| *stop).await);
}
