//! Treats the copies of an application as one: starts and stops them together, and combines their statuses.
//!
//! A *copy* is one process of the application. A unit may run several, such as one for each core.

use super::{Application, Children, Launch, Status};
use crate::cli::Failure;
use futures::future::{join_all, try_join_all};
use leasehold_model::Address;
use leasehold_model::contact::CopyState;
use leasehold_model::message::Owner;
use rustix::process::Signal;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;

/// A unit's copies, each of which is restarted on its own. A unit without an application has none.
#[derive(Default)]
pub(crate) struct Copies(Vec<Application>);

impl Copies {
    pub(crate) fn start(launches: impl Iterator<Item = Launch>, children: &Children) -> Result<Self, Failure> {
        launches.map(|launch| Application::start(launch, children)).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn statuses(&self) -> Arc<Statuses> {
        Arc::new(Statuses::of(&self.0))
    }

    pub(crate) fn metrics_sockets(&self) -> Vec<PathBuf> {
        self.0.iter().map(|copy| copy.metrics_socket.clone()).collect()
    }

    /// Waits until all copies have stopped for good. Fails as soon as one of them cannot go on.
    pub(crate) async fn ended(&self) -> Result<(), Failure> {
        try_join_all(self.0.iter().map(Application::ended)).await.map(drop)
    }

    /// Stops all copies at once, so that none takes the shards of another.
    pub(crate) async fn stop(&self) {
        join_all(self.0.iter().map(Application::stop)).await;
    }
}

/// The current status of each copy.
pub(crate) struct Statuses {
    all: Vec<watch::Receiver<Status>>,
    /// Counts the calls of [`Self::next_serving`].
    turns: AtomicUsize,
    /// The index of the copy that [`Self::same_serving`] has chosen.
    chosen: AtomicUsize,
}

impl Statuses {
    pub(crate) fn of<'a>(copies: impl IntoIterator<Item = &'a Application>) -> Self {
        let all = copies.into_iter().map(Application::status).collect();
        Self { all, turns: AtomicUsize::new(0), chosen: AtomicUsize::new(0) }
    }

    /// Why the application is not ready, if it is not. Anybody may read the text.
    ///
    /// Every copy must have been ready once. After that, one ready copy is enough (U13).
    pub(crate) fn not_ready(&self) -> Option<String> {
        let is_one_ready = self.any(|status| status.not_ready().is_none());
        for (status, number) in self.all.iter().zip(1_usize..) {
            let status = status.borrow();
            if is_one_ready && status.was_ready {
                continue;
            }
            if let Some(why) = status.not_ready_in_public() {
                return Some(if self.all.len() > 1 { format!("copy {number}: {why}") } else { why });
            }
        }
        None
    }

    /// The exit code for `--once`, after the copies have stopped. It is the first non-zero code among the copies, or 0.
    /// A copy that a signal has ended counts as 128 plus the signal's number, as in a shell.
    pub(crate) fn exit_code(&self) -> i32 {
        const BY_SIGNAL: i32 = 128;
        let code = |status: &watch::Receiver<Status>| {
            let exit = status.borrow().last_exit;
            // A copy without an exit status has outlasted the stop, and was killed.
            let signal = exit.and_then(|it| it.signal()).unwrap_or(Signal::KILL.as_raw());
            exit.and_then(|it| it.code()).unwrap_or(BY_SIGNAL + signal)
        };
        self.all.iter().map(code).find(|code| *code != 0).unwrap_or(0)
    }

    pub(crate) fn copy_states(&self) -> Vec<CopyState> {
        self.all.iter().map(|status| status.borrow().copy_state()).collect()
    }

    /// The addresses of the executors to which a call of a copy has just failed.
    pub(crate) fn failed_calls(&self) -> Vec<Address> {
        let of_copy = |status: &Status| status.report.as_ref().map(|report| report.failed_calls.clone());
        self.all.iter().filter_map(|status| of_copy(&status.borrow())).flatten().collect()
    }

    pub(crate) fn any(&self, holds: impl Fn(&Status) -> bool) -> bool {
        self.all.iter().any(|status| holds(&status.borrow()))
    }

    /// The executor for the next request without a key. The copies that serve take turns.
    pub(crate) fn next_serving(&self) -> Option<Owner> {
        let serving = || self.all.iter().filter(|status| status.borrow().serves());
        let turn = self.turns.fetch_add(1, Ordering::Relaxed).checked_rem(serving().count())?;
        serving().nth(turn)?.borrow().serving()
    }

    /// The same executor for every request without a key, for as long as it serves.
    pub(crate) fn same_serving(&self) -> Option<Owner> {
        let chosen = self.chosen.load(Ordering::Relaxed);
        for index in (chosen..self.all.len()).chain(0..chosen) {
            if let Some(executor) = self.all[index].borrow().serving() {
                self.chosen.store(index, Ordering::Relaxed);
                return Some(executor);
            }
        }
        None
    }
}
