//! Tracks *unsettled* writes: those whose sessions were lost and have not ended, so that they may still be committed.
//!
//! This can last long if a commit waits for a synchronous replica. Until the wait ends, nobody sees what the commit
//! wrote, and a reader must not conclude that it was not written. Ending the session is no remedy: that would make the
//! write visible, although a replica that takes over would not have it.

use super::backend::{Backend, Fate};
use super::pool::Lost;
use super::{Error, Pool, Server};
use leasehold_model::poison::abort_or_recover;
use std::collections::HashSet;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// How often to check whether a lost session has ended.
const LOOK_AGAIN_EVERY: Duration = Duration::from_secs(1);

/// A lost session, and the keys that it wrote.
type Writes<K> = (Lost, HashSet<K>);

/// The lost sessions of one store, with the keys that they may still write.
#[derive(Debug)]
pub(crate) struct Unsettled<K>(Mutex<Vec<Writes<K>>>);

impl<K: Eq + Hash + Send + 'static> Unsettled<K> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    fn lost(&self) -> MutexGuard<'_, Vec<Writes<K>>> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    /// Watches a lost session until it has ended. Until then, its `keys` are unsettled. If the session still holds its
    /// permit from the pool, the pool opens no replacement during that time.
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

    /// Succeeds once no lost session can still write `key`. It tries to end those that can.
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

/// Tries to end `session` again and again, until it has ended or the store is dropped.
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
