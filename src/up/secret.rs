//! U2: the cluster's secret, from which its three tokens follow. The database has it, so whoever has its URL is a member.

use super::database_url;
use crate::certificates::{random_token, write_private};
use crate::cli::{Exit, Failure};
use leasehold_config::typed;
use leasehold_model::{ClusterName, Ttl};
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::{ClusterValues, PostgresOptions};
use ring::hmac;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Its name among the cluster's values.
pub(crate) const VALUE: &str = "secret";
/// The variable that has it, for a unit that starts without the database.
pub(crate) const VARIABLE: &str = "LEASEHOLD_SECRET";
/// Each token's key in the configuration, and its name.
pub(crate) const TOKENS: [(&str, &str); 3] =
    [("cluster.join_token_file", "join"), ("admin.token_file", "admin"), ("route.token_file", "caller")];

const MIN_LENGTH: usize = 16;
pub(super) const READ_EVERY: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The server ends a session that is idle for this long.
const SESSION_TTL: Duration = Duration::from_secs(10);
/// How long a unit that lacks the secret waits for the database.
const DATABASE_PATIENCE: Duration = Duration::from_secs(60);
/// How long it waits for running units to write a missing secret back.
const WRITE_BACK_PATIENCE: Duration = Duration::from_secs(10);
/// Within this time every unit has read the database, and its own token files.
const ROTATION_STEP: Duration = Duration::from_secs(10);

/// So long after a secret was replaced, units that reach the database accept its tokens.
pub(crate) const ACCEPTED_AFTER: Duration = Duration::from_secs(5);

/// The values of `cluster` in the database of `--store`.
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

/// It has no `Debug`, so that it is never logged.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(pub String);

impl Secret {
    /// Without the byte order mark that an editor has put before it.
    ///
    /// Release 0.1.3 stored that mark, and made its tokens with it. So a secret from the database is used as it is.
    pub(crate) fn cleaned(&self) -> Self {
        Self(self.0.trim_start_matches('\u{feff}').trim().to_owned())
    }

    /// The token with this name. Clusters that share a secret have different tokens.
    pub(crate) fn token(&self, cluster: &ClusterName, name: &str) -> String {
        let tag =
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes()), format!("{cluster} {name}").as_bytes());
        tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

pub(crate) fn token_file(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.token"))
}

/// Writes the token files. The tokens of each secret are accepted, and those of the first are sent.
pub(crate) fn write_tokens(folder: &Path, cluster: &ClusterName, secrets: &[&Secret]) -> Result<(), Failure> {
    // A unit that starts without the database cannot know whether the stored secret has a byte order mark.
    let mut secrets = Vec::from_iter(secrets.iter().flat_map(|secret| [(*secret).clone(), secret.cleaned()]));
    secrets.dedup();
    TOKENS.iter().try_for_each(|(_, name)| {
        let lines = String::from_iter(secrets.iter().map(|secret| secret.token(cluster, name) + "\n"));
        write_private(&token_file(folder, name), &lines)
    })
}

/// `--state-dir`, or its default.
pub(super) fn state_folder(given: Option<PathBuf>) -> Option<PathBuf> {
    let of_systemd = || std::env::split_paths(&typed::variable_os("STATE_DIRECTORY")?).next();
    let of_user = || Some(std::env::home_dir()?.join(".local/state/leasehold"));
    given.or_else(of_systemd).or_else(of_user)
}

/// Where a unit has the secret besides the database.
#[derive(Clone)]
pub(crate) enum Local {
    Nowhere,
    Variable(Secret),
    File(PathBuf),
}

impl Local {
    /// The variable, or else a file in `folder` if `keeps_file`.
    pub(crate) fn find(keeps_file: bool, folder: Option<PathBuf>, cluster: &ClusterName) -> Result<Self, Failure> {
        // A byte order mark stays, because the stored secret may have it.
        if let Some(given) = typed::variable_os(VARIABLE).and(std::env::var_os(VARIABLE)) {
            let short = || {
                Failure::new(Exit::BadConfiguration, format!("{VARIABLE}: expected {MIN_LENGTH} characters or more"))
            };
            let secret = given.to_str().map(str::trim).filter(|text| text.len() >= MIN_LENGTH).ok_or_else(short)?;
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
                Ok(text) => Ok(Some(Secret(text.trim().to_owned())).filter(|secret| secret.0.len() >= MIN_LENGTH)),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(unusable(&format!("cannot read {}: {error}", file.display()))),
            },
        }
    }

    /// Makes it `secret`, which the database has.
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

/// Keeps a unit's token files and the database in step.
pub(super) struct Keeper {
    values: Arc<ClusterValues>,
    cluster: ClusterName,
    local: Local,
    folder: PathBuf,
    secret: Secret,
}

/// The stored secret. If there is none, that is `own` from now on.
async fn stored_or(values: &ClusterValues, own: &Secret) -> Result<Secret, Error> {
    if let Some(stored) = values.read(VALUE).await? {
        return Ok(Secret(stored));
    }
    if values.swap(VALUE, None, &own.0).await? {
        tracing::info!("the database had no secret of this cluster, and has this unit's now");
    }
    values
        .read(VALUE)
        .await?
        .map(Secret)
        .ok_or_else(|| Error::Unavailable("the secret has just been removed".to_owned()))
}

/// For a unit that has no secret of its own: waits for the database, and makes one if the cluster is new.
async fn first_secret(values: &ClusterValues, cluster: &ClusterName) -> Result<Secret, Failure> {
    let (began, new, mut missed_since) = (Instant::now(), Secret(random_token()), None);
    loop {
        let attempt = async {
            let is_lost = values.read(VALUE).await?.is_none() && values.has_live_manager().await?;
            if is_lost && missed_since.get_or_insert_with(Instant::now).elapsed() < WRITE_BACK_PATIENCE {
                return Err(Error::Unavailable(
                    "the cluster runs, and its units have to write its secret back".to_owned(),
                ));
            }
            stored_or(values, &new).await
        };
        match attempt.await {
            Ok(secret) => {
                (secret == new)
                    .then(|| tracing::info!(%cluster, "the database has no cluster of this name; making a new one"));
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
    ) -> Result<Self, Failure> {
        let written = local.read()?;
        let secret = match written.as_ref().map(Secret::cleaned) {
            None => first_secret(&values, cluster).await?,
            Some(own) => stored_or(&values, &own).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "starting without the database, with this unit's own copy of the secret");
                own
            }),
        };
        local.follow(&secret)?;
        if secret != secret.cleaned() {
            tracing::warn!(
                "the stored secret begins with a byte order mark; `shard-manager tokens --replace` makes a new one"
            );
        }
        let marked = written.filter(|written| *written != secret && written.cleaned() == secret);
        write_tokens(folder, cluster, &Vec::from_iter([&secret].into_iter().chain(&marked)))?;
        Ok(Self { values, cluster: cluster.clone(), local, folder: folder.to_owned(), secret })
    }

    /// Writes a missing secret back, and follows one that was replaced. It does not return.
    pub(super) async fn keep(mut self) {
        loop {
            sleep(READ_EVERY).await;
            match stored_or(&self.values, &self.secret).await {
                Ok(stored) if stored == self.secret => {}
                Ok(stored) => self.rotate(stored).await.unwrap_or_else(|failure| tracing::error!("{failure}")),
                // The manager and the application log the database's failures.
                Err(error) => tracing::debug!(%error, "the cluster's secret cannot be read"),
            }
        }
    }

    /// Each step waits until all units have taken the one before, so that no token is refused.
    async fn rotate(&mut self, new: Secret) -> Result<(), Failure> {
        tracing::info!("the cluster's secret was replaced; changing the tokens");
        for secrets in [[&self.secret, &new], [&new, &self.secret]] {
            write_tokens(&self.folder, &self.cluster, &secrets)?;
            sleep(ROTATION_STEP).await;
        }
        write_tokens(&self.folder, &self.cluster, &[&new])?;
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
