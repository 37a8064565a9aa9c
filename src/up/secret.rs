//! Gives all units of a cluster the same tokens, without any setup by the operator (U2).
//!
//! The first unit generates the cluster's *secret* and stores it in the database. So any unit that has the database's
//! URL can join. Each unit derives the join, admin and caller tokens from the secret, and writes them into files that
//! its parts read. The unit's [`Keeper`] updates those files if the secret is replaced, and writes the secret back if
//! it vanishes from the database.
//!
//! A unit that must start while the database is away needs a [`Local`] copy of the secret.

use super::database_url;
use super::protection::{self, Protector};
use crate::certificates::{random_token, write_private};
use crate::cli::{Exit, Failure};
use crate::unit::restore_folder;
use leasehold_config::typed;
use leasehold_model::contact::calls_for_waiver;
use leasehold_model::{ClusterName, Ttl};
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::{ClusterValues, PostgresOptions};
use ring::hmac;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The name under which the database stores the secret.
pub(crate) const VALUE: &str = "secret";
/// The environment variable that has the secret, for a unit that starts without the database.
pub(crate) const VARIABLE: &str = "LEASEHOLD_SECRET";
/// Each token's key in the configuration, and its name.
pub(crate) const TOKENS: [(&str, &str); 3] =
    [("cluster.join_token_file", "join"), ("admin.token_file", "admin"), ("route.token_file", "caller")];

/// What the log and `status` say while the waiver holds.
pub(super) const WAIVED: &str = "a unit runs release 0.1.7, or an application with that Rust library. Until it is upgraded, \
    the applications' ports serve anybody, and its tokens cross the network in plain text";

const MIN_LENGTH: usize = 16;
pub(super) const READ_EVERY: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The server ends a session that is idle for this long.
const SESSION_TTL: Duration = Duration::from_secs(10);
/// How long a unit that lacks the secret waits for the database.
const DATABASE_PATIENCE: Duration = Duration::from_secs(60);
/// How long a starting unit waits for running units to write a missing secret back.
const WRITE_BACK_PATIENCE: Duration = Duration::from_secs(10);
/// The pause between the steps of a rotation. Within it, every unit has read the database and its own token files again.
const ROTATION_STEP: Duration = Duration::from_secs(10);

/// Within this time after the secret is replaced, all units that reach the database accept the new tokens.
pub(crate) const ACCEPTED_AFTER: Duration = Duration::from_secs(5);

/// Gives access to the named values, such as the secret, that `cluster` has in the database of `--store`.
pub(crate) fn values(store: &str, cluster: &ClusterName) -> Result<ClusterValues, Failure> {
    let ttl = Ttl::from_duration(SESSION_TTL).expect("it is within the range");
    ClusterValues::new(&PostgresOptions::new(store.to_owned(), ttl, REQUEST_TIMEOUT), cluster).map_err(store_failure)
}

pub(crate) fn store_failure(error: Error) -> Failure {
    if matches!(error, Error::Incompatible(_)) {
        return Failure::new(Exit::BadConfiguration, format!("--store: {error}; {}", database_url::ADVICE));
    }
    Failure::new(Exit::TryAgain, format!("--store: {error}"))
}

/// A cluster's secret. It has no `Debug`, so that it is never logged.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(pub String);

impl Secret {
    /// This secret without the byte order mark that an editor may have put before it.
    ///
    /// Release 0.1.3 stored that mark, and made its tokens with it. So a secret from the database is used as it is.
    pub(crate) fn cleaned(&self) -> Self {
        Self(self.0.trim_start_matches('\u{feff}').trim().to_owned())
    }

    /// The token with this name. Clusters that share a secret have different tokens.
    pub(crate) fn token(&self, cluster: &ClusterName, name: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        let tag = hmac::sign(&key, format!("{cluster} {name}").as_bytes());
        tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

pub(crate) fn token_file(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.token"))
}

/// Each of `secrets`, also without its byte order mark. A unit that starts without the database cannot know whether the
/// stored secret has one.
fn spellings(secrets: &[&Secret]) -> Vec<Secret> {
    let mut secrets = Vec::from_iter(secrets.iter().flat_map(|secret| [(*secret).clone(), secret.cleaned()]));
    secrets.dedup();
    secrets
}

/// Writes the token files. A process that uses these files accepts the tokens of all `secrets`, and sends the tokens of
/// the first.
pub(crate) fn write_tokens(folder: &Path, cluster: &ClusterName, secrets: &[&Secret]) -> Result<(), Failure> {
    let secrets = spellings(secrets);
    for (_, name) in TOKENS {
        let lines = String::from_iter(secrets.iter().map(|secret| secret.token(cluster, name) + "\n"));
        write_private(&token_file(folder, name), &lines)?;
    }
    Ok(())
}

/// A unit's token files, and its file of [`protection`]. It remembers what they derive from, so that it can write them again
/// after they were removed.
pub(crate) struct TokenFiles {
    folder: PathBuf,
    cluster: ClusterName,
    protector: Protector,
    /// Locked during a write, so that one change cannot undo another.
    written: Mutex<Written>,
}

#[derive(Clone, Default)]
struct Written {
    secrets: Vec<Secret>,
    is_waived: bool,
}

impl TokenFiles {
    fn lock(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, content: &Written) -> Result<(), Failure> {
        let secrets = Vec::from_iter(&content.secrets);
        restore_folder(&self.folder)?;
        write_tokens(&self.folder, &self.cluster, &secrets)?;
        self.protector.write(&self.folder, &self.cluster, &spellings(&secrets), content.is_waived)
    }

    /// From now on, the files have the tokens of `secrets`. See [`write_tokens`].
    fn replace(&self, secrets: &[&Secret]) -> Result<(), Failure> {
        let mut written = self.lock();
        let new = Written { secrets: secrets.iter().copied().cloned().collect(), ..*written };
        self.write(&new)?;
        *written = new;
        Ok(())
    }

    pub(super) fn is_waived(&self) -> bool {
        self.lock().is_waived
    }

    /// Tells the unit's parts whether they do without proofs and derived TLS.
    pub(super) fn waive(&self, is_waived: bool) -> Result<(), Failure> {
        let mut written = self.lock();
        if written.is_waived == is_waived {
            return Ok(());
        }

        let new = Written { is_waived, ..written.clone() };
        self.write(&new)?;
        *written = new;
        if is_waived {
            tracing::warn!("{WAIVED}");
        } else {
            tracing::info!(
                "no unit of 0.1.7 is left, so the private ports are protected; run `shard-manager tokens --replace`"
            );
        }
        Ok(())
    }

    /// Writes the files again if one is missing.
    pub(crate) fn restore(&self) -> Result<(), Failure> {
        let written = self.lock();
        restore_folder(&self.folder)?;
        let has_tokens = TOKENS.iter().all(|(_, name)| token_file(&self.folder, name).exists());
        if has_tokens && protection::file(&self.folder).exists() {
            return Ok(());
        }

        self.write(&written)?;
        tracing::info!(folder = %self.folder.display(), "the token files were removed, and are written again");
        Ok(())
    }
}

/// `--state-dir`, or its default.
pub(super) fn state_folder(given: Option<PathBuf>) -> Option<PathBuf> {
    let of_systemd = || std::env::split_paths(&typed::variable_os("STATE_DIRECTORY")?).next();
    let of_user = || Some(std::env::home_dir()?.join(".local/state/leasehold"));
    given.or_else(of_systemd).or_else(of_user)
}

/// Where a unit keeps its own copy of the secret.
#[derive(Clone)]
pub(crate) enum Local {
    Nowhere,
    Variable(Secret),
    File(PathBuf),
}

impl Local {
    /// Chooses [`VARIABLE`] if it is set, or else a file in the state folder if `keeps_file`. `folder` is `--state-dir`.
    pub(crate) fn find(keeps_file: bool, folder: Option<PathBuf>, cluster: &ClusterName) -> Result<Self, Failure> {
        // `typed::variable_os` only decides whether the variable counts as set. The value is read raw, because `typed`
        // would strip a byte order mark, and the stored secret may have that mark too.
        if typed::variable_os(VARIABLE).is_some()
            && let Some(given) = std::env::var_os(VARIABLE)
        {
            let Some(secret) = given.to_str().map(str::trim).filter(|text| text.len() >= MIN_LENGTH) else {
                let why = format!("{VARIABLE}: expected {MIN_LENGTH} characters or more");
                return Err(Failure::new(Exit::BadConfiguration, why));
            };
            return Ok(Self::Variable(Secret(secret.to_owned())));
        }

        if !keeps_file {
            return Ok(Self::Nowhere);
        }
        let folder = state_folder(folder).ok_or_else(|| unusable("there is no home folder"))?;
        Ok(Self::File(folder.join(format!("{cluster}.secret"))))
    }

    pub(crate) fn read(&self) -> Result<Option<Secret>, Failure> {
        match self {
            Self::Nowhere => Ok(None),
            Self::Variable(secret) => Ok(Some(secret.clone())),
            Self::File(file) => match std::fs::read_to_string(file) {
                Ok(text) if text.trim().len() < MIN_LENGTH => Ok(None),
                Ok(text) => Ok(Some(Secret(text.trim().to_owned()))),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(unusable(&format!("cannot read {}: {error}", file.display()))),
            },
        }
    }

    /// Updates the local copy to `secret`, which the database has. A variable cannot be updated, so it must agree already.
    fn follow(&self, secret: &Secret) -> Result<(), Failure> {
        match self {
            Self::Variable(given) if given.cleaned() != secret.cleaned() => Err(Failure::new(
                Exit::BadConfiguration,
                format!("{VARIABLE} is not the secret in the database; set it to what `shard-manager tokens` prints"),
            )),
            Self::File(file) if self.read()?.is_none_or(|own| own != *secret && own.cleaned() != *secret) => {
                write_private(file, &format!("{}\n", secret.0)).map_err(|failure| unusable(&failure.message))
            }
            Self::Nowhere | Self::Variable(_) | Self::File(_) => Ok(()),
        }
    }
}

fn unusable(why: &str) -> Failure {
    let advice = format!("with --peers a unit keeps the cluster's secret, so set --state-dir or {VARIABLE}");
    Failure::new(Exit::BadConfiguration, format!("{why}; {advice}"))
}

/// Keeps a unit's token files in step with the secret in the database.
pub(super) struct Keeper {
    values: Arc<ClusterValues>,
    local: Local,
    pub files: Arc<TokenFiles>,
    secret: Secret,
}

/// Returns the stored secret. If the database has none, this stores `own` first, unless another unit is quicker.
async fn stored_or(values: &ClusterValues, own: &Secret) -> Result<Secret, Error> {
    if let Some(stored) = values.read(VALUE).await? {
        return Ok(Secret(stored));
    }

    if values.swap(VALUE, None, &own.0).await? {
        tracing::info!("the database had no secret of this cluster, and has this unit's now");
    }
    match values.read(VALUE).await? {
        Some(stored) => Ok(Secret(stored)),
        None => Err(Error::Unavailable("the secret has just been removed".to_owned())),
    }
}

/// Gets the secret for a unit that has no local copy. It waits for the database, and makes a secret if the cluster is new.
async fn first_secret(values: &ClusterValues, cluster: &ClusterName) -> Result<Secret, Failure> {
    let began = Instant::now();
    let new = Secret(random_token());
    let mut lost_since = None;

    loop {
        let attempt = async {
            // If the secret is missing while the cluster runs, wait for a running unit to write it back. A new secret
            // would give this unit tokens that the others refuse.
            let is_lost = values.read(VALUE).await?.is_none() && values.has_live_manager().await?;
            if is_lost && lost_since.get_or_insert_with(Instant::now).elapsed() < WRITE_BACK_PATIENCE {
                return Err(Error::Unavailable(
                    "the cluster runs, and its units have to write its secret back".to_owned(),
                ));
            }
            stored_or(values, &new).await
        };

        match attempt.await {
            Ok(secret) => {
                if secret == new {
                    tracing::info!(%cluster, "the database has no cluster of this name; making a new one");
                }
                return Ok(secret);
            }
            Err(error) if matches!(error, Error::Incompatible(_)) || began.elapsed() >= DATABASE_PATIENCE => {
                return Err(store_failure(error));
            }
            Err(error) => tracing::warn!(%error, "the cluster's secret cannot be read yet; trying again"),
        }
        sleep(READ_EVERY / 2).await;
    }
}

impl Keeper {
    /// Finds the secret, and writes the token files into `folder`.
    pub(super) async fn start(
        values: Arc<ClusterValues>,
        cluster: &ClusterName,
        local: Local,
        folder: &Path,
        protector: Protector,
    ) -> Result<Self, Failure> {
        let local_copy = local.read()?;
        let mut has_database = true;
        let secret = match local_copy.as_ref().map(Secret::cleaned) {
            None => first_secret(&values, cluster).await?,
            Some(own) => stored_or(&values, &own).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "starting without the database, with this unit's own copy of the secret");
                has_database = false;
                own
            }),
        };
        local.follow(&secret)?;

        if secret != secret.cleaned() {
            tracing::warn!(
                "the stored secret begins with a byte order mark; `shard-manager tokens --replace` makes a new one"
            );
        }

        // If the local copy differs only by a byte order mark, its tokens are accepted too.
        let mut accepted = vec![&secret];
        if let Some(local_copy) = &local_copy
            && *local_copy != secret
            && local_copy.cleaned() == secret
        {
            accepted.push(local_copy);
        }
        let files =
            TokenFiles { folder: folder.to_owned(), cluster: cluster.clone(), protector, written: Mutex::default() };
        files.replace(&accepted)?;

        // The unit dials others before its first round, so it needs the waiver now. The rounds report a failing table.
        if has_database && let Ok(notes) = values.notes_of_other_units().await {
            files.waive(calls_for_waiver(&notes))?;
        }

        Ok(Self { values, local, files: Arc::new(files), secret })
    }

    /// Writes a missing secret back, and follows one that was replaced. It does not return.
    pub(super) async fn keep(mut self) {
        loop {
            sleep(READ_EVERY).await;
            match stored_or(&self.values, &self.secret).await {
                Ok(stored) if stored == self.secret => {}
                Ok(stored) => {
                    if let Err(failure) = self.rotate(stored).await {
                        tracing::error!("{failure}");
                    }
                }
                // The debug level is enough, because the manager and the application log the database's failures.
                Err(error) => tracing::debug!(%error, "the cluster's secret cannot be read"),
            }
        }
    }

    /// Changes to the tokens of `new` in three steps. All units finish a step before the next, so that no token is refused.
    async fn rotate(&mut self, new: Secret) -> Result<(), Failure> {
        tracing::info!("the cluster's secret was replaced; changing the tokens");

        // Accept both, and still send the old tokens.
        self.files.replace(&[&self.secret, &new])?;
        sleep(ROTATION_STEP).await;

        // Accept both, and send the new tokens.
        self.files.replace(&[&new, &self.secret])?;
        sleep(ROTATION_STEP).await;

        // Accept only the new tokens.
        self.files.replace(&[&new])?;
        self.secret = new;
        tracing::info!("the old tokens are refused from now on");
        self.local.follow(&self.secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u2_tokens_differ_by_name_and_cluster_and_never_change_between_releases() {
        let (secret, [shop, chat]) = (Secret("0123456789abcdef".to_owned()), ["shop", "chat"].map(ClusterName::new));
        let (shop, chat) = (shop.unwrap(), chat.unwrap());
        assert_eq!(secret.token(&shop, "join"), "de9c05e3b51c6ac85fd3ba4a484e3e8500f2245b89467985b0b517dcc83c2ae5");
        assert_ne!(secret.token(&shop, "join"), secret.token(&shop, "admin"));
        assert_ne!(secret.token(&shop, "join"), secret.token(&chat, "join"));
    }
}
