//! The session on which a standby will write once it leads.
//!
//! The standby opens it in advance, because the server may have no free connection at the time of a takeover.

use super::database::Database;
use crate::cluster::Error;
use crate::postgres::Session;
use crate::postgres::error::is_transient;

#[derive(Default)]
pub(super) struct Reserve(Option<Session>);

impl Reserve {
    /// Sends a query on the session, so that the server does not end it as idle. Opens a new session if there is none
    /// yet, or if a leader could not write on the existing one.
    pub async fn refresh(&mut self, database: &Database) -> Result<(), Error> {
        if let Some(mut session) = self.0.take().filter(|it| database.server.is_current(it)) {
            let checked = database.server.check_writable(&mut session, database.request_timeout).await;
            if checked.as_ref().err().is_none_or(is_transient) {
                self.0 = Some(session);
            }
        }
        if self.0.is_none() {
            self.0 = Some(database.session().await?);
        }
        Ok(())
    }

    /// Takes the session out. Call it only right after a successful [`Self::refresh`].
    pub const fn take(&mut self) -> Session {
        self.0.take().expect("a refresh leaves a session")
    }
}
