//! The open `FollowShards` streams of a leadership.
//!
//! A *follower* is an executor that managers do not dial, such as a library host. It opens a stream, and the leader sends
//! its set of shards over that. A follower has at most one stream, which holds only its newest set. It needs no
//! `ExecutorSession`, because a stream keeps its order and a new stream begins with the newest set.

use futures::StreamExt;
use leasehold_model::ExecutorId;
use leasehold_model::message::Push;
use leasehold_rpc::manager::Pushes;
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

/// The stream of each follower. Dropping this ends every stream.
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

    /// Sends `push`, and returns whether a stream was open. If not, the follower gets the set with its next renewal or stream.
    pub fn send(&self, push: Push) -> bool {
        self.0.get(&push.executor).is_some_and(|sender| sender.send(push).is_ok())
    }

    /// Ends the stream of a follower that is gone.
    pub fn close(&mut self, executor: ExecutorId) {
        self.0.remove(&executor);
    }
}
