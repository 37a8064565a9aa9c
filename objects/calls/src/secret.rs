//! The namespace's secret, and the proof that a request comes from a process that knows it (M4).

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use leasehold_objects_storage::{Error, Settings, limits, lock};
use leasehold_persistence::objects::{Error as StoreError, ObjectStore, SecretChange};
use ring::hmac::{self, HMAC_SHA256, Key};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long an executor uses a secret before it reads it again.
const FRESH: Duration = Duration::from_secs(5);
/// The least time between two reads, however many proofs are wrong.
const READ_PAUSE: Duration = Duration::from_millis(200);
/// How long a request waits for the database while there is an older secret.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same while there is none.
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
    /// With the cluster's name.
    Worker(SecretSource, String),
}

pub(crate) struct Secret {
    source: Source,
    /// What the last read has given, and when. A key stays through a read that fails.
    known: Mutex<Option<(Result<Key, Error>, Instant)>>,
    reading: tokio::sync::Mutex<()>,
}

impl Secret {
    pub fn of_executor((store, namespace): (&Arc<dyn ObjectStore>, &Arc<str>)) -> Self {
        Self::new(Source::Executor(Arc::clone(store), namespace.clone()))
    }

    pub fn of_worker(source: SecretSource, cluster: String) -> Self {
        Self::new(Source::Worker(source, cluster))
    }

    fn new(source: Source) -> Self {
        Self { source, known: Mutex::default(), reading: tokio::sync::Mutex::default() }
    }

    /// The key for proofs. The secret is made if there is none. `is_doubted` says that an owner has refused a proof.
    pub async fn key(&self, is_doubted: bool) -> Result<Key, Error> {
        let fresh = if matches!(self.source, Source::Executor(..)) { FRESH } else { Duration::MAX };
        self.key_within(if is_doubted { READ_PAUSE } else { fresh }, true).await
    }

    /// Makes the secret unless there is one. If that fails, the first call makes it.
    pub async fn make(self: Arc<Self>) {
        if let Err(error) = self.key(false).await {
            tracing::info!(%error, "the secret of calls was not made, so `objects show` may not see running turns");
        }
    }

    pub fn proof(key: &Key, body: &[u8]) -> String {
        BASE64.encode(hmac::sign(key, body))
    }

    /// Anybody can cause this, so it makes no secret and no table.
    pub async fn check(&self, proof: &str, body: &[u8]) -> Result<(), Error> {
        let proof = BASE64.decode(proof).unwrap_or_default();
        for age in [FRESH, READ_PAUSE] {
            match self.key_within(age, false).await {
                Ok(key) if hmac::verify(&key, body, &proof).is_ok() => return Ok(()),
                Ok(_) | Err(Error::BadSecret(_)) => {}
                // The reason may name the database, and nothing is known of who asks.
                Err(error) => {
                    tracing::debug!(%error, "a proof cannot be checked");
                    return Err(Error::Unreachable("the owner cannot read the namespace's secret".to_owned()));
                }
            }
        }
        Err(wrong())
    }

    async fn key_within(&self, age: Duration, creates: bool) -> Result<Key, Error> {
        let known = || lock(&self.known).clone();
        let recent = || {
            let (key, at) = known()?;
            let is_missing = creates && matches!(key, Err(Error::BadSecret(_)));
            (!is_missing && at.elapsed() < if key.is_ok() { age } else { READ_PAUSE }).then_some(key)
        };
        if let Some(key) = recent() {
            return key;
        }
        let _reading = self.reading.lock().await;
        if let Some(key) = recent() {
            return key;
        }
        let older = known().and_then(|(key, _)| key.ok());
        let patience = if older.is_some() { PATIENCE } else { FIRST_PATIENCE };
        let silent =
            |_| Err(Error::StoreUnavailable(format!("secret: the database has not answered within {patience:?}")));
        let key = match (timeout(patience, self.read(creates)).await.unwrap_or_else(silent), older) {
            (Err(Error::StoreUnavailable(_)), Some(older)) => Ok(older),
            (read, _) => read.map(|secret| Key::new(HMAC_SHA256, secret.as_bytes())),
        };
        *lock(&self.known) = Some((key.clone(), Instant::now()));
        key
    }

    async fn read(&self, creates: bool) -> Result<String, Error> {
        match &self.source {
            Source::Executor(store, namespace) => match read_stored(&**store, namespace, SecretChange::None).await {
                Err(Error::BadSecret(_)) if creates => {
                    read_stored(&**store, namespace, SecretChange::Create(&new()?)).await
                }
                read => read,
            },
            Source::Worker(SecretSource::Store(settings), cluster) => {
                stored_secret(settings.clone(), settings.namespace.as_deref().unwrap_or(cluster), false)
                    .await
                    .map(|(_, secret)| secret)
            }
            Source::Worker(SecretSource::Given(secret), _) => Ok(secret.clone()),
            Source::Worker(SecretSource::File(path), _) => {
                let invalid = |why: &dyn std::fmt::Display| {
                    Error::InvalidField(format!("secret_file: {}: {why}", path.display()))
                };
                let text = std::fs::File::open(path)
                    .and_then(|file| std::io::read_to_string(std::io::Read::take(file, MAX_FILE_BYTES)));
                let text = text.map_err(|why| invalid(&why))?;
                let secret = text.trim_start_matches('\u{feff}').trim();
                let is_secret = secret.len() >= MIN_BYTES && secret.bytes().all(|byte| byte.is_ascii_graphic());
                is_secret
                    .then(|| secret.to_owned())
                    .ok_or_else(|| invalid(&"expected what `shard-manager objects secret` prints"))
            }
        }
    }
}

fn wrong() -> Error {
    Error::BadSecret("the owner has another secret; check the caller's store, namespace or secret_file".to_owned())
}

fn new() -> Result<String, Error> {
    let bytes = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    Ok(BASE64.encode(
        bytes.map_err(|_| Error::InvalidState("secret: the system has no random numbers".to_owned()))?.expose(),
    ))
}

async fn read_stored(store: &dyn ObjectStore, namespace: &str, change: SecretChange<'_>) -> Result<String, Error> {
    match store.secret(namespace, change).await {
        Ok(secret) => secret.ok_or_else(wrong),
        Err(StoreError::Invalid(why)) => Err(Error::InvalidState(format!("secret: {why}"))),
        Err(error) => Err(Error::StoreUnavailable(format!("secret: {error}"))),
    }
}

/// Connects to the database, and returns the secret of `namespace`. It makes one if there is none, or to `replace` it,
/// and says whether it has.
///
/// # Errors
/// A setting is wrong, or the database is away.
pub async fn stored_secret(mut settings: Settings, namespace: &str, replace: bool) -> Result<(bool, String), Error> {
    limits::check_name("namespace", namespace)?;
    settings.connect_timeout = FIRST_PATIENCE - PATIENCE;
    let (database, new) = (settings.connect().await?, new()?);
    let change = if replace { SecretChange::Replace(&new) } else { SecretChange::Create(&new) };
    read_stored(&**database.store(), namespace, change).await.map(|secret| (secret == new, secret))
}
