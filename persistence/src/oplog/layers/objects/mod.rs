//! [`ObjectBlobs`]: blob storage in a folder or in S3-compatible storage, through the crate `object_store`.
//!
//! All objects of a cluster are below `URL/CLUSTER/`, and nothing outside is read, listed or changed. A path always has
//! the same bytes. So a put that timed out does no harm if it lands later, and a repeated put finds its own bytes.
//!
//! | bound | is |
//! | --- | --- |
//! | calls at once | [`MAX_CALLS`]; others wait, within their deadline |
//! | a call, its repetitions included | [`Settings::request_timeout`] |
//! | an attempt of a call to S3 | half of that |
//! | repetitions | [`MAX_RETRIES`] |
//! | an object that is read | [`MAX_OBJECT`] bytes |

#[cfg(feature = "s3")]
mod credentials;
mod errors;
#[cfg(feature = "files")]
mod files;
#[cfg(feature = "s3")]
mod http;
#[cfg(feature = "s3")]
mod s3;

use super::blobs::Blobs;
use super::chunk;
use crate::oplog::Error;
use async_trait::async_trait;
use futures::stream::{self, BoxStream, Chunks};
use futures::{FutureExt, StreamExt};
use leasehold_model::ClusterName;
use leasehold_model::archive::{ArchiveUrl, Endpoint};
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The most concurrent calls of one process.
pub const MAX_CALLS: usize = 16;

/// How often a call to S3 is repeated.
pub const MAX_RETRIES: usize = 3;

/// The pause before a put that met a conflict is repeated.
const CONFLICT_PAUSE: Duration = Duration::from_millis(50);

/// The largest object that is read, in bytes: no chunk is larger.
pub const MAX_OBJECT: u64 = chunk::MAX_RAW as u64 + (1 << 20);

/// How many objects of a listing are fetched under one deadline.
const LISTED: usize = 512;

/// The longest that [`Settings::request_timeout`] may be.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(300);

/// How to reach the storage. All but the timeout is for S3.
#[derive(Clone)]
pub struct Settings {
    /// The storage's address, if it is not Amazon's.
    pub endpoint: Option<Endpoint>,
    /// The region. The default is the environment's `AWS_REGION` or `AWS_DEFAULT_REGION`, or else `us-east-1` if there
    /// is an endpoint.
    pub region: Option<String>,
    /// Where the credentials come from.
    pub credentials: Credentials,
    /// Certificates to trust beside the system's, PEM.
    pub ca_file: Option<PathBuf>,
    /// Whether an endpoint on another machine may be used without TLS.
    pub allow_http: bool,
    /// How long a call may take, up to [`MAX_TIMEOUT`].
    pub request_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            endpoint: None,
            region: None,
            credentials: Credentials::Environment,
            ca_file: None,
            allow_http: false,
            request_timeout: Duration::from_secs(10),
        }
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { endpoint, region, credentials, ca_file, allow_http, request_timeout } = self;
        let mut shown = f.debug_struct("Settings");
        shown.field("endpoint", endpoint).field("region", region).field("credentials", credentials);
        shown.field("ca_file", ca_file).field("allow_http", allow_http);
        shown.field("request_timeout", request_timeout).finish()
    }
}

/// Where the credentials for S3 come from.
#[derive(Clone)]
pub enum Credentials {
    /// The sources that AWS's own tools use: the variables `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and
    /// `AWS_SESSION_TOKEN`, a web identity, the container's credentials, or the role of an Amazon machine.
    Environment,
    /// The section `default` of an AWS credentials file (`aws_access_key_id = …`). It is read again regularly, so that
    /// keys can be rotated.
    File(PathBuf),
    /// These keys.
    Keys {
        /// The access key's id.
        id: String,
        /// The secret access key.
        secret: String,
        /// The session's token, of temporary keys.
        token: Option<String>,
    },
}

/// Hides the secret key and the token.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Environment => f.write_str("Environment"),
            Self::File(path) => write!(f, "File({})", path.display()),
            Self::Keys { id, .. } => write!(f, "Keys({id}, ***)"),
        }
    }
}

/// Blob storage of one cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ObjectBlobs(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Store,
    /// The folder or prefix that contains all objects.
    root: Path,
    place: errors::Place,
    request_timeout: Duration,
    calls: Arc<Semaphore>,
    /// Whether puts ask the storage not to replace an object. This is turned off if the storage does not support it.
    conditional: AtomicBool,
}

/// The backend that stores the objects.
#[derive(Debug, Clone)]
enum Store {
    #[cfg(feature = "s3")]
    S3(Arc<dyn ObjectStore>),
    #[cfg(feature = "files")]
    Folder(files::Folder),
}

impl Store {
    /// The backend's client.
    ///
    /// # Errors
    /// If the archive's folder is missing, or is not marked as an archive.
    async fn ready(&self) -> Outcome<Arc<dyn ObjectStore>> {
        match self {
            #[cfg(feature = "s3")]
            Self::S3(store) => Ok(Arc::clone(store)),
            #[cfg(feature = "files")]
            Self::Folder(folder) => folder.ready().await,
        }
    }

    /// Makes an existing object durable.
    async fn sync(&self, at: &Path) -> Outcome<()> {
        let _ = at;
        match self {
            #[cfg(feature = "s3")]
            Self::S3(_) => Ok(()),
            #[cfg(feature = "files")]
            Self::Folder(folder) => folder.sync(at).await,
        }
    }
}

/// Whether a new archive may be created in a folder that has none.
///
/// A folder whose file system is not mounted also looks empty. Objects that were written there would be hidden once it
/// is mounted again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begin {
    /// Create the archive if there is none. This is safe only while no list names an object
    /// ([`super::ChunkStore::has_objects`]).
    IfNone,
    /// Create nothing. Calls fail as unavailable until the archive exists.
    Never,
}

/// A listing that is being read, in batches of [`LISTED`] objects.
type Listed = Chunks<BoxStream<'static, Outcome<ObjectMeta>>>;

/// How far [`Blobs::list`] has come.
enum ListProgress {
    NotStarted,
    Reading(Listed),
    /// An error was reported, which ends the listing.
    Failed,
}

/// The result of a call to the backend.
type Outcome<T> = Result<T, object_store::Error>;

impl ObjectBlobs {
    /// Whether there is an archive at `url`. For S3 this is assumed. A folder is checked, for at most `within`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when the folder's file system does not answer.
    pub async fn is_begun(url: &ArchiveUrl, within: Duration) -> Result<bool, Error> {
        let _ = within;
        match url {
            #[cfg(feature = "files")]
            ArchiveUrl::Files(path) => files::is_begun(path, within).await,
            #[cfg(not(feature = "files"))]
            ArchiveUrl::Files(_) => Ok(true),
            ArchiveUrl::S3 { .. } => Ok(true),
        }
    }

    /// Opens the archive of `cluster` at `url`, and creates it if there is none. S3 is not called yet: see
    /// [`ObjectBlobs::check`].
    ///
    /// # Errors
    /// [`Error::Invalid`], with advice, if the settings are invalid or this build lacks the backend.
    /// [`Error::Unavailable`] if the folder may become usable later, because its file system is full, read-only or
    /// slow.
    pub async fn open(url: &ArchiveUrl, cluster: &ClusterName, settings: &Settings) -> Result<Self, Error> {
        Self::open_or(Begin::IfNone, url, cluster, settings).await
    }

    /// As [`ObjectBlobs::open`], but `begin` says whether a folder may be created and marked as an archive.
    ///
    /// # Errors
    /// As [`ObjectBlobs::open`]. With [`Begin::Never`], a missing folder is no error here, but calls fail until it
    /// exists.
    pub async fn open_or(
        begin: Begin,
        url: &ArchiveUrl,
        cluster: &ClusterName,
        settings: &Settings,
    ) -> Result<Self, Error> {
        let _ = begin;
        let invalid = |what: String| Error::Invalid(format!("archive {url}: {what}"));
        if settings.request_timeout.is_zero() || settings.request_timeout > MAX_TIMEOUT {
            let given = settings.request_timeout;
            return Err(invalid(format!("a request timeout of {given:?}: more than 0 and at most {MAX_TIMEOUT:?}")));
        }

        match url {
            #[cfg(feature = "files")]
            ArchiveUrl::Files(path) => {
                let folder = files::open(path, cluster, begin, settings.request_timeout).await?;
                let place = errors::Place { shown: format!("{url}/{cluster}"), kind: errors::Kind::Files };
                Self::new(Store::Folder(folder), cluster.as_str().to_owned(), place, settings)
            }
            #[cfg(not(feature = "files"))]
            ArchiveUrl::Files(_) => {
                Err(invalid("this build has no archive in files; build it with the cargo feature `files`".into()))
            }
            #[cfg(feature = "s3")]
            ArchiveUrl::S3 { bucket, prefix } => {
                let (store, kind) = s3::open(bucket, settings).map_err(invalid)?;
                let place = errors::Place { shown: format!("{url}/{cluster}"), kind };
                Self::new(Store::S3(store), format!("{prefix}/{cluster}"), place, settings)
            }
            #[cfg(not(feature = "s3"))]
            ArchiveUrl::S3 { .. } => {
                Err(invalid("this build has no archive in S3; build it with the cargo feature `s3`".into()))
            }
        }
    }

    fn new(store: Store, root: String, place: errors::Place, settings: &Settings) -> Result<Self, Error> {
        // This fails for a cluster with a name such as `..`.
        let root = Path::parse(root).map_err(|error| {
            Error::Invalid(format!("archive {}: the cluster's name makes no path: {error}", place.shown))
        })?;
        Ok(Self(Arc::new(Inner {
            store,
            root,
            place,
            request_timeout: settings.request_timeout,
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
            conditional: AtomicBool::new(true),
        })))
    }

    /// Tests the settings and permissions by putting, reading, listing and deleting an object. The listing need not
    /// show the object, because listings may lag.
    ///
    /// # Errors
    /// [`Error::Invalid`] when the storage refuses and a retry would not help. [`Error::Unavailable`] when it is
    /// unreachable or slow.
    pub async fn check(&self) -> Result<(), Error> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let folder = format!("check/{:x}-{:x}/", now.as_nanos(), std::process::id());
        let path = format!("{folder}object");
        let bytes = b"leasehold".to_vec();

        self.try_put(&path, bytes.clone()).await?;
        let found = self.try_get(&path).await?;
        let listed: Vec<_> = self.list(&folder).collect().await;
        self.try_delete(&path).await?;

        listed.into_iter().collect::<Result<Vec<_>, _>>()?;
        if found != Some(bytes) {
            let what = "what was stored is not found again at once: this storage cannot be used";
            return Err(Error::Invalid(format!("archive {}: {what}", self.place())));
        }
        Ok(())
    }

    /// The object's place in the storage.
    fn location(&self, path: &str) -> Result<Path, Error> {
        let refused = |why: &dyn fmt::Display| {
            Error::Invalid(format!("archive {}: {path:?} is no object's path: {why}", self.place()))
        };
        if path.starts_with('/') || path.ends_with('/') || path.is_empty() {
            return Err(refused(&"it is empty, or begins or ends with a slash"));
        }
        Path::parse(format!("{}/{path}", self.0.root)).map_err(|error| refused(&error))
    }

    /// Runs a call within the request timeout, with at most [`MAX_CALLS`] at once.
    ///
    /// A call to S3 is cancelled when it times out. A call to a file system cannot be cancelled, so it keeps its permit
    /// until it ends.
    async fn call<T: Send + 'static, F: Future<Output = Outcome<T>> + Send>(
        &self,
        operation: errors::Operation,
        path: &str,
        run: impl FnOnce(Arc<dyn ObjectStore>) -> F + Send + 'static,
    ) -> Result<Outcome<T>, Error> {
        let calls = Arc::clone(&self.0.calls);
        let is_cancellable = self.0.place.kind.ends_when_dropped();
        let store = self.0.store.clone();
        let bounded = async move {
            // The semaphore is never closed.
            let permit = calls.acquire_owned().await.ok();
            let run = async move {
                let outcome = match store.ready().await {
                    Ok(store) => run(store).await,
                    Err(error) => Err(error),
                };
                drop(permit);
                outcome
            };
            if is_cancellable {
                run.await
            } else {
                tokio::spawn(run).map(|ran| ran.unwrap_or_else(|error| Err(error.into()))).await
            }
        };

        let span = self.0.request_timeout;
        timeout(span, bounded).await.map_err(|_| Error::Unavailable(self.0.place.late(operation, path, span)))
    }

    fn failed(&self, operation: errors::Operation, path: &str, error: &object_store::Error) -> Error {
        let failure = self.0.place.failure(operation, path, error);
        tracing::debug!(%error, "a call to the archive failed");
        failure
    }

    /// As [`Blobs::put`], but fails with [`Error::Invalid`] if a retry would not help.
    async fn try_put(&self, path: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let location = self.location(path)?;
        let payload = PutPayload::from(bytes);
        let mut conditional = self.0.conditional.load(Ordering::Relaxed);
        let mut conflicts = 0;
        while conflicts <= MAX_RETRIES {
            let inner = Arc::clone(&self.0);
            let at = location.clone();
            let sent = payload.clone();
            let outcome = self
                .call(errors::Operation::Put, path, async move |to| inner.put(&*to, &at, sent, conditional).await)
                .await?;

            match outcome {
                Ok(()) => return Ok(()),
                Err(error) if conditional && errors::cannot_be_conditional(&error) => {
                    if self.0.conditional.swap(false, Ordering::Relaxed) {
                        tracing::info!(
                            archive = self.place(),
                            "this storage has no conditional put; its objects' paths are unique all the same"
                        );
                    }
                    conditional = false;
                }
                Err(object_store::Error::AlreadyExists { .. }) => {
                    if self.holds(path, &payload).await? {
                        return Ok(());
                    }
                    // S3 also answers 409 while another request for the path is under way, and then wants a retry.
                    conflicts += 1;
                    tokio::time::sleep(CONFLICT_PAUSE).await;
                }
                Err(error) => return Err(self.failed(errors::Operation::Put, path, &error)),
            }
        }

        let what = format!("{conflicts} puts were answered with a conflict, and no object is there; try again later");
        Err(Error::Unavailable(format!("archive {}: object {path:?}: {what}", self.place())))
    }

    /// Whether an earlier attempt stored `payload` at `path`. Any other object there is an error.
    async fn holds(&self, path: &str, payload: &PutPayload) -> Result<bool, Error> {
        let Some(found) = self.try_get(path).await? else { return Ok(false) };
        if payload.iter().flat_map(|part| part.iter()).eq(&found) {
            return Ok(true);
        }
        let what = "there is another object already; it was not replaced";
        Err(Error::Invalid(format!("archive {}: object {path:?}: {what}", self.place())))
    }

    async fn try_get(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        let location = self.location(path)?;
        // The inner `Err` is the size of an object that is too large to read.
        let read = async move |store: Arc<dyn ObjectStore>| {
            let found = store.get_opts(&location, GetOptions::default()).await?;
            let size = found.meta.size;
            if size > MAX_OBJECT { Ok(Err(size)) } else { Ok(Ok(found.bytes().await?)) }
        };
        match self.call(errors::Operation::Get, path, read).await? {
            Ok(Ok(bytes)) => Ok(Some(bytes.into())),
            Ok(Err(size)) => {
                let place = format!("archive {}: object {path:?}", self.place());
                Err(Error::Corrupt { place, what: format!("{size} bytes: no chunk has more than {MAX_OBJECT}") })
            }
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(errors::Operation::Get, path, &error)),
        }
    }

    async fn try_delete(&self, path: &str) -> Result<(), Error> {
        let location = self.location(path)?;
        let deletion = async move |store: Arc<dyn ObjectStore>| store.delete(&location).await;
        match self.call(errors::Operation::Delete, path, deletion).await? {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(errors::Operation::Delete, path, &error)),
        }
    }

    /// The location of `folder`, which must be empty or end with a slash.
    fn folder(&self, folder: &str) -> Result<Path, Error> {
        match folder.strip_suffix('/') {
            Some(path) => self.location(path),
            None if folder.is_empty() => Ok(self.0.root.clone()),
            None => {
                let why = "a folder's path ends with a slash";
                Err(Error::Invalid(format!("archive {}: {folder:?} cannot be listed: {why}", self.place())))
            }
        }
    }
}

impl Inner {
    /// Puts an object and makes it durable. If an object exists at `at` already, the existing object is made durable
    /// before the conflict is reported.
    async fn put(&self, to: &dyn ObjectStore, at: &Path, payload: PutPayload, conditional: bool) -> Outcome<()> {
        let mode = if conditional { PutMode::Create } else { PutMode::Overwrite };
        let put = to.put_opts(at, payload, PutOptions { mode, ..PutOptions::default() }).await;
        if matches!(put, Ok(_) | Err(object_store::Error::AlreadyExists { .. })) {
            self.store.sync(at).await?;
        }
        put.map(drop)
    }
}

/// Reports invalid settings as unavailable, because callers can only retry.
fn unavailable(error: Error) -> Error {
    match error {
        Error::Invalid(what) => Error::Unavailable(what),
        Error::Fenced { .. }
        | Error::IndexConflict { .. }
        | Error::Unavailable(_)
        | Error::Unknown(_)
        | Error::Corrupt { .. } => error,
    }
}

#[async_trait]
impl Blobs for ObjectBlobs {
    fn place(&self) -> String {
        self.0.place.shown.clone()
    }

    async fn put(&self, path: &str, bytes: Vec<u8>) -> Result<(), Error> {
        self.try_put(path, bytes).await.map_err(unavailable)
    }

    async fn get(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        self.try_get(path).await.map_err(unavailable)
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.try_delete(path).await.map_err(unavailable)
    }

    fn list(&self, folder: &str) -> BoxStream<'static, Result<String, Error>> {
        let at = match self.folder(folder) {
            Ok(at) => at,
            Err(error) => return stream::iter([Err(unavailable(error))]).boxed(),
        };
        let blobs = self.clone();
        let folder = folder.to_owned();

        // Each batch has its own deadline, so the consumer may take any time between batches.
        let parts = stream::unfold(ListProgress::NotStarted, move |progress: ListProgress| {
            let blobs = blobs.clone();
            let folder = folder.clone();
            let at = at.clone();
            async move {
                let begun = match progress {
                    ListProgress::NotStarted => None,
                    ListProgress::Reading(objects) => Some(objects),
                    ListProgress::Failed => return None,
                };
                let next = async move |store: Arc<dyn ObjectStore>| {
                    let mut objects = begun.unwrap_or_else(|| store.list(Some(&at)).chunks(LISTED));
                    Ok((objects.next().await, objects))
                };
                let outcome = blobs.call(errors::Operation::List, &folder, next).await;

                let failed =
                    |error: &object_store::Error| unavailable(blobs.failed(errors::Operation::List, &folder, error));
                match outcome {
                    Ok(Ok((None, _))) => None,
                    Ok(Ok((Some(part), objects))) => {
                        let paths = part.into_iter().filter_map(|object| match object {
                            Ok(object) => blobs.relative(&object.location).map(Ok),
                            Err(error) => Some(Err(failed(&error))),
                        });
                        let paths: Vec<_> = paths.collect();
                        let has_failed = paths.iter().any(Result::is_err);
                        let progress = if has_failed { ListProgress::Failed } else { ListProgress::Reading(objects) };
                        Some((paths, progress))
                    }
                    Ok(Err(error)) => Some((vec![Err(failed(&error))], ListProgress::Failed)),
                    Err(error) => Some((vec![Err(error)], ListProgress::Failed)),
                }
            }
        });
        parts.flat_map(stream::iter).boxed()
    }
}

impl ObjectBlobs {
    /// The path of `location` below the archive's root, which is the form that [`Blobs`] uses.
    fn relative(&self, location: &Path) -> Option<String> {
        location.as_ref().strip_prefix(self.0.root.as_ref())?.strip_prefix('/').map(str::to_owned)
    }
}
