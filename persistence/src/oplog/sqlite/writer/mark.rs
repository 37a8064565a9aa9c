//! The store's mark, a random id that distinguishes this store from others. The mark is in the database, so every
//! generation and every backup has it.
//!
//! The mark's table is not created by a migration. A migration would raise the schema version, and older builds would
//! then refuse the store. An extra table is simply ignored by them.

use super::{Begun, WriterTask};
use crate::oplog::sqlite::generation::{classify, is_busy};
use crate::oplog::{Error, SqliteOplogStore};
use leasehold_model::StoreMark;
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_scalar};
use std::sync::Arc;
use tokio::time::Instant;

impl SqliteOplogStore {
    /// Returns the store's mark. If the store has none yet, `fresh` is stored and returned.
    pub(in crate::oplog) async fn mark(&self, fresh: StoreMark) -> Result<StoreMark, Error> {
        let mut writer = WriterTask::new(self.directory.clone(), Arc::default());
        let deadline = Instant::now() + self.directory.settings.give_up_after;
        while Instant::now() < deadline {
            let found = writer.read_or_write_mark(fresh, deadline).await;
            writer.leave().await;
            if let Some(text) = found? {
                let place = format!("{}, table mark", self.place());
                return text.parse::<StoreMark>().map_err(|error| Error::Corrupt { place, what: error.to_string() });
            }
        }
        Err(Error::Unavailable(format!("{}: the store's mark could not be read or written in time", self.place())))
    }
}

impl WriterTask {
    /// Reads the mark, or writes `fresh` if there is none. Returns `None` if the caller must try again. It also returns
    /// `None` after a write, so that the next attempt reads the mark back.
    ///
    /// A mark counts only if it was read from a generation that is still current afterwards.
    async fn read_or_write_mark(&mut self, fresh: StoreMark, deadline: Instant) -> Result<Option<String>, Error> {
        self.connect(deadline).await?;
        let link = self.link.as_mut().expect("connected above");
        match read(&mut link.connection).await {
            Ok(Some(mark)) if !self.directory.superseded(link.held.number)? => return Ok(Some(mark)),
            Ok(Some(_)) => return Ok(None),
            Ok(None) => {}
            Err(error) if is_busy(&error) => return Ok(None),
            Err(error) => return Err(classify(&link.place, &error)),
        }

        match self.begin(deadline).await {
            Begun::Yes => {
                let link = self.link.as_mut().expect("a transaction has begun");
                write(&mut link.connection, fresh).await.map_err(|error| classify(&link.place, &error))?;
            }
            Begun::Superseded => {}
            Begun::Frozen => self.directory.step().await?,
            Begun::No(error) => return Err(error),
        }
        Ok(None)
    }
}

async fn read(connection: &mut SqliteConnection) -> Result<Option<String>, sqlx::Error> {
    if query("SELECT 1 FROM sqlite_schema WHERE name = 'mark'").fetch_optional(&mut *connection).await?.is_none() {
        return Ok(None);
    }
    query_scalar("SELECT mark FROM mark").fetch_optional(connection).await
}

async fn write(connection: &mut SqliteConnection, mark: StoreMark) -> Result<(), sqlx::Error> {
    const WRITE: &str = "CREATE TABLE IF NOT EXISTS mark (id INTEGER PRIMARY KEY CHECK (id = 1), mark TEXT NOT NULL) STRICT; \
        INSERT OR IGNORE INTO mark VALUES (1, ?); COMMIT";
    query(WRITE).bind(mark.to_string()).execute(connection).await.map(drop)
}
