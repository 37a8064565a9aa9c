//! Followers that have come equally far share a request and its decoded entries. One that is behind reads pages of its own (M7).

use super::feeds::{Asker, Feeds, spawn, unexpected};
use crate::page::Named;
use crate::{Error, lock};
use futures::future::{RemoteHandle, Shared, WeakShared};
use futures::{FutureExt, Stream, stream};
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
    /// With so many of the last entries. 0: with the next that is appended.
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

    /// Tells it from the others of its sort and object.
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
    /// The followers of one process share it.
    pub value: Arc<V>,
}

impl<V> Clone for Appended<V> {
    fn clone(&self) -> Self {
        Self { cursor: Arc::clone(&self.cursor), number: self.number, value: Arc::clone(&self.value) }
    }
}

/// A decoded answer.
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
        let (mut entries, bytes) = (Vec::new(), appended.entries.iter().map(|(.., text)| text.len()).sum());
        let decoded = appended.entries.into_iter().try_for_each(|(cursor, number, text)| {
            let value = Arc::new(source.decode(number, &text)?);
            entries.push(Appended { cursor: cursor.into(), number, value });
            Ok(())
        });
        let is_last = entries.last().is_some_and(|it| S::is_last(&it.value));
        Ok(Arc::new(Self { entries, next: decoded.map(|()| appended.cursor.into()), bytes, is_last }))
    }
}

/// It is abandoned when nobody waits for it.
type Request<V> = RemoteHandle<Result<Arc<Answered<V>>, Error>>;

/// Where a request begins, and whether it waits for an entry. A follower's first one does not.
type Wanted = (Start, bool);

struct Pages<V: 'static> {
    asked: HashMap<Wanted, WeakShared<Request<V>>>,
    /// The oldest first.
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
    async fn page(&self, wanted: Wanted) -> Result<Arc<Answered<V>>, Error> {
        let request = {
            let mut pages = lock(&self.pages);
            if let Some((_, page)) = pages.kept.iter().rfind(|(kept, _)| *kept == wanted) {
                return Ok(Arc::clone(page));
            }
            let asked =
                pages.asked.get(&wanted).filter(|_| wanted.1 || S::SHARES_FIRST_READ).and_then(WeakShared::upgrade);
            asked.unwrap_or_else(|| self.ask(&mut pages, wanted))
        };
        request.await
    }

    fn ask(&self, pages: &mut Pages<V>, wanted: Wanted) -> Shared<Request<V>> {
        let (asker, source, shared, own) =
            (self.asker.clone(), self.source.clone(), Arc::clone(&self.pages), wanted.clone());
        let request = spawn(async move {
            let page = answer(&asker, &source, &own).await.and_then(|answer| Answered::of(answer, &source));
            let mut pages = lock(&shared);
            pages.asked.remove(&own);
            // Before its first entry, an object has the same cursor in each of its lives. A failed task may be retried.
            if let (Ok(page), (Start::After(cursor), true)) = (&page, &own)
                && !cursor.starts_with("0-")
                && !page.is_last
            {
                pages.keep(own, Arc::clone(page));
            }
            page
        });
        let request = request.shared();
        pages.asked.retain(|_, asked| asked.upgrade().is_some());
        pages.asked.extend(request.downgrade().map(|request| (wanted, request)));
        request
    }
}

async fn answer<V>(asker: &Asker, source: &impl Source<V>, (start, wait): &Wanted) -> Result<Answer, Error> {
    let (cursor, last) = match start {
        Start::Oldest => (None, None),
        Start::Last(count) => (None, Some(*count)),
        Start::After(cursor) => (Some(&**cursor), None),
    };
    let query = source.query(cursor.map(str::to_owned), last, *wait);
    if !wait {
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
    let (name, pages) =
        (source.name(), || Arc::new(Mutex::new(Pages { asked: HashMap::new(), kept: VecDeque::new() })));
    let new = || LogFeed::<S, V> { asker: asker.clone(), source, pages: pages() };
    let feed = feeds.join((&asker.object, Some(&name)), |_| true, new);
    let first = feed.page((start, false)).await?;
    Ok(stream::try_unfold((feed, first, 0), |(feed, mut page, mut at)| async move {
        while at == page.entries.len() {
            if page.is_last {
                return Ok(None);
            }
            (page, at) = (feed.page((Start::After(page.next.clone()?), true)).await?, 0);
            feed.pace().await;
        }
        Ok(Some((page.entries[at].clone(), (feed, page, at + 1))))
    }))
}
