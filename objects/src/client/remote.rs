//! One object, as any process sees it through its owner.

use super::feeds::{Asker, unexpected};
use super::{Appended, Call, Client, DEFAULT_TIMEOUT, FollowedPage, Output, Start, TaskRef, follow, output, watch};
use crate::codec::Codec;
use crate::page::{self, Named, only};
use crate::{Args, Encoded, Error, Kind, Method, Page, State, TaskDefinition, limits, updates};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use leasehold_objects_calls::{Answer, Query};
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::entries::{Listing, Position, Range};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

/// An object whose state is `T`, wherever its shard is. See [`Client::at`]. All that it reads is committed.
///
/// # Errors
/// [`Error::Unreachable`] if no owner has answered in time, [`Error::InvalidField`] for a bad key, name or limit, and
/// [`Error::InvalidState`] for what cannot be decoded.
#[must_use]
pub struct Remote<T> {
    client: Client,
    asker: Asker,
    kind: Kind<T>,
}

impl<T> Remote<T> {
    pub(super) fn new(client: &Client, kind: Kind<T>, key: &str) -> Self {
        let asker = Asker { calls: client.calls.clone(), object: kind.object(key), timeout: DEFAULT_TIMEOUT };
        Self { client: client.clone(), asker, kind }
    }

    /// How long each read or call may take, 1 ms to 1 h. Default: 30 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.asker.timeout = timeout;
        self
    }

    /// Its log with this name, whose entries are `V`.
    pub fn log<V>(&self, name: &str) -> RemoteLog<V> {
        RemoteLog { entries: self.entries(true, name), fails_on_stop: false, value: PhantomData }
    }

    /// Its map with this name.
    pub fn map<V>(&self, name: &str) -> RemoteMap<V> {
        RemoteMap(self.entries(false, name), PhantomData)
    }

    /// The stored updates of a [`LiveDocument`](crate::LiveDocument), in order. They add up to a whole document that is no
    /// older than this call. It needs no instance.
    pub async fn updates(&self) -> Result<Vec<Vec<u8>>, Error> {
        let log = self.log(updates::LOG);
        updates::read_from_anywhere(|page| log.page(page)).await
    }

    /// Streams the items that a task of `definition` [emits](crate::Task::emit), each once and in order. It can be
    /// called before, while or after the task runs.
    ///
    /// If `after` is an [`Output::cursor`], the stream continues after that event. Otherwise it begins at the start of
    /// the latest attempt. The stream ends only after [`OutputEvent::End`](crate::OutputEvent::End) or an error.
    ///
    /// A cancelled attempt's buffered items are dropped, and its output can stay about 12 minutes beyond `keep_output`.
    /// If an operator retries a failed task, its events follow the end, and only a new reader gets them.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is no such output, or its task is of another definition. Both this call and the
    /// stream can fail with [`Error::CursorLost`] if the output has been removed, and with [`Error::Unreachable`] when
    /// this executor leaves the cluster.
    pub async fn output_of<V: DeserializeOwned + Send + Sync + 'static>(
        &self,
        definition: TaskDefinition<T, impl Sized, impl Sized>,
        task: TaskRef<'_>,
        after: Option<&str>,
    ) -> Result<BoxStream<'static, Result<Output<V>, Error>>, Error> {
        let kind = self.kind.name();
        if definition.kind().name() != kind {
            return Err(Error::InvalidField(format!("definition: {definition} is not a task of the kind {kind}")));
        }

        let first_read = output::read(&self.client.feeds, &self.asker, Some(definition.name()), task, after);
        tokio::select! {
            events = first_read => Ok(self.client.fail_on_stop(events?)),
            () = self.client.left() => Err(super::stopping()),
        }
    }

    /// Calls a method that has no definition here, with plain JSON.
    pub fn call(&self, method: &str, args: &[Value]) -> Call<Value> {
        let args = serde_json::to_string(args).map_err(|why| Error::InvalidArgument(format!("args: {why}")));
        Call::new(&self.client, self.asker.object.clone(), method, args.map(Into::into)).timeout(self.asker.timeout)
    }

    pub(crate) fn call_method<A: Args, R>(&self, method: Method<T, A, R>, args: A) -> Call<R> {
        self.client.call(method, &self.asker.object.key, args)
    }

    fn entries(&self, is_log: bool, name: &str) -> Entries {
        let named = Named::new(&self.asker.object, &(self.kind.options)(), is_log, name);
        Entries { client: self.client.clone(), asker: self.asker.clone(), named }
    }
}

impl<T: State> Remote<T> {
    /// The state, or the initial one if the object has no row.
    pub async fn read(&self) -> Result<T, Error> {
        self.read_state(false).await
    }

    /// Like [`read`](Self::read), but from the owner's memory, which spares the database. It sees every commit, but no
    /// change that was made by hand with SQL.
    pub async fn read_cached(&self) -> Result<T, Error> {
        match self.read_state(true).await {
            // The cached row cannot be decoded, but the stored one may have been repaired.
            Err(Error::InvalidState(_)) => {}
            read => return read,
        }
        self.read().await
    }

    async fn read_state(&self, cached: bool) -> Result<T, Error> {
        let answer = self.asker.ask(Query::State { seen: None, cached }).await?;
        let (_, state) = watch::read(answer)?;
        self.decoder()(state.as_ref())
    }

    /// Streams the state, now and after each commit. The stream continues if the shard moves or its owner crashes. It
    /// skips states if it is read slowly. It ends after an error, and when this executor leaves the cluster.
    pub async fn watch(&self) -> Result<impl Stream<Item = Result<T, Error>> + Send + Unpin + use<T>, Error> {
        let states = watch::watch(&self.client.feeds, &self.asker, self.decoder()).await?;
        Ok(states.take_until(self.client.left()).boxed())
    }

    fn decoder(&self) -> impl Fn(Option<&Encoded>) -> Result<T, Error> + Send + Sync + use<T> {
        let codec = Codec::new((self.kind.options)());
        let ObjectId { kind, key } = self.asker.object.clone();
        move |state| {
            let decoded = state.map_or_else(|| Ok(T::initial()), |state| codec.decode(state));
            decoded.map_err(|why| Error::InvalidState(format!("{kind} {key:?}: state: it cannot be decoded: {why}")))
        }
    }
}

struct Entries {
    client: Client,
    asker: Asker,
    named: Named,
}

impl Entries {
    async fn read(&self, range: Range) -> Result<Listing, Error> {
        let range = self.named.within(range);
        range.checked()?;
        let Answer::Entries(listing) = self.asker.ask(Query::Page(range)).await? else { return Err(unexpected()) };
        Ok(listing)
    }

    /// The number of a log's newest entry, or 0 if it has none.
    async fn newest_number(&self) -> Result<u64, Error> {
        let newest = self.read(Range { keys_only: true, ..Page::<u64>::last(1).range() }).await?;
        match newest.first() {
            Some((Position::Number(number), _)) => Ok(*number),
            Some((Position::Key(_), _)) => Err(unexpected()),
            None => Ok(0),
        }
    }
}

/// A log of a [`Remote`] object.
#[must_use]
pub struct RemoteLog<V> {
    entries: Entries,
    fails_on_stop: bool,
    value: PhantomData<fn() -> V>,
}

impl<V: DeserializeOwned> RemoteLog<V> {
    /// The entry with this number.
    pub async fn get(&self, number: u64) -> Result<Option<V>, Error> {
        self.entries.named.first(&self.entries.read(only(Position::Number(number))).await?)
    }

    /// Some entries, each with its number.
    pub async fn page(&self, page: Page<u64>) -> Result<Vec<(u64, V)>, Error> {
        self.entries.named.numbered(&self.entries.read(page.range()).await?)
    }

    /// Streams the entries of `page` and of all pages after it, in its direction and within its bounds. This is no
    /// snapshot: the log may change between two pages.
    pub fn entries(&self, page: Page<u64>) -> impl Stream<Item = Result<(u64, V), Error>> + Unpin + use<'_, V> {
        page::entries(page.range(), |range| self.entries.read(range), |listing| self.entries.named.numbered(listing))
    }

    /// All [entries](Self::entries), the oldest first. They must fit into memory.
    pub async fn all(&self) -> Result<Vec<(u64, V)>, Error> {
        self.entries(Page::LARGEST).try_collect().await
    }

    /// Makes the streams of `follow` fail with [`Error::Unreachable`] when this executor leaves the cluster. By
    /// default, they end without an error.
    pub fn fail_on_stop(self) -> Self {
        Self { fails_on_stop: true, ..self }
    }

    /// Streams each entry that is appended, once and in order, even if the shard moves or its owner crashes. Later
    /// changes to an entry are not streamed. The followers in one process share their requests. The stream ends after
    /// an error, and when this executor leaves the cluster.
    ///
    /// # Errors
    /// Both this call and the stream fail with [`Error::CursorLost`] if the object was deleted, or if entries were
    /// removed before the follower saw them. The stream does not fail when the owner is unreachable: it waits without a
    /// deadline.
    pub async fn follow(
        &self,
        start: Start,
    ) -> Result<impl Stream<Item = Result<Appended<V>, Error>> + Send + Unpin + use<V>, Error>
    where
        V: Send + Sync + 'static,
    {
        let Entries { client, asker, named } = &self.entries;
        limits::check_name("log", &named.of.name)?;
        let entries = follow::follow(&client.feeds, asker, named.clone(), start).await?;
        Ok(self.until_stop(entries))
    }

    /// Like [`follow`](Self::follow), but streams pages, each of which says whether the follower has
    /// [caught up](FollowedPage::caught_up). The first page comes at once, even if it is empty. A later one is empty
    /// only if the follower catches up with it, because the entries that it lacked were deleted.
    ///
    /// # Errors
    /// As [`follow`](Self::follow).
    pub async fn follow_pages(
        &self,
        start: Start,
    ) -> Result<impl Stream<Item = Result<FollowedPage<V>, Error>> + Send + Unpin + use<V>, Error>
    where
        V: Send + Sync + 'static,
    {
        let Entries { client, asker, named } = &self.entries;
        limits::check_name("log", &named.of.name)?;
        let newest = self.entries.newest_number();
        let pages = follow::follow_pages(&client.feeds, asker, named.clone(), start, newest).await?;
        Ok(self.until_stop(pages))
    }

    fn until_stop<I: 'static>(
        &self,
        items: impl Stream<Item = Result<I, Error>> + Send + 'static,
    ) -> BoxStream<'static, Result<I, Error>> {
        let client = &self.entries.client;
        if self.fails_on_stop { client.fail_on_stop(items) } else { items.take_until(client.left()).boxed() }
    }
}

/// A map of a [`Remote`] object.
#[must_use]
pub struct RemoteMap<V>(Entries, PhantomData<fn() -> V>);

impl<V: DeserializeOwned> RemoteMap<V> {
    /// The entry with this key.
    pub async fn get(&self, key: &str) -> Result<Option<V>, Error> {
        self.0.named.first(&self.0.read(only(Position::Key(key.into()))).await?)
    }

    /// Some entries, each with its key.
    pub async fn page(&self, page: Page<&str>) -> Result<Vec<(String, V)>, Error> {
        self.0.named.keyed(&self.0.read(page.range()).await?)
    }

    /// Streams the entries of `page` and of all pages after it, in its direction and within its bounds. This is no
    /// snapshot: the map may change between two pages.
    pub fn entries(&self, page: Page<&str>) -> impl Stream<Item = Result<(String, V), Error>> + Unpin + use<'_, V> {
        page::entries(page.range(), |range| self.0.read(range), |listing| self.0.named.keyed(listing))
    }

    /// All [entries](Self::entries), in the order of their keys. They must fit into memory.
    pub async fn all(&self) -> Result<Vec<(String, V)>, Error> {
        self.entries(Page::LARGEST).try_collect().await
    }
}

impl<T> Clone for Remote<T> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), asker: self.asker.clone(), kind: self.kind }
    }
}

impl<T> fmt::Debug for Remote<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Remote").field(&self.asker.object).finish()
    }
}

impl<V> fmt::Debug for RemoteLog<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemoteLog").field(&self.entries.named).finish()
    }
}

impl<V> fmt::Debug for RemoteMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemoteMap").field(&self.0.named).finish()
    }
}
