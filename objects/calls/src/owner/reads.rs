//! Answers queries from the database. They need no turn and no application, and hold up no hand-over.
//!
//! A query that waits for a change is a *long poll*: it reads again after each commit that may concern it. A *cached*
//! read first *peeks* at the state in the application's memory, and falls back on the database.

use super::Owner;
use super::waits::Subject;
use crate::wire::{Answer, LONG_POLL, Query, State};
use futures::FutureExt;
use leasehold_objects_storage::entries::Changes;
use leasehold_objects_storage::{Error, ObjectId};
use leasehold_shards::Lease;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// If the application has not answered a peek within this time, the database is asked too.
const PEEK_PATIENCE: Duration = Duration::from_secs(1);
/// How long the first read of a long poll is put off, if its reader seems to have all of a running task's output.
const BATCH_PATIENCE: Duration = Duration::from_secs(1);

impl Owner {
    pub(super) async fn read(
        &self,
        lease: &Lease,
        object: &ObjectId,
        query: &Query,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let stored = || self.read_stored(lease, object, query, deadline).boxed();
        if !matches!(query, Query::State { seen: None, cached: true }) {
            return stored().await;
        }

        let mut peek = pin!(self.runs.peek(lease, object));
        match timeout_at(deadline.min(Instant::now() + PEEK_PATIENCE), &mut peek).await {
            Ok(Some(state)) => Ok(Answer::State(State::new(state))),
            Ok(None) => stored().await,
            // The application may be waiting for a commit. Keep waiting for it too: if the database is down, only the
            // application can answer, once that commit has failed.
            Err(_) => tokio::select! {
                biased;
                Some(state) = peek => Ok(Answer::State(State::new(state))),
                answer = stored() => answer,
            },
        }
    }

    async fn read_stored(
        &self,
        lease: &Lease,
        object: &ObjectId,
        query: &Query,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        if !query.waits() {
            let (answer, _) = self.read_now(lease, object, query).await?;
            return Ok(answer);
        }

        // The wait begins before the first read, so that no commit between the two is missed.
        let subject = match query {
            Query::Follow(follow) => Subject::Log(follow.log.clone()),
            Query::Output(read) => Subject::Output(self.task_of(lease, object, read).await?),
            Query::State { .. } | Query::Page(_) | Query::Keys { .. } => Subject::State,
        };
        let wait = self.waits.begin(object, subject)?;
        let until = deadline.min(Instant::now() + LONG_POLL);

        // The reader of a stream asks again right after each batch, when a read would find nothing. Waiting for the next
        // batch first saves half of its reads.
        let read_by = Instant::now() + BATCH_PATIENCE;
        if let Query::Output(read) = query
            && read_by < until
            && self.is_caught_up(lease, object, read)
        {
            wait.changes_before(lease, read_by).await?;
        }

        loop {
            let (answer, is_news) = self.read_now(lease, object, query).await?;
            if is_news || !wait.changes_before(lease, until).await? {
                return Ok(answer);
            }
        }
    }

    /// Reads the database once. Returns the answer, and whether it has anything that the reader has not seen.
    async fn read_now(&self, lease: &Lease, object: &ObjectId, query: &Query) -> Result<(Answer, bool), Error> {
        let deadline = self.storage.deadline();
        Ok(match query {
            Query::State { seen, .. } => {
                let state = State::new(self.storage.load(lease, object, deadline).await?.state);
                let is_news = seen.as_ref() != Some(&state.tag);
                (Answer::State(state), is_news)
            }
            Query::Page(range) => {
                let listing = self.storage.entries((lease, object), range, &Changes::new(), deadline).await?;
                (Answer::Entries(listing), true)
            }
            Query::Keys { after, limit } => {
                let keys = self.storage.keys(&object.kind, after.as_deref(), *limit, deadline).await?;
                (Answer::Keys(keys), true)
            }
            Query::Output(read) => {
                let events = self.read_output(lease, object, read).boxed().await?;
                let is_news = !events.entries.is_empty() || read.cursor.as_ref() != Some(&events.cursor);
                (Answer::Appended(events), is_news)
            }
            Query::Follow(follow) => {
                let appended = self.appended(lease, object, follow).await?;
                let is_news = follow.cursor.as_ref() != Some(&appended.cursor);
                (Answer::Appended(appended), is_news)
            }
        })
    }
}
