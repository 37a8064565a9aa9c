//! The managers' notes on timelines, over a connection.

use super::{Connection, Kind};
use crate::cluster::MANAGERS;
use crate::net::address;
use crate::world::lock;
use async_trait::async_trait;
use leasehold_model::Address;
use leasehold_model::timeline::ServerTimeline;
use leasehold_model::timeline::switchover::{ManagerList, ManagerNote};
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::ManagerNotes;
use std::time::Duration;
use tokio::time::timeout;

/// How long a call may take.
const DEADLINE: Duration = Duration::from_millis(600);

/// One manager process's way to the notes.
pub struct SimNotes {
    connection: Connection,
}

impl SimNotes {
    /// Over `connection`.
    pub const fn new(connection: Connection) -> Self {
        Self { connection }
    }

    async fn call<T: Send + 'static>(&self, apply: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let applied = async move { Ok(apply()) };
        let call = self.connection.call((Kind::Election, false), applied, (Error::Unavailable, Error::Unavailable));
        timeout(DEADLINE, call).await.unwrap_or_else(|_| Err(Error::Unavailable("no answer".to_owned())))
    }
}

#[async_trait]
impl ManagerNotes for SimNotes {
    async fn list(&self, _: &Address) -> Result<Option<ManagerList>, Error> {
        let Connection { storage, host, .. } = self.connection.clone();
        let list = move || {
            let primaries = lock(&storage.primaries);
            let number = primaries.timeline_of(&host);
            let note_of = |manager: Address| (manager.clone(), primaries.notes.get(&(number, manager)).cloned());
            let notes = MANAGERS.into_iter().map(address).map(note_of).collect();
            Some(ManagerList { server: ServerTimeline { system: 0, number }, notes })
        };
        self.call(list).await
    }

    async fn write(&self, own: &Address, note: &ManagerNote) -> Result<(), Error> {
        let Connection { storage, host, .. } = self.connection.clone();
        let own = own.clone();
        let note = note.clone();
        let write = move || {
            let mut primaries = lock(&storage.primaries);
            let timeline = primaries.timeline_of(&host);
            primaries.notes.insert((timeline, own), note);
        };
        self.call(write).await
    }
}
