//! The session on which a standby will write. It opens that early, because the server may have none left at a takeover.

use super::database::Database;
use crate::cluster::Error;
use crate::postgres::Session;
use crate::postgres::error::is_transient;

#[derive(Default)]
pub(super) struct Reserve(Option<Session>);

impl Reserve {
    /// Uses the session, so that the server does not end it as idle. One that cannot serve a leader is replaced.
    pub async fn refresh(&mut self, database: &Database) -> Result<(), Error> {
        if let Some(mut session) = self.0.take().filter(|it| database.server.is_current(it)) {
            let checked = database.server.check_writable(&mut session, database.request_timeout).await;
            self.0 = checked.as_ref().err().is_none_or(is_transient).then_some(session);
        }
        if self.0.is_none() {
            self.0 = Some(database.session().await?);
        }
        Ok(())
    }

    /// It must have just been refreshed.
    pub const fn take(&mut self) -> Session {
        self.0.take().expect("a refresh leaves a session")
    }
}
