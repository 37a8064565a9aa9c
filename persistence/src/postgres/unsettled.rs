//! Writes that may still be committed although nobody waits for them any more: their sessions were lost, and have not ended.
//!
//! A commit that waits for a synchronous standby is the case that lasts. Until it ends nobody sees what it wrote, which must not be taken for its
//! absence (F7); and ending its session would show it to everybody, although a standby that takes over would not have it.

use super::backend::{Backend, Fate};
use super::pool::Lost;
use super::{Error, Pool, Server};
use leasehold_model::poison::abort_or_recover;
use std::collections::HashSet;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// How often it is looked whether a lost session has ended.
const LOOK_AGAIN_EVERY: Duration = Duration::from_secs(1);

/// A lost session, and the keys that it wrote.
type Writes<K> = (Lost, HashSet<K>);

/// See the module's documentation. `K` names what a write changes.
#[derive(Debug)]
pub(crate) struct Unsettled<K>(Mutex<Vec<Writes<K>>>);

impl<K: Eq + Hash + Send + 'static> Unsettled<K> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    /// Nothing is left half changed by a panic here.
    fn lost(&self) -> MutexGuard<'_, Vec<Writes<K>>> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    /// Keeps `keys` in mind, and the session's place among the others taken, until it has ended.
    pub fn watch(self: &Arc<Self>, server: &Arc<Server>, lost: Lost, keys: HashSet<K>) {
        let session = lost.backend;
        self.lost().push((lost, keys));
        tokio::spawn(watched(Arc::downgrade(self), Arc::clone(server), session));
    }

    fn writer_of(&self, key: &K) -> Option<Backend> {
        self.lost().iter().find(|(_, keys)| keys.contains(key)).map(|(lost, _)| lost.backend)
    }

    fn ended(&self, session: Backend) {
        self.lost().retain(|(lost, _)| lost.backend != session);
    }

    /// Makes sure that what is read of `key` from now on stays so, unless somebody writes anew.
    ///
    /// # Errors
    /// [`Error::Unavailable`] while an earlier write may still be committed.
    pub async fn settled(&self, key: &K, readers: &Pool, place: impl Fn() -> String) -> Result<(), Error> {
        while let Some(session) = self.writer_of(key) {
            let place = place();
            let mut lent = readers.lend().await?;
            let told = readers.server.bounded(session.end(lent.connection())).await;
            let _ = readers.give_back(lent, &told);
            match told.map_err(|failed| readers.server.unwritten(&place, &failed))? {
                Fate::Ended => self.ended(session),
                Fate::Ending | Fate::Committing => {
                    let what =
                        "an earlier write may still be committed; if a synchronous standby is away, it waits for that";
                    return Err(Error::Unavailable(format!("{place}: {what}")));
                }
            }
        }
        Ok(())
    }
}

/// Ends with the session, or with the store.
async fn watched<K: Eq + Hash + Send + 'static>(unsettled: Weak<Unsettled<K>>, server: Arc<Server>, session: Backend) {
    loop {
        tokio::time::sleep(LOOK_AGAIN_EVERY).await;
        let Some(unsettled) = unsettled.upgrade() else { return };
        let Ok(mut other) = server.connect_briefly().await else { continue };
        if matches!(server.bounded(session.end(&mut other.connection)).await, Ok(Fate::Ended)) {
            return unsettled.ended(session);
        }
    }
}
