//! Follows a log, or the output of a task, from any process.
//!
//! A follower repeatedly asks the owner for the page of entries after its cursor. Followers with the same cursor share
//! one request and its decoded entries. The last pages are kept for followers that are a little behind. A follower that
//! is further behind makes requests of its own.

use super::feeds::{Asker, Feeds, spawn, unexpected};
use crate::page::Named;
use crate::{Error, lock};
use futures::future::{RemoteHandle, Shared, WeakShared};
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt, future, stream};
use leasehold_objects_calls::{Answer, Follow, Query};
use leasehold_objects_storage::entries::Position;
use serde::de::DeserializeOwned;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

/// What a feed keeps of its last answers, for followers that are a little behind.
const KEPT_PAGES: usize = 32;
const KEPT_BYTES: usize = 4 << 20;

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

    /// This page for a follower, which has caught up once it has passed the entry `newest`.
    fn followed(&self, newest: u64) -> Result<FollowedPage<V>, Error> {
        let cursor = match self.entries.last() {
            Some(last) => Arc::clone(&last.cursor),
            None => self.next.clone()?,
        };
        // The text of a cursor begins with the number of its entry.
        let number: u64 = cursor.split('-').next().and_then(|it| it.parse().ok()).ok_or_else(unexpected)?;
        Ok(FollowedPage { entries: self.entries.clone(), cursor, caught_up: number >= newest })
    }
}

/// A request for a page. It is cancelled when no follower waits for it.
type Request<V> = RemoteHandle<Result<Arc<Answered<V>>, Error>>;

/// The page that a follower asks for.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Wanted {
    start: Start,
    /// Whether the request waits until there is an entry. A follower's first request does not.
    waits: bool,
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

            let may_share = wanted.waits || S::SHARES_FIRST_READ;
            let asked = if may_share { pages.asked.get(&wanted).and_then(WeakShared::upgrade) } else { None };
            asked.unwrap_or_else(|| self.ask(&mut pages, wanted))
        };
        request.await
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

            // Keep a page only if the same request would always get it again. That excludes two cases. A cursor before
            // the first entry can stay the same when the object is deleted and created again. And the last page of an
            // output can change, because a failed task may be retried.
            if let Ok(page) = &page
                && let Wanted { start: Start::After(cursor), waits: true } = &own
                && !cursor.starts_with("0-")
                && !page.is_last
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
    let query = source.query(cursor.map(str::to_owned), last, wanted.waits);
    if !wanted.waits {
        return asker.ask(query).await;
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
    Ok(pages(feeds, asker, source, start).await?.map_ok(entries_of).try_flatten())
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
    let pages = pages(feeds, asker, log, start).await?;
    let newest = newest.await?;

    let mut is_first = true;
    let shown = pages.try_filter(move |page| future::ready(std::mem::take(&mut is_first) || !page.entries.is_empty()));
    Ok(shown.and_then(move |page| future::ready(page.followed(newest))).boxed())
}

/// The owner's answers from `start` on. The first does not wait for an entry, and has been read when this returns.
async fn pages<S: Source<V>, V: Send + Sync + 'static>(
    feeds: &Arc<Feeds>,
    asker: &Asker,
    source: S,
    start: Start,
) -> Result<BoxStream<'static, Result<Arc<Answered<V>>, Error>>, Error> {
    let name = source.name();
    let new = || {
        let pages = Pages { asked: HashMap::new(), kept: VecDeque::new() };
        LogFeed::<S, V> { asker: asker.clone(), source, pages: Arc::new(Mutex::new(pages)) }
    };
    let feed = feeds.join(&asker.object, Some(&name), |_| true, new);
    let first = feed.page(Wanted { start, waits: false }).await?;

    let later = stream::try_unfold((feed, Arc::clone(&first)), |(feed, before)| async move {
        if before.is_last {
            return Ok(None);
        }
        let start = Start::After(before.next.clone()?);
        let page = feed.page(Wanted { start, waits: true }).await?;
        feed.pace().await;
        Ok(Some((Arc::clone(&page), (feed, page))))
    });
    Ok(stream::iter([Ok(first)]).chain(later).boxed())
}
