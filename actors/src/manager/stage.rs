//! Where the actors of a leadership run: on the election's thread, or on another one so that they delay no keepalive.

use super::handle::ManagerHandle;
use super::leadership::{LeadershipParts, Outcome};
use crate::supervision::Failure;
use leasehold_persistence::cluster::Error as StoreError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// Starts the actors of leaderships. Cheap to clone.
#[derive(Clone)]
pub struct Stage(Option<mpsc::Sender<Opening>>);

/// A leadership that an election has won, and whose actors run.
pub(super) struct RunningTerm {
    pub handle: ManagerHandle,
    pub outcome: JoinHandle<Outcome>,
}

/// Why a leadership did not start.
pub(super) enum NotStarted {
    /// The state was not loaded.
    Store(StoreError),
    /// An actor panicked as it was built.
    Actor(Failure),
}

/// A leadership to be started.
struct Opening {
    parts: LeadershipParts,
    reply: oneshot::Sender<Result<Unclaimed, NotStarted>>,
}

/// A leadership that has started. Dropping this ends it, unless the election has taken it out first.
struct Unclaimed(Option<RunningTerm>);

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if let Some(term) = self.0.take() {
            term.handle.abandon("nobody waited for it any more when it was ready".to_owned());
        }
    }
}

impl Stage {
    /// Runs the actors on the election's own `LocalSet`.
    #[must_use]
    pub const fn beside_the_election() -> Self {
        Self(None)
    }

    /// Runs the actors on the current `LocalSet`, even if the election runs on another thread. This works for as long
    /// as the election lives.
    #[must_use]
    pub fn on_this_thread() -> Self {
        // A process has one leadership at a time.
        let (openings, mut asked) = mpsc::channel::<Opening>(1);
        actix::spawn(async move {
            while let Some(opening) = asked.recv().await {
                opening.open().await;
            }
        });
        Self(Some(openings))
    }

    /// Loads the state and starts the actors. If the future is dropped early, nothing is left running.
    pub(super) async fn start(self, parts: LeadershipParts) -> Result<RunningTerm, NotStarted> {
        let Some(openings) = self.0 else { return start_here(parts).await };

        let gone =
            || NotStarted::Store(StoreError::Unavailable("the thread of the manager's actors is gone".to_owned()));
        let (reply, started) = oneshot::channel();
        openings.send(Opening { parts, reply }).await.map_err(|_| gone())?;
        let mut unclaimed = started.await.map_err(|_| gone())??;
        unclaimed.0.take().ok_or_else(gone)
    }
}

async fn start_here(parts: LeadershipParts) -> Result<RunningTerm, NotStarted> {
    let state = parts.load().await.map_err(NotStarted::Store)?;
    let started = parts.start_actors(state).map_err(NotStarted::Actor)?;
    Ok(RunningTerm { handle: parts.handle(started.access), outcome: started.outcome })
}

impl Opening {
    async fn open(self) {
        let Self { parts, mut reply } = self;
        let started = tokio::select! {
            started = start_here(parts) => started,
            // The election has stopped waiting, so cancel the load.
            () = reply.closed() => return,
        };
        // If the election has stopped waiting, the `Unclaimed` is dropped, which ends the leadership.
        let _ = reply.send(started.map(|term| Unclaimed(Some(term))));
    }
}
