//! Keeps the requests of each object in the order in which they were read.

use leasehold_objects_storage::ObjectId;
use std::collections::HashMap;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::JoinSet;

#[derive(Default)]
pub(super) struct Order {
    /// For each object with requests under way: a channel that closes when the last of them has ended.
    last: HashMap<ObjectId, oneshot::Receiver<()>>,
    requests: JoinSet<ObjectId>,
}

impl Order {
    /// How many requests are under way.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Runs `request` after the earlier ones of `id`.
    pub fn run(&mut self, id: ObjectId, request: impl Future<Output = ()> + Send + 'static) {
        let (running, ended) = oneshot::channel();
        let earlier = self.last.insert(id.clone(), ended);
        self.requests.spawn(async move {
            if let Some(earlier) = earlier {
                // Nothing is ever sent. The wait ends when the earlier request drops its sender.
                earlier.await.ok();
            }
            request.await;
            drop(running);
            id
        });
    }

    /// Waits until a request ends, and forgets it. `None` if none is under way. Cancel safe.
    pub async fn forget_next(&mut self) -> Option<()> {
        let id = self.requests.join_next().await?.expect("a panic ends the holder, and no request is aborted");
        if self.last.get_mut(&id).is_some_and(|ended| ended.try_recv() == Err(TryRecvError::Closed)) {
            self.last.remove(&id);
        }
        Some(())
    }
}
