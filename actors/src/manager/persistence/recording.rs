//! Records the history of the shards' moves.
//!
//! `Persistence` owns the history, because it is stored with the writes. The `Leader` sends the facts that only it knows.

use super::Persistence;
use actix::prelude::*;
use leasehold_model::history::LastWord;
use leasehold_model::{ExecutorId, Revision, ShardId, Tick};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The pause after a failed read of the stored history.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A fact for the history. The `Leader` sends it before the commit that it explains.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum Record {
    /// What is known of executors that are about to lose shards.
    LastWords(BTreeMap<ExecutorId, LastWord>),
    /// Who asked to drain a registered executor.
    DrainAsked(ExecutorId, Option<String>),
    /// An executor serves all shards that it was granted up to the revision `applied`, except the shards that it is
    /// `loading`.
    Served {
        /// The executor.
        executor: ExecutorId,
        /// The revision that it has applied.
        applied: Revision,
        /// The shards that it still loads, in ascending order.
        loading: Vec<ShardId>,
        /// When the leader received this report.
        at: Tick,
    },
}

impl Persistence {
    pub(super) fn publish_history(&self) {
        self.recorded.send_modify(|recorded| recorded.history = self.recorder.history().clone());
    }

    /// Reads what earlier leaders stored, page by page, between the revisions `after` and `upto`. This runs in the
    /// background, and delays no grant.
    pub(super) fn load_history(&mut self, after: Revision, upto: Revision, ctx: &mut Context<Self>) {
        if after >= upto {
            return self.recorded.send_modify(|recorded| recorded.is_loaded = true);
        }

        let store = Arc::clone(&self.store);
        ctx.spawn(async move { store.history(after).await }.into_actor(self).map(move |page, actor, ctx| match page {
            Ok(mut page) => {
                let last = page.last().map_or(upto, |entry| entry.revision);
                page.retain(|entry| entry.revision <= upto);
                actor.recorder.restore(page);
                actor.publish_history();
                actor.load_history(last, upto, ctx);
            }
            Err(error) => {
                tracing::warn!(%error, "the history could not be read; trying again");
                ctx.run_later(RETRY_AFTER, move |actor, ctx| actor.load_history(after, upto, ctx));
            }
        }));
    }
}

impl Handler<Record> for Persistence {
    type Result = ();
    fn handle(&mut self, record: Record, _: &mut Self::Context) {
        match record {
            Record::LastWords(words) => self.recorder.hear(words),
            Record::DrainAsked(executor, by) => self.recorder.drain_asked(executor, by),
            Record::Served { executor, applied, loading, at } => {
                for (from, gap) in self.recorder.served(at, executor, applied, &loading) {
                    self.metrics.not_served().add(from, at, gap);
                }
                self.publish_history();
            }
        }
    }
}
