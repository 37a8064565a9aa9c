//! The open `FollowShards` streams of a leadership: at most one for each follower, holding only its newest set.
//!
//! A follower needs no `ExecutorSession`: a stream keeps its order, and a new stream begins with the newest set.

use futures::StreamExt;
use leasehold_model::ExecutorId;
use leasehold_model::message::Push;
use leasehold_rpc::manager::Pushes;
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

/// Dropping it ends every stream.
#[derive(Default)]
pub(super) struct Followers(BTreeMap<ExecutorId, watch::Sender<Push>>);

impl Followers {
    /// Opens a stream that begins with `first`. The follower's earlier stream ends.
    pub fn open(&mut self, first: Push) -> Pushes {
        let executor = first.executor;
        let (sender, receiver) = watch::channel(first);
        self.0.insert(executor, sender);
        WatchStream::new(receiver).map(Ok).boxed()
    }

    /// Returns whether a stream was open. If not, the follower gets the set with its next renewal or stream.
    pub fn send(&self, push: Push) -> bool {
        self.0.get(&push.executor).is_some_and(|sender| sender.send(push).is_ok())
    }

    /// Ends the stream of a follower that is gone.
    pub fn close(&mut self, executor: ExecutorId) {
        self.0.remove(&executor);
    }
}
