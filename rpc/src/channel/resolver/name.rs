//! One host name: its last addresses, its look-ups, and how long a connection waits for them.

use crate::status::with_causes;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// If addresses are remembered, a connection waits at most this long for a new look-up before it uses them.
const QUICK: Duration = Duration::from_millis(100);
/// A look-up that takes this long is slow. If the remembered addresses fail, a connection waits this long for new ones.
pub(super) const SLOW: Duration = Duration::from_millis(500);
/// How long a connection waits for the first answer.
const FIRST_ANSWER: Duration = Duration::from_secs(5);
/// If a look-up has had no answer for this long, another one may start while it still runs. The query may have been
/// lost, and the operating system would repeat it only after several seconds.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// The most look-ups of one name that wait or run.
pub(super) const MAX_UNDER_WAY: usize = 3;

/// The result of a look-up: the addresses, whose ports mean nothing, or why there are none.
pub(super) type Answer = Result<Vec<SocketAddr>, String>;

#[derive(Debug)]
pub(crate) struct Name {
    pub(super) host: String,
    /// How many `KeptNames` contain this name.
    pub(super) keepers: AtomicUsize,
    known: watch::Sender<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The result of the newest look-up that succeeded.
    addresses: Arc<[SocketAddr]>,
    /// The newest look-up that has ended.
    last: Option<Ended>,
    /// When the newest look-up was asked for. `None` once it has ended.
    asked: Option<Instant>,
    under_way: usize,
}

#[derive(Debug)]
struct Ended {
    asked: Instant,
    took: Duration,
    failure: Option<String>,
}

impl Name {
    pub(super) fn new(host: &str) -> Self {
        Self { host: host.to_owned(), keepers: AtomicUsize::new(0), known: watch::Sender::default() }
    }

    pub(super) fn addresses(&self) -> Arc<[SocketAddr]> {
        Arc::clone(&self.known.borrow().addresses)
    }

    pub(super) fn is_kept(&self) -> bool {
        self.keepers.load(Ordering::Relaxed) > 0
    }

    pub(super) fn has_failed(&self) -> bool {
        self.known.borrow().last.as_ref().is_some_and(|last| last.failure.is_some())
    }

    pub(super) fn was_answered_within(&self, time: Duration) -> bool {
        self.known.borrow().last.as_ref().is_some_and(|last| last.failure.is_none() && last.asked.elapsed() < time)
    }

    /// How long the newest look-up has been under way. `None` if it has ended.
    pub(super) fn waited(&self) -> Option<Duration> {
        self.known.borrow().asked.map(|asked| asked.elapsed())
    }

    /// Records a new look-up and returns its start, which must be passed to [`Self::answer`]. Returns `None` if enough
    /// look-ups are under way already.
    pub(super) fn ask(&self) -> Option<Instant> {
        let now = Instant::now();
        let is_new = self.known.send_if_modified(|known| {
            let is_new = known.under_way < MAX_UNDER_WAY && known.asked.is_none_or(|asked| now - asked >= ASK_AGAIN);
            if is_new {
                known.asked = Some(now);
                known.under_way += 1;
            }
            is_new
        });
        is_new.then_some(now)
    }

    /// Records the result of the look-up that began at `asked`.
    pub(super) fn answer(&self, asked: Instant, answer: Answer) {
        self.known.send_modify(|known| {
            known.under_way -= 1;
            known.asked.take_if(|newest| *newest == asked);

            // If a newer look-up has ended already, this answer counts only if it brings the first addresses.
            let is_outdated = known.last.as_ref().is_some_and(|last| last.asked > asked);
            if is_outdated && (answer.is_err() || !known.addresses.is_empty()) {
                return;
            }

            let failure = match answer {
                Ok(addresses) => {
                    known.addresses = addresses.into();
                    None
                }
                Err(why) => Some(why),
            };
            known.last = Some(Ended { asked, took: asked.elapsed(), failure });
        });
    }

    /// Returns once there are addresses to try: new ones if DNS is quick, and else the remembered ones.
    pub(super) async fn resolved(&self) -> io::Result<()> {
        if self.addresses().is_empty() {
            // Wait less for a name that has failed before, so that its callers have time left to try another peer.
            let patience = if self.has_failed() { SLOW } else { FIRST_ANSWER };
            self.wait(patience, |known| known.asked.is_none() || !known.addresses.is_empty()).await;
        } else {
            self.wait_if_quicker_than(QUICK).await;
        }
        self.unresolved().map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    /// Why there are no addresses, if there are none.
    pub(super) fn unresolved(&self) -> Option<String> {
        if self.addresses().is_empty() { self.trouble() } else { None }
    }

    /// Connects to the known addresses by `attempt`. If the look-up under way finds new ones, it tries those instead.
    pub(crate) async fn connect<T, F>(&self, attempt: impl Fn(Arc<[SocketAddr]>) -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let tried = self.addresses();
        let mut known = self.known.subscribe();
        let has_moved = |known: &Known| known.addresses.iter().any(|address| !tried.contains(address));
        let moved = async { known.wait_for(has_moved).await.is_ok() };

        let failed = tokio::select! {
            biased;
            connected = attempt(Arc::clone(&tried)) => match connected {
                Ok(connection) => return Ok(connection),
                Err(error) => Some(error),
            },
            true = moved => None,
        };

        if let Some(error) = failed {
            self.wait_if_quicker_than(SLOW).await;
            if !has_moved(&self.known.borrow()) {
                return Err(self.explain(error));
            }
        }
        attempt(self.addresses()).await
    }

    /// If the latest look-up failed or has no answer yet, adds a note to `error` that the addresses may be out of date.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        let Some(trouble) = self.trouble() else { return error };
        let why = with_causes(error.to_string(), &error);
        io::Error::new(error.kind(), format!("{why}; the address is a remembered one, because {trouble}"))
    }

    fn trouble(&self) -> Option<String> {
        let known = self.known.borrow();
        let host = &self.host;
        match (known.last.as_ref().and_then(|last| last.failure.as_ref()), known.asked) {
            (Some(failure), _) => Some(format!("the DNS look-up of {host} failed: {failure}")),
            (None, Some(_)) => Some(format!("the DNS look-up of {host} has no answer yet")),
            (None, None) => None,
        }
    }

    /// Waits until the running look-up ends, or until it has run for `limit`. If the previous look-up took longer than
    /// `limit`, this returns at once.
    async fn wait_if_quicker_than(&self, limit: Duration) {
        let was_quick = self.known.borrow().last.as_ref().is_none_or(|last| last.took <= limit);
        if was_quick && let Some(left) = self.waited().and_then(|waited| limit.checked_sub(waited)) {
            self.wait(left, |known| known.asked.is_none()).await;
        }
    }

    async fn wait(&self, patience: Duration, until: impl FnMut(&Known) -> bool) {
        // The result is not needed, because the caller reads the state again either way.
        drop(timeout(patience, self.known.subscribe().wait_for(until)).await);
    }
}
