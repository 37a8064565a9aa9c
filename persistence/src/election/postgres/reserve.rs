//! The two sessions that a standby needs to lead. It opens them early, because the server may have none left at a takeover.

use super::database::Database;
use crate::cluster::Error;
use crate::postgres::Session;
use crate::postgres::error::is_transient;

/// The sessions for the lock and for writes.
#[derive(Default)]
pub(super) struct Reserve {
    lock: Option<Session>,
    writer: Option<Session>,
}

impl Reserve {
    /// Uses both sessions, so that the server does not end them as idle, and replaces those that cannot serve a leader.
    pub async fn refresh(&mut self, database: &Database) -> Result<(), Error> {
        self.take(database).await.map(|(lock, writer)| self.put_back(lock, writer))
    }

    /// Both sessions, just checked. If only one can be had, it stays here.
    pub async fn take(&mut self, database: &Database) -> Result<(Session, Session), Error> {
        match tokio::join!(usable(self.lock.take(), database), usable(self.writer.take(), database)) {
            (Ok(lock), Ok(writer)) => Ok((lock, writer)),
            (Err(error), other) | (other, Err(error)) => {
                self.lock = other.ok();
                Err(error)
            }
        }
    }

    pub fn put_back(&mut self, lock: Session, writer: Session) {
        *self = Self { lock: Some(lock), writer: Some(writer) };
    }
}

async fn usable(kept: Option<Session>, database: &Database) -> Result<Session, Error> {
    if let Some(mut session) = kept.filter(|it| database.server.is_current(it)) {
        let checked = database.server.check_writable(&mut session, database.request_timeout).await;
        if checked.as_ref().err().is_none_or(is_transient) {
            return Ok(session);
        }
    }
    database.session().await
}
