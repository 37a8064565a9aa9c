//! Turns the commits of one object into a stream of its states, for watchers in the owner's process.

use crate::cache::InUse;
use crate::{Error, lock};
use futures::stream::{self, BoxStream, StreamExt};
use leasehold_objects_storage::Row;
use std::any::Any;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

/// How long a watcher waits before it loads its object again.
pub(crate) const RELOAD_PAUSE: Duration = Duration::from_millis(200);
/// If an object has more watchers than this, the `Pacer` wakes them one at a time after each change.
pub(crate) const MAX_UNPACED: usize = 16;

/// Wakes watchers one at a time, so that other tasks do not queue behind thousands of them. A slow watcher delays no
/// other.
pub(crate) struct Pacer {
    /// The channel needs no bound, because each watcher is in it once at most.
    waiting: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl Pacer {
    /// Starts the pacer's task, which ends when the pacer is dropped.
    pub fn start() -> Self {
        let (waiting, mut queue) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
        tokio::spawn(async move {
            while let Some(watcher) = queue.recv().await {
                if watcher.send(()).is_ok() {
                    tokio::task::yield_now().await;
                }
            }
        });
        Self { waiting }
    }

    pub async fn wait(&self) {
        let (wake, woken) = oneshot::channel();
        // Both fail only when the runtime ends.
        self.waiting.send(wake).ok();
        woken.await.ok();
    }
}

/// The last state that was decoded for the watchers of one object, with its row. It is dropped with the last watcher.
#[derive(Default)]
pub(crate) struct SharedState(Mutex<Option<(Row, Arc<dyn Any + Send + Sync>)>>);

impl SharedState {
    pub fn of<T: Any + Send + Sync>(
        &self,
        row: &Row,
        decode: impl FnOnce() -> Result<T, Error>,
    ) -> Result<Arc<T>, Error> {
        let mut last = lock(&self.0);
        let known = last.as_ref().filter(|(known, _)| known == row);
        if let Some(state) = known.and_then(|(_, state)| Arc::clone(state).downcast().ok()) {
            return Ok(state);
        }

        let state = Arc::new(decode()?);
        *last = Some((row.clone(), state.clone()));
        Ok(state)
    }
}

/// Streams the result of `view` for the row, now and after each change, until the shard begins to leave.
pub(crate) fn follow<V: Send + 'static>(
    object: InUse,
    view: impl Fn(&InUse, &Row) -> Result<V, Error> + Send + Sync + 'static,
) -> BoxStream<'static, Result<V, Error>> {
    let mut rows = object.subscribe();
    rows.mark_changed();
    let views = stream::try_unfold((object, rows, view), |(object, mut rows, view)| async move {
        let row = tokio::select! {
            biased;
            () = object.lease.ending() => None,
            row = object.lease.guard(next_row(&object, &mut rows)) => row.ok().transpose()?,
        };
        let Some(row) = row else { return Ok::<_, Error>(None) };
        let value = view(&object, &row)?;
        Ok(Some((value, (object, rows, view))))
    });
    views.boxed()
}

/// Waits for the next committed row. After a commit with an unknown outcome, or a restore of the database, the row must
/// be loaded again first.
async fn next_row(object: &InUse, rows: &mut watch::Receiver<Option<Row>>) -> Result<Row, Error> {
    rows.changed().await.expect("the object is the sender");
    loop {
        if object.watchers() > MAX_UNPACED {
            object.pacer().wait().await;
        }
        if let Some(row) = rows.borrow_and_update().clone() {
            return Ok(row);
        }
        match object.row().await {
            Err(Error::StoreUnavailable(_) | Error::Overloaded(_) | Error::TurnCancelled(_)) => {
                sleep(RELOAD_PAUSE).await
            }
            loaded => drop(loaded?),
        }
    }
}
