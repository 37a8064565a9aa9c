//! Turns published states into routing updates, once for all watchers.
//!
//! There is one feed for each [`Pace`]. A feed is a task that runs only while it has watchers, on the runtime of its
//! first watcher. So a commit wakes at most two tasks, and none if there are no watchers. Every watch ends with the
//! leadership.

use super::members::MembersReader;
use futures::{StreamExt, stream};
use leasehold_model::Revision;
use leasehold_model::leader::Published;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::routing::{Pace, Update};
use leasehold_rpc::routing::{SharedUpdate, Updates};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

/// The least time between two differences of [`Pace::Coalesced`].
const COALESCE: Duration = Duration::from_millis(100);
/// How many differences a watcher may be behind. Beyond that it gets the table again.
const MAX_BEHIND: usize = 256;
/// How long new watchers share one table. It is short, because a table carries the manager's time, which goes out of
/// date.
const TABLE_REUSE: Duration = Duration::from_millis(100);

/// The feeds of one leadership.
pub(super) struct RoutingFeeds {
    published: watch::Receiver<Arc<Published>>,
    members: MembersReader,
    at_once: Mutex<Weak<Feed>>,
    coalesced: Mutex<Weak<Feed>>,
}

impl RoutingFeeds {
    pub fn new(published: watch::Receiver<Arc<Published>>, members: MembersReader) -> Self {
        Self { published, members, at_once: Mutex::default(), coalesced: Mutex::default() }
    }

    /// A stream that begins with the whole table, and goes on with differences.
    pub fn watch(&self, pace: Pace) -> Updates {
        let feed = self.feed(pace);
        let Some((table, differences)) = feed.subscribe() else { return stream::empty().boxed() };

        let later = stream::unfold((feed, differences), |(feed, differences)| async move {
            let (update, differences) = feed.next(differences).await?;
            Some((update, (feed, differences)))
        });
        stream::iter([table]).chain(later).flat_map(|it| stream::iter(it.into_iter().flatten())).map(Ok).boxed()
    }

    fn feed(&self, pace: Pace) -> Arc<Feed> {
        let mut running = lock(match pace {
            Pace::AtOnce => &self.at_once,
            Pace::Coalesced => &self.coalesced,
        });
        running.upgrade().unwrap_or_else(|| {
            let feed = Arc::new(Feed::start(pace, self.published.clone(), self.members.clone()));
            *running = Arc::downgrade(&feed);
            feed
        })
    }
}

/// A table or a difference, followed by the executors' failures that belong to it, if there are any.
type Step = [Option<SharedUpdate>; 2];
type Differences = broadcast::Receiver<Step>;

/// What the watchers of one pace share. Its task ends when the last watcher drops it.
struct Feed {
    pace: Pace,
    head: Arc<Mutex<Head>>,
    members: MembersReader,
    /// The task has the only sender, so watches end when it does.
    differences: broadcast::WeakSender<Step>,
    task: AbortHandle,
}

/// The state that the next difference builds on. A difference is sent under this lock, so a new watcher misses none.
struct Head {
    published: Arc<Published>,
    /// The table of that state, and when it was built.
    table: Option<(Step, Instant)>,
}

impl Feed {
    fn start(pace: Pace, mut published: watch::Receiver<Arc<Published>>, members: MembersReader) -> Self {
        let head = Arc::new(Mutex::new(Head { published: Arc::clone(&published.borrow_and_update()), table: None }));
        let sender = broadcast::Sender::new(MAX_BEHIND);
        let differences = sender.downgrade();
        let task = tokio::spawn(send_differences(pace, published, members.clone(), Arc::clone(&head), sender));
        Self { pace, head, members, differences, task: task.abort_handle() }
    }

    /// The next update of a watcher, and the receiver for later ones. `None` once the leadership has ended.
    async fn next(&self, mut differences: Differences) -> Option<(Step, Differences)> {
        match differences.recv().await {
            Ok(difference) => Some((difference, differences)),
            Err(RecvError::Lagged(_)) => self.subscribe(),
            Err(RecvError::Closed) => None,
        }
    }

    /// The table, and the differences that follow it.
    fn subscribe(&self) -> Option<(Step, Differences)> {
        let mut head = lock(&self.head);
        let differences = self.differences.upgrade()?.subscribe();
        let recent = head.table.take().filter(|(_, made)| made.elapsed() < TABLE_REUSE);
        let (table, made) = recent.unwrap_or_else(|| {
            let table = Update::Table(self.members.routing(&head.published));
            ([Some(table.into()), failures(self.pace, &head.published, Revision(0))], Instant::now())
        });
        head.table = Some((table.clone(), made));
        Some((table, differences))
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn send_differences(
    pace: Pace,
    mut published: watch::Receiver<Arc<Published>>,
    members: MembersReader,
    head: Arc<Mutex<Head>>,
    watchers: broadcast::Sender<Step>,
) {
    while published.changed().await.is_ok() {
        let after = Arc::clone(&published.borrow_and_update());
        let before = Arc::clone(&lock(&head).published);
        let difference = members.difference(&before, &after);
        if difference.revision == difference.base || (pace == Pace::Coalesced && difference.is_empty()) {
            continue;
        }

        let failures = failures(pace, &after, difference.base);
        {
            let mut head = lock(&head);
            *head = Head { published: after, table: None };
            // An error means that no watcher has subscribed yet. The first one will get a table that includes this
            // difference.
            let _ = watchers.send([Some(Update::Difference(difference).into()), failures]);
        }
        drop(before);

        if pace == Pace::Coalesced {
            sleep(COALESCE).await;
        }
    }
}

/// The failures after the revision `since`. Only watchers of [`Pace::AtOnce`] get them.
fn failures(pace: Pace, published: &Published, since: Revision) -> Option<SharedUpdate> {
    if pace != Pace::AtOnce {
        return None;
    }

    let failures = published.failures.since(since);
    if failures.is_empty() { None } else { Some(Update::Failures(failures).into()) }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(abort_or_recover)
}
