//! Writes that may still be committed although nobody waits for them any more: their sessions were lost, and have not ended.
//!
//! A commit that waits for a synchronous standby is the case that lasts. Until it ends nobody sees what it wrote, which must not be taken for its
//! absence (F7); and ending its session would show it to everybody, although a standby that takes over would not have it.

use super::error::unwritten;
use super::rows::at_oplog;
use super::server::{Backend, Fate, Server};
use super::sessions::{Lost, Sessions};
use crate::oplog::Error;
use leasehold_model::AgentId;
use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// How often it is looked whether a lost session has ended.
const LOOK_AGAIN_EVERY: Duration = Duration::from_secs(1);

/// A lost session, and whose oplogs it wrote.
type Writes = (Lost, HashSet<AgentId>);

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct Unsettled(Mutex<Vec<Writes>>);

impl Unsettled {
    /// Nothing is left half changed by a panic here.
    fn lost(&self) -> MutexGuard<'_, Vec<Writes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps `agents` in mind, and the session's place among the others taken, until it has ended.
    pub fn watch(self: &Arc<Self>, server: &Arc<Server>, lost: Lost, agents: HashSet<AgentId>) {
        let session = lost.backend;
        self.lost().push((lost, agents));
        tokio::spawn(watched(Arc::downgrade(self), Arc::clone(server), session));
    }

    fn writer_of(&self, agent: &AgentId) -> Option<Backend> {
        self.lost().iter().find(|(_, agents)| agents.contains(agent)).map(|(lost, _)| lost.backend)
    }

    fn ended(&self, session: Backend) {
        self.lost().retain(|(lost, _)| lost.backend != session);
    }

    /// Makes sure that what is read of the oplog from now on stays so, unless somebody writes anew.
    ///
    /// # Errors
    /// [`Error::Unavailable`] while an earlier write may still be committed.
    pub async fn settled(&self, agent: &AgentId, readers: &Sessions) -> Result<(), Error> {
        while let Some(session) = self.writer_of(agent) {
            let place = at_oplog(&readers.server.place, agent);
            let mut lent = readers.lend().await?;
            let told = readers.server.end(&mut lent.session.connection, session).await;
            let _ = readers.give_back(lent, &told);
            match told.map_err(|failed| unwritten(&place, &failed))? {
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
async fn watched(unsettled: Weak<Unsettled>, server: Arc<Server>, session: Backend) {
    loop {
        tokio::time::sleep(LOOK_AGAIN_EVERY).await;
        let Some(unsettled) = unsettled.upgrade() else { return };
        let Ok(mut connection) = server.connect().await else { continue };
        if matches!(server.end(&mut connection, session).await, Ok(Fate::Ended)) {
            return unsettled.ended(session);
        }
    }
}
