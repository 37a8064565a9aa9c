//! Calls and reads any object of the cluster, from an executor or a worker.
//!
//! `leasehold-objects-calls` finds the owner and repeats requests. This module adds the types of states, arguments and
//! entries.

mod call;
pub(crate) mod feeds;
pub(crate) mod follow;
mod output;
mod remote;
mod watch;

pub use call::{Call, RefusableCall};
pub(crate) use call::{Unsuccessful, result_of};
pub use follow::{Appended, FollowedPage, Start};
pub use output::{Output, OutputEvent, TaskEnd, TaskRef};
pub use remote::{Remote, RemoteLog, RemoteMap};

use crate::live::Registries;
use crate::{Args, Error, Kind, Method, Object, Options};
use feeds::Feeds;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, stream};
use leasehold_actors::extension::BuilderExt;
use leasehold_objects_calls::{self as calls, SecretSource};
use leasehold_objects_storage::AnyShards;
use leasehold_shards::Builder;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Calls and reads any object, wherever its shard is. Cheap to clone; use it as your web framework's state.
///
/// An executor gets one from [`Store::client`](crate::Store::client), and any other process from [`Client::for_worker`].
#[derive(Clone)]
pub struct Client {
    calls: calls::Client,
    /// `None` in a worker.
    pub(crate) shards: Option<AnyShards>,
    feeds: Arc<Feeds>,
    pub(crate) registries: Arc<Registries>,
}

/// Where a worker finds the secret of the namespace. The worker signs each of its requests with that secret.
#[derive(Debug, Clone)]
pub struct Secret(Source);

#[derive(Debug, Clone)]
enum Source {
    Store(Options),
    File(PathBuf),
}

impl Secret {
    /// In the database of the objects: `Secret::store(connect("postgres://..."))`. The worker reads nothing else there.
    #[must_use]
    pub const fn store(database: Options) -> Self {
        Self(Source::Store(database))
    }

    /// In a file that has what `shard-manager objects secret` prints.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self(Source::File(path.into()))
    }
}

impl Client {
    pub(crate) fn new(calls: calls::Client, shards: Option<AnyShards>) -> Self {
        Self { calls, shards, feeds: Arc::new(Feeds::start()), registries: Arc::default() }
    }

    /// A client for a process that holds no shards. It does not join the cluster, and does not wait for a manager here.
    /// Each call waits for one, until its timeout.
    ///
    /// `cluster` only says how to reach the cluster. Its other options are ignored.
    ///
    /// ```no_run
    /// # use leasehold_objects::{Client, Error, Secret};
    /// # async fn run() -> Result<(), Error> {
    /// let client = Client::for_worker(leasehold_shards::join("m1:7470"), Secret::file("/run/secrets/objects")).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// An option is wrong, or the secret cannot be read. A database that is away is asked again at the first call.
    pub async fn for_worker(cluster: Builder, secret: Secret) -> Result<Self, Error> {
        let secret = match secret.0 {
            Source::Store(database) => SecretSource::Store(database.settings),
            Source::File(path) => SecretSource::File(path),
        };
        let reach = cluster.reach().map_err(Error::InvalidField)?;
        Ok(Self::new(calls::Client::for_worker(reach, secret).await?, None))
    }

    /// Runs `method` on the object `key`. It takes effect at most once, even if the shard moves or its owner crashes.
    /// Await the result.
    pub fn call<T, A: Args, R>(&self, method: Method<T, A, R>, key: &str, args: A) -> Call<R> {
        Call::new(self, method.kind().object(key), method.name(), method.encode_args(&args))
    }

    /// The object `key` of the kind `T`. Call its methods by their names, as in `client.to::<Account>("ann").deposit(5)`,
    /// and await the result. It also has all functions of a [`Remote`], such as `read` and `log`.
    pub fn to<T: Object>(&self, key: &str) -> T::Handle<Remote<T>> {
        T::handle(self.at(T::KIND, key))
    }

    /// A handle to read, watch or follow one object through its owner. These reads do not wait for a turn of the
    /// object, and do not delay a hand-over of its shard.
    pub fn at<T>(&self, kind: Kind<T>, key: &str) -> Remote<T> {
        Remote::new(self, kind, key)
    }

    /// Lists the keys of the stored objects of `kind`, in byte order. It returns at most `limit` keys, and `limit` must
    /// be 1 to 1,000. For the next page, give the last key as `after`. A page with fewer keys than `limit` is the last.
    ///
    /// # Errors
    /// [`Error::InvalidField`] for a bad name, key or limit, and [`Error::Unreachable`] if no executor answers within 30 s.
    pub async fn keys<T>(&self, kind: Kind<T>, after: Option<&str>, limit: u32) -> Result<Vec<String>, Error> {
        let keys = self.calls.keys(kind.name().into(), after.map(Arc::from), limit, DEFAULT_TIMEOUT).await?;
        Ok(keys.iter().map(ToString::to_string).collect())
    }

    /// Ends `items` with an error when the executor leaves the cluster.
    fn fail_on_stop<V: 'static>(
        &self,
        items: impl Stream<Item = Result<V, Error>> + Send + 'static,
    ) -> BoxStream<'static, Result<V, Error>> {
        let mut items = items.boxed().take_until(self.left());
        let with_error = stream::poll_fn(move |cx| match std::task::ready!(items.poll_next_unpin(cx)) {
            Some(item) => Poll::Ready(Some(item)),
            // `take_result` is `Some` once, and only if leaving the cluster has ended the stream.
            None => Poll::Ready(items.take_result().map(|()| Err(stopping()))),
        });
        with_error.boxed()
    }

    /// Waits until the executor has left the cluster.
    fn left(&self) -> BoxFuture<'static, ()> {
        self.shards.as_ref().map_or_else(|| std::future::pending().boxed(), |shards| shards.left())
    }
}

fn stopping() -> Error {
    Error::Unreachable("this process is stopping; go on from the cursor at another".to_owned())
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("is_worker", &self.shards.is_none()).finish_non_exhaustive()
    }
}
