//! Keeps strangers from calling methods at the reserved path.
//!
//! All processes of a namespace share one *secret*, which is stored in the database of objects. Each request carries a
//! *proof*: the HMAC of its body under that secret. An operator can replace the secret, so both sides read it again
//! when a proof does not fit.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use leasehold_objects_storage::{Error, Settings, limits, lock};
use leasehold_persistence::objects::{Error as StoreError, ObjectStore, SecretChange};
use leasehold_persistence::silence;
use ring::hmac::{self, HMAC_SHA256, Key};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long an executor uses a secret before it reads it again.
const FRESH: Duration = Duration::from_secs(5);
/// The least time between two reads, however many proofs are wrong.
const READ_PAUSE: Duration = Duration::from_millis(200);
/// How long a request waits for the database if it can fall back on a secret that was read earlier.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long a request waits for each answer of the database if no secret was read yet.
const FIRST_PATIENCE: Duration = Duration::from_secs(5);
const MIN_BYTES: usize = 16;
const MAX_FILE_BYTES: u64 = 4096;

/// Where a worker gets the secret.
pub enum SecretSource {
    /// The database of the objects. The worker connects only to read the secret.
    Store(Settings),
    /// What `shard-manager objects secret` has printed.
    File(PathBuf),
    /// The secret itself.
    Given(String),
}

enum Source {
    Executor(Arc<dyn ObjectStore>, Arc<str>),
    /// The string is the cluster's name, which is the default namespace.
    Worker(SecretSource, String),
}

pub(crate) struct Secret {
    source: Arc<Source>,
    /// The result of the last read, and its time. If the database is unavailable, the earlier key is kept.
    known: Mutex<Option<(Result<Key, Error>, Instant)>>,
    /// Held during a read, so that concurrent requests share it.
    reading: tokio::sync::Mutex<()>,
}

impl Secret {
    pub fn of_executor(store: &Arc<dyn ObjectStore>, namespace: &Arc<str>) -> Self {
        Self::new(Source::Executor(Arc::clone(store), namespace.clone()))
    }

    pub fn of_worker(source: SecretSource, cluster: String) -> Self {
        Self::new(Source::Worker(source, cluster))
    }

    fn new(source: Source) -> Self {
        Self { source: Arc::new(source), known: Mutex::default(), reading: tokio::sync::Mutex::default() }
    }

    /// The key with which to sign requests. Creates the secret if there is none. Pass `was_refused` after an owner has
    /// refused a proof, to have the secret read again.
    pub async fn key(&self, was_refused: bool) -> Result<Key, Error> {
        if was_refused {
            return self.key_within(READ_PAUSE, true).await;
        }
        let max_age = if matches!(*self.source, Source::Executor(..)) { FRESH } else { Duration::MAX };
        self.key_within(max_age, true).await
    }

    /// Creates the secret if none is stored yet. If that fails, the secret is created later, by the first call of a
    /// method.
    pub async fn make(self: Arc<Self>) {
        if let Err(error) = self.key(false).await {
            tracing::info!(%error, "the secret of calls was not made, so `objects show` may not see running turns");
        }
    }

    pub fn proof(key: &Key, body: &[u8]) -> String {
        BASE64.encode(hmac::sign(key, body))
    }

    /// Checks the proof of a request (M4). Anybody can send a request, so this never creates the secret or its table.
    pub async fn check(&self, proof: &str, body: &[u8]) -> Result<(), Error> {
        let proof = BASE64.decode(proof).unwrap_or_default();

        // If the proof does not fit the cached secret, the secret may have been replaced. So try again with a newer
        // one.
        for age in [FRESH, READ_PAUSE] {
            match self.key_within(age, false).await {
                Ok(key) if hmac::verify(&key, body, &proof).is_ok() => return Ok(()),
                Ok(_) | Err(Error::BadSecret(_)) => {}
                // The error may name the database and the sender is not authenticated, so only the log gets the error.
                Err(error) => {
                    tracing::debug!(%error, "a proof cannot be checked");
                    return Err(Error::Unreachable("the owner cannot read the namespace's secret".to_owned()));
                }
            }
        }
        Err(wrong_secret())
    }

    /// The result of the last read, if it can still be used. A failed read is used for [`READ_PAUSE`] only.
    fn cached_key(&self, max_age: Duration, creates: bool) -> Option<Result<Key, Error>> {
        let (key, read_at) = lock(&self.known).clone()?;
        if creates && matches!(key, Err(Error::BadSecret(_))) {
            // The last read has found no secret, and this caller is to create it.
            return None;
        }

        let max_age = if key.is_ok() { max_age } else { READ_PAUSE };
        if read_at.elapsed() < max_age { Some(key) } else { None }
    }

    /// The key, which is read again if it is older than `max_age`. With `creates`, a missing secret is created.
    async fn key_within(&self, max_age: Duration, creates: bool) -> Result<Key, Error> {
        if let Some(key) = self.cached_key(max_age, creates) {
            return key;
        }

        // Another request may have read the secret while this one waited for the lock.
        let _reading = self.reading.lock().await;
        if let Some(key) = self.cached_key(max_age, creates) {
            return key;
        }

        let older = lock(&self.known).clone().and_then(|(key, _)| key.ok());
        let silent =
            |patience| Error::StoreUnavailable(format!("secret: the database has not answered within {patience:?}"));
        let read = if older.is_some() {
            // The read goes on if it is late, because dropping it would close its session.
            let source = Arc::clone(&self.source);
            let read = tokio::spawn(async move { source.read(creates).await });
            timeout(PATIENCE, read).await.ok().and_then(Result::ok).unwrap_or_else(|| Err(silent(PATIENCE)))
        } else {
            let read = silence::timeout(FIRST_PATIENCE, self.source.read(creates)).await;
            read.unwrap_or_else(|_| Err(silent(FIRST_PATIENCE)))
        };
        let key = match (read, older) {
            (Err(Error::StoreUnavailable(_)), Some(older)) => Ok(older),
            (read, _) => read.map(|secret| Key::new(HMAC_SHA256, secret.as_bytes())),
        };

        *lock(&self.known) = Some((key.clone(), Instant::now()));
        key
    }
}

impl Source {
    async fn read(&self, creates: bool) -> Result<String, Error> {
        match self {
            Self::Executor(store, namespace) => match read_stored(&**store, namespace, SecretChange::None).await {
                Err(Error::BadSecret(_)) if creates => {
                    read_stored(&**store, namespace, SecretChange::Create(&random_secret()?)).await
                }
                read => read,
            },
            Self::Worker(SecretSource::Store(settings), cluster) => {
                let namespace = settings.namespace.as_deref().unwrap_or(cluster);
                let (_, secret) = stored_secret(settings.clone(), namespace, false).await?;
                Ok(secret)
            }
            Self::Worker(SecretSource::Given(secret), _) => Ok(secret.clone()),
            Self::Worker(SecretSource::File(path), _) => read_file(path),
        }
    }
}

fn wrong_secret() -> Error {
    Error::BadSecret("the owner has another secret; check the caller's store, namespace or secret_file".to_owned())
}

fn random_secret() -> Result<String, Error> {
    let bytes = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    let bytes = bytes.map_err(|_| Error::InvalidState("secret: the system has no random numbers".to_owned()))?;
    Ok(BASE64.encode(bytes.expose()))
}

fn read_file(path: &Path) -> Result<String, Error> {
    let invalid = |why: &dyn std::fmt::Display| Error::InvalidField(format!("secret_file: {}: {why}", path.display()));
    let file = std::fs::File::open(path).map_err(|why| invalid(&why))?;
    let text = std::io::read_to_string(std::io::Read::take(file, MAX_FILE_BYTES)).map_err(|why| invalid(&why))?;

    // A byte order mark and surrounding white space are not part of the secret.
    let secret = text.trim_start_matches('\u{feff}').trim();
    if secret.len() < MIN_BYTES || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid(&"expected what `shard-manager objects secret` prints"));
    }
    Ok(secret.to_owned())
}

async fn read_stored(store: &dyn ObjectStore, namespace: &str, change: SecretChange<'_>) -> Result<String, Error> {
    match store.secret(namespace, change).await {
        Ok(secret) => secret.ok_or_else(wrong_secret),
        Err(StoreError::Invalid(why)) => Err(Error::InvalidState(format!("secret: {why}"))),
        Err(error) => Err(Error::StoreUnavailable(format!("secret: {error}"))),
    }
}

/// Connects to the database, and reads the secret of `namespace`. Stores a new secret first if there is none, or if
/// `replace` is set. Returns whether the secret is new, and the secret.
///
/// # Errors
/// A setting is wrong, or the database is unavailable.
pub async fn stored_secret(mut settings: Settings, namespace: &str, replace: bool) -> Result<(bool, String), Error> {
    limits::check_name("namespace", namespace)?;
    settings.connect_timeout = FIRST_PATIENCE - PATIENCE;
    let database = settings.connect().await?;

    let new = random_secret()?;
    let change = if replace { SecretChange::Replace(&new) } else { SecretChange::Create(&new) };
    read_stored(&**database.store(), namespace, change).await.map(|secret| (secret == new, secret))
}
