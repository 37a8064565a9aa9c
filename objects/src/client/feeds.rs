//! Lets the followers of a log, or the watchers of a state, share their requests to its owner.
//!
//! A process may have thousands of readers of one object. They all use one *feed*, which asks the owner on their
//! behalf.

use crate::watch::{MAX_UNPACED, Pacer};
use crate::{Error, lock};
use futures::FutureExt;
use futures::future::RemoteHandle;
use leasehold_objects_calls::{self as calls, Answer, Query};
use leasehold_objects_storage::ObjectId;
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// The pause before a feed repeats a query that no owner has answered.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Sends queries to the owner of one object.
#[derive(Clone)]
pub(super) struct Asker {
    pub calls: calls::Client,
    pub object: ObjectId,
    pub timeout: Duration,
}

impl Asker {
    pub async fn ask(&self, query: Query) -> Result<Answer, Error> {
        self.calls.query(self.object.clone(), query, self.timeout).await
    }

    /// Repeats `query` until an owner answers. It has no deadline: the future is dropped with the feed's last reader.
    pub async fn insist(&self, query: &Query) -> Result<Answer, Error> {
        use Error::{OutcomeUnknown, Overloaded, StoreUnavailable, Unreachable};
        loop {
            match self.ask(query.clone()).await {
                Err(Unreachable(why) | StoreUnavailable(why) | Overloaded(why) | OutcomeUnknown(why)) => {
                    let ObjectId { kind, key } = &self.object;
                    tracing::debug!(kind = &**kind, key = &**key, why, "a follower waits for the owner");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }
}

pub(super) fn unexpected() -> Error {
    Error::InvalidState("the owner has answered another request".to_owned())
}

/// Runs `work` until the handle is dropped. It is a task of its own, so that no slow or departing reader holds it up.
pub(super) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> RemoteHandle<T> {
    let (work, handle) = work.remote_handle();
    tokio::spawn(work);
    handle
}

/// The object, its log, and the type of the feed.
type Name = (ObjectId, Option<Arc<str>>, TypeId);

/// The feeds of one process.
pub(super) struct Feeds {
    by_name: Mutex<HashMap<Name, Weak<dyn Any + Send + Sync>>>,
    pacer: Pacer,
}

/// The feed `F`, shared by its readers. It leaves [`Feeds`] when the last of them drops it.
pub(super) struct Feed<F> {
    feeds: Arc<Feeds>,
    name: Name,
    inner: F,
}

impl Feeds {
    pub fn start() -> Self {
        Self { by_name: Mutex::default(), pacer: Pacer::start() }
    }

    /// Returns the existing feed of that object or log, if there is one and `is_usable` accepts it. Otherwise it makes
    /// a new feed.
    pub fn join<F: Send + Sync + 'static>(
        self: &Arc<Self>,
        object: &ObjectId,
        log: Option<&Arc<str>>,
        is_usable: impl FnOnce(&F) -> bool,
        make: impl FnOnce() -> F,
    ) -> Arc<Feed<F>> {
        let name = (object.clone(), log.cloned(), TypeId::of::<F>());
        // Dropping a feed takes the lock. So `known` is declared before the guard, and is dropped after it.
        let known: Option<Arc<Feed<F>>>;
        let mut by_name = lock(&self.by_name);
        known = by_name.get(&name).and_then(|feed| feed.upgrade()?.downcast().ok());
        if let Some(feed) = known.as_ref().filter(|feed| is_usable(feed)) {
            return Arc::clone(feed);
        }

        let feed = Arc::new(Feed { feeds: Arc::clone(self), name: name.clone(), inner: make() });
        by_name.insert(name, Arc::<Feed<F>>::downgrade(&feed));
        feed
    }
}

impl<F> Feed<F> {
    /// If the feed has many readers, makes this one wait its turn, so that they do not all wake at once.
    pub async fn pace(self: &Arc<Self>) {
        if Arc::strong_count(self) > MAX_UNPACED {
            self.feeds.pacer.wait().await;
        }
    }
}

impl<F> Deref for Feed<F> {
    type Target = F;

    fn deref(&self) -> &F {
        &self.inner
    }
}

impl<F> Drop for Feed<F> {
    fn drop(&mut self) {
        let mut by_name = lock(&self.feeds.by_name);
        if by_name.get(&self.name).is_some_and(|feed| feed.strong_count() == 0) {
            by_name.remove(&self.name);
        }
    }
}
