//! Follows a log, or the output of a task, from any process.
//!
//! A follower repeatedly asks the owner for the page of entries after its cursor. Followers with the same cursor share
//! one request and its decoded entries. The last pages are kept for followers that are a little behind. A follower that
//! is further behind makes requests of its own.

use super::feeds::{Asker, Feed, Feeds, spawn, unexpected};
use crate::page::Named;
use crate::{Error, lock};
use futures::future::{RemoteHandle, Shared, WeakShared};
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use leasehold_objects_calls::{Answer, Follow, Query};
use leasehold_objects_storage::entries::Position;
use serde::de::DeserializeOwned;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

/// What a feed keeps of its last answers, for followers that are a little behind.
pub(crate) const KEPT_PAGES: usize = 32;
pub(crate) const KEPT_BYTES: usize = 4 << 20;

/// Where a follower begins.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Start {
    /// With the oldest entry that is stored.
    Oldest,
    /// With this many of the latest entries. With 0, it begins with the next entry that is appended.
    Last(u32),
    /// After the entry that came with this [cursor](Appended::cursor).
    After(Arc<str>),
}

impl Start {
    /// After the entry with this number. Unlike a cursor, a number does not notice that the object was deleted and made anew.
    #[must_use]
    pub fn after_number(number: u64) -> Self {
        Self::After(format!("{number}-0-0").into())
    }
}

/// A log, or the output of a task, whose entries are `V`.
pub(super) trait Source<V>: Clone + Send + Sync + 'static {
    /// Whether a follower may join a first request that is under way.
    const SHARES_FIRST_READ: bool;

    /// A name that distinguishes it from the object's other logs or outputs.
    fn name(&self) -> Arc<str>;

    fn query(&self, cursor: Option<String>, last: Option<u32>, wait: bool) -> Query;

    fn decode(&self, number: u64, text: &str) -> Result<V, Error>;

    /// Whether nothing comes after `entry`.
    fn is_last(entry: &V) -> bool;
}

impl<V: DeserializeOwned> Source<V> for Named {
    const SHARES_FIRST_READ: bool = true;

    fn name(&self) -> Arc<str> {
        self.of.name.clone()
    }

    fn query(&self, cursor: Option<String>, last: Option<u32>, wait: bool) -> Query {
        Query::Follow(Follow { log: self.of.name.clone(), cursor, last, wait })
    }

    fn decode(&self, number: u64, text: &str) -> Result<V, Error> {
        Self::decode(self, &Position::Number(number), Some(text))
    }

    fn is_last(_: &V) -> bool {
        false
    }
}

/// One entry of a log that is followed.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Appended<V> {
    /// Store it, or send it as an event's id. [`Start::After`] goes on from there.
    pub cursor: Arc<str>,
    /// Its number in the log.
    pub number: u64,
    /// The decoded entry. All followers in one process share it.
    pub value: Arc<V>,
}

impl<V> Clone for Appended<V> {
    fn clone(&self) -> Self {
        Self { cursor: Arc::clone(&self.cursor), number: self.number, value: Arc::clone(&self.value) }
    }
}

/// The next entries of a log that is followed. See [`RemoteLog::follow_pages`](crate::RemoteLog::follow_pages).
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FollowedPage<V> {
    /// The entries, the oldest first.
    pub entries: Vec<Appended<V>>,
    /// [`Start::After`] goes on behind this page from there.
    pub cursor: Arc<str>,
    /// Whether the follower now has every entry that was committed before it began. It stays true for later pages.
    pub caught_up: bool,
}

/// One page of entries, decoded from the owner's answer.
struct Answered<V> {
    entries: Vec<Appended<V>>,
    /// The cursor at which to go on, or why the next entry cannot be decoded.
    next: Result<Arc<str>, Error>,
    bytes: usize,
    is_last: bool,
}

impl<V> Answered<V> {
    fn of<S: Source<V>>(answer: Answer, source: &S) -> Result<Arc<Self>, Error> {
        let Answer::Appended(appended) = answer else { return Err(unexpected()) };
        let bytes = appended.entries.iter().map(|(.., text)| text.len()).sum();

        let mut entries = Vec::new();
        let mut next: Result<Arc<str>, Error> = Ok(appended.cursor.into());
        for (cursor, number, text) in appended.entries {
            match source.decode(number, &text) {
                Ok(value) => entries.push(Appended { cursor: cursor.into(), number, value: Arc::new(value) }),
                Err(error) => {
                    next = Err(error);
                    break;
                }
            }
        }

        let is_last = entries.last().is_some_and(|it| S::is_last(&it.value));
        Ok(Arc::new(Self { entries, next, bytes, is_last }))
    }

    /// Whether the owner has answered that there is no entry.
    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.next.is_ok()
    }

    /// Where to go on after the entries that could be decoded.
    fn cursor(&self) -> Result<Arc<str>, Error> {
        match self.entries.last() {
            Some(last) => Ok(Arc::clone(&last.cursor)),
            None => self.next.clone(),
        }
    }

    /// Whether a follower of this page has passed the entry `number`.
    fn reaches(&self, number: u64) -> Result<bool, Error> {
        // The text of a cursor begins with the number of its entry.
        let own: u64 = self.cursor()?.split('-').next().and_then(|it| it.parse().ok()).ok_or_else(unexpected)?;
        Ok(own >= number)
    }

    fn followed(&self, caught_up: bool) -> Result<FollowedPage<V>, Error> {
        Ok(FollowedPage { entries: self.entries.clone(), cursor: self.cursor()?, caught_up })
    }
}

/// A request for a page. It is cancelled when no follower waits for it.
type Request<V> = RemoteHandle<Result<Arc<Answered<V>>, Error>>;

/// The page that a follower asks for.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Wanted {
    start: Start,
    phase: Phase,
}

/// How far a follower has come, which decides what its request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    /// The request waits for nothing, so that an error shows at once.
    First,
    /// The request waits for the owner, but not for an entry.
    CatchingUp,
    /// The request waits until there is an entry.
    Waiting,
}

struct Pages<V: 'static> {
    /// The requests that are under way.
    asked: HashMap<Wanted, WeakShared<Request<V>>>,
    /// The last answers, the oldest first.
    kept: VecDeque<(Wanted, Arc<Answered<V>>)>,
}

impl<V> Pages<V> {
    fn keep(&mut self, wanted: Wanted, page: Arc<Answered<V>>) {
        self.kept.push_back((wanted, page));
        while self.kept.len() > KEPT_PAGES
            || (self.kept.len() > 1 && self.kept.iter().map(|(_, it)| it.bytes).sum::<usize>() > KEPT_BYTES)
        {
            self.kept.pop_front();
        }
    }
}

struct LogFeed<S, V: 'static> {
    asker: Asker,
    source: S,
    pages: Arc<Mutex<Pages<V>>>,
}

impl<S: Source<V>, V: Send + Sync + 'static> LogFeed<S, V> {
    /// Gets a page: from those that are kept, by joining a request that is under way, or by a new request.
    async fn page(&self, wanted: Wanted) -> Result<Arc<Answered<V>>, Error> {
        let request = {
            let mut pages = lock(&self.pages);
            if let Some((_, page)) = pages.kept.iter().rfind(|(kept, _)| *kept == wanted) {
                return Ok(Arc::clone(page));
            }

            let may_share = wanted.phase != Phase::First || S::SHARES_FIRST_READ;
            let asked = if may_share { pages.asked.get(&wanted).and_then(WeakShared::upgrade) } else { None };
            asked.unwrap_or_else(|| self.ask(&mut pages, wanted))
        };
        request.await
    }

    /// Reads on without waiting for an append. The page is empty only if the log had no more during this call.
    async fn stored_after(&self, cursor: Arc<str>) -> Result<Arc<Answered<V>>, Error> {
        let wanted = Wanted { start: Start::After(cursor), phase: Phase::CatchingUp };
        let page = self.page(wanted.clone()).await?;
        if !page.is_empty() {
            return Ok(page);
        }

        // That request may be another follower's, from before this one began. The next one cannot be.
        self.page(wanted).await
    }

    fn ask(&self, pages: &mut Pages<V>, wanted: Wanted) -> Shared<Request<V>> {
        let asker = self.asker.clone();
        let source = self.source.clone();
        let shared = Arc::clone(&self.pages);
        let own = wanted.clone();
        let request = spawn(async move {
            let page = answer(&asker, &source, &own).await.and_then(|answer| Answered::of(answer, &source));
            let mut pages = lock(&shared);
            pages.asked.remove(&own);

            // Keep a page only if the same request would always get it again. That excludes three cases. A cursor before
            // the first entry can stay the same when the object is deleted and created again. The last page of an output
            // can change, because a failed task may be retried. And an empty page is out of date with the next append.
            if let Ok(page) = &page
                && let Wanted { start: Start::After(cursor), phase: Phase::CatchingUp | Phase::Waiting } = &own
                && !cursor.starts_with("0-")
                && !page.is_last
                && !page.is_empty()
            {
                pages.keep(own, Arc::clone(page));
            }
            page
        });

        let request = request.shared();
        pages.asked.retain(|_, asked| asked.upgrade().is_some());
        if let Some(weak) = request.downgrade() {
            pages.asked.insert(wanted, weak);
        }
        request
    }
}

/// Asks the owner for a page. If the request waits, it is repeated until the cursor has moved.
async fn answer<V>(asker: &Asker, source: &impl Source<V>, wanted: &Wanted) -> Result<Answer, Error> {
    let (cursor, last) = match &wanted.start {
        Start::Oldest => (None, None),
        Start::Last(count) => (None, Some(*count)),
        Start::After(cursor) => (Some(&**cursor), None),
    };
    let query = source.query(cursor.map(str::to_owned), last, wanted.phase == Phase::Waiting);
    match wanted.phase {
        Phase::First => return asker.ask(query).await,
        Phase::CatchingUp => return asker.insist(&query).await,
        Phase::Waiting => {}
    }

    loop {
        let answer = asker.insist(&query).await?;
        if !matches!(&answer, Answer::Appended(appended) if Some(&*appended.cursor) == cursor) {
            return Ok(answer);
        }
    }
}

/// The entries from `start` on. It fails if the first request does.
pub(super) async fn follow<S: Source<V>, V: Send + Sync + 'static>(
    feeds: &Arc<Feeds>,
    asker: &Asker,
    source: S,
    start: Start,
) -> Result<impl Stream<Item = Result<Appended<V>, Error>> + use<S, V>, Error> {
    let entries_of = |page: Arc<Answered<V>>| {
        let indexes = 0..page.entries.len();
        stream::iter(indexes.map(move |at| Ok(page.entries[at].clone())))
    };

    let feed = join(feeds, asker, source);
    let first = feed.page(Wanted { start, phase: Phase::First }).await?;
    let later = stream::try_unfold((feed, Arc::clone(&first)), |(feed, before)| async move {
        if before.is_last {
            return Ok(None);
        }
        let page = feed.page(Wanted { start: Start::After(before.next.clone()?), phase: Phase::Waiting }).await?;
        feed.pace().await;
        Ok(Some((Arc::clone(&page), (feed, page))))
    });

    let pages = stream::iter([Ok::<_, Error>(first)]).chain(later).boxed();
    Ok(pages.map_ok(entries_of).try_flatten())
}

/// The pages of a log from `start` on. `newest` reads the number of the log's newest entry.
pub(super) async fn follow_pages<V, Reading>(
    feeds: &Arc<Feeds>,
    asker: &Asker,
    log: Named,
    start: Start,
    newest: Reading,
) -> Result<BoxStream<'static, Result<FollowedPage<V>, Error>>, Error>
where
    V: DeserializeOwned + Send + Sync + 'static,
    Reading: Future<Output = Result<u64, Error>>,
{
    // The first page comes before `newest`, because its cursor notices if the object is deleted after that. In the
    // other order, the follower could wait for a number that the next object of this key never reaches.
    let feed = join(feeds, asker, log);
    let first = feed.page(Wanted { start, phase: Phase::First }).await?;
    let newest = newest.await?;

    let follower = PageFollower { feed, newest, latest: first, has_begun: false, is_caught_up: false };
    let pages = stream::try_unfold(follower, |mut follower| async move {
        let page = follower.next().await?;
        Ok(Some((page, follower)))
    });
    Ok(pages.boxed())
}

/// One follower of a log's pages.
struct PageFollower<V: 'static> {
    feed: Arc<Feed<LogFeed<Named, V>>>,
    /// The number of the entry at which it catches up.
    newest: u64,
    /// The latest answer. It has not been shown yet, unless the follower `has_begun`.
    latest: Arc<Answered<V>>,
    has_begun: bool,
    is_caught_up: bool,
}

impl<V: DeserializeOwned + Send + Sync + 'static> PageFollower<V> {
    async fn next(&mut self) -> Result<FollowedPage<V>, Error> {
        if self.has_begun {
            self.read_on().await?;
            self.feed.pace().await;
        }
        self.has_begun = true;

        self.is_caught_up |= self.latest.reaches(self.newest)?;
        self.latest.followed(self.is_caught_up)
    }

    async fn read_on(&mut self) -> Result<(), Error> {
        if !self.is_caught_up {
            // The newest entry may have been deleted, so the follower catches up at the end of the log too.
            self.latest = self.feed.stored_after(self.latest.next.clone()?).await?;
            self.is_caught_up = self.latest.is_empty();
            return Ok(());
        }

        loop {
            let start = Start::After(self.latest.next.clone()?);
            self.latest = self.feed.page(Wanted { start, phase: Phase::Waiting }).await?;
            if !self.latest.is_empty() {
                return Ok(());
            }
        }
    }
}

/// The feed that all followers of `source` in this process share.
fn join<S: Source<V>, V: Send + Sync + 'static>(
    feeds: &Arc<Feeds>,
    asker: &Asker,
    source: S,
) -> Arc<Feed<LogFeed<S, V>>> {
    let name = source.name();
    let new = || {
        let pages = Pages { asked: HashMap::new(), kept: VecDeque::new() };
        LogFeed::<S, V> { asker: asker.clone(), source, pages: Arc::new(Mutex::new(pages)) }
    };
    feeds.join(&asker.object, Some(&name), |_| true, new)
}
