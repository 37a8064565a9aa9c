//! Finds the managers that a command asks, and the tokens to ask them with.
//!
//! [`Ask`] is what the command line says. [`Ask::find`] completes it from the database or the configuration, and
//! returns an [`Asked`], through which the command makes its calls.

use super::cluster;
use crate::cli::config::ConfigOptions;
use crate::cli::target::{ManagerArgs, named};
use crate::cli::wrong_port::{self, Wanted};
use crate::cli::{Exit, Failure};
use crate::serve::load_security;
use crate::up::secret::{token_file, write_tokens};
use leasehold_config::{Configuration as _, ManagerConfig, typed};
use leasehold_gateway::router::WITHIN_MOST;
use leasehold_model::error::CallError;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::{Address, ClusterName};
use leasehold_objects_calls::plain_text_check;
use leasehold_persistence::election::ClusterValues;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Whom to ask, and how to show the answer.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Ask {
    #[command(flatten)]
    managers: ManagerArgs,
    #[command(flatten)]
    cluster: cluster::ClusterArgs,
    /// How long to wait for an answer, whoever is asked
    #[arg(long, value_parser = typed::duration, default_value = "5s")]
    timeout: Duration,
    /// For programs
    #[arg(long)]
    json: bool,
}

/// An [`Ask`] that changes the cluster.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Change {
    /// Why, for the manager's audit line; at most 256 characters
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    ask: Ask,
}

impl Change {
    pub async fn find(self, options: &ConfigOptions) -> Result<Asked, Failure> {
        if self.reason.as_ref().is_some_and(|reason| reason.chars().count() > 256) {
            return Err(Failure::new(Exit::Usage, "--reason: at most 256 characters are accepted"));
        }

        let asked = self.ask.find(options).await?;
        // Check first that the managers belong to the named cluster, so that the change does not hit another one. If
        // the status call fails, go on: the call that makes the change will report the error.
        if asked.cluster.is_some()
            && let Ok(status) = asked.answer(asked.manager().status(Detail::Brief)).await
        {
            asked.check_cluster(&status)?;
        }

        let user = std::env::var("USER").ok();
        Ok(Asked { dialer: asked.dialer.audited(user.as_deref(), self.reason.as_deref()), ..asked })
    }
}

/// An [`Ask`] whose managers and tokens have been found.
#[derive(Clone)]
pub(crate) struct Asked {
    pub dialer: Dialer,
    pub managers: Vec<Address>,
    pub timeout: Duration,
    pub json: bool,
    /// The flags with which another command asks the same cluster. They have no password.
    pub flags: Vec<String>,
    /// How long finding the cluster in the database took. A manager may need the database for its answer, so it gets
    /// this time in addition to `timeout`.
    lookup_time: Duration,
    store: Option<String>,
    cluster: Option<ClusterName>,
    /// The folder with the tokens that were derived from the cluster's secret. Dropping it removes the files.
    _tokens: Option<Arc<TempDir>>,
}

/// The placeholder address for a cluster in which no unit (`shard-manager up`) runs. It is never dialled.
const NO_UNIT: &str = "no-unit.invalid:1";

fn manager_flag(manager: &Address) -> String {
    format!("--manager={manager}")
}

impl Ask {
    pub async fn find(self, options: &ConfigOptions) -> Result<Asked, Failure> {
        let cluster = self.cluster.clone().find().await?;
        let found = if self.managers.told()?.is_empty() { cluster.managers().await? } else { None };
        let is_found = found.is_some();
        let managers = match found {
            Some(managers) if managers.is_empty() => vec![Address::new(NO_UNIT)?],
            Some(managers) => managers,
            None => self.managers.find(ManagerConfig::BINARY, options)?,
        };

        let mut flags = cluster.flags();
        if !is_found {
            flags.extend(managers.iter().map(manager_flag));
        }
        flags.extend(options.flags());

        let cluster::Cluster { store, name, secret, lookup_time, .. } = cluster;
        let mut security = options.security(ManagerConfig::BINARY)?;
        let mut tokens = None;
        if let Some((secret, name)) = secret.zip(name.as_ref()) {
            let failed = |error| Failure::new(Exit::Failed, format!("cannot make a temporary folder: {error}"));
            let folder = tokens.insert(TempDir::new().map(Arc::new).map_err(failed)?).path();
            write_tokens(folder, name, &[&secret])?;
            security.join_token_file.get_or_insert_with(|| token_file(folder, "join"));
            security.admin_token_file.get_or_insert_with(|| token_file(folder, "admin"));
        }
        let check = plain_text_check(store.clone().zip(name.clone()));
        let dialer = Dialer::tcp().secured(&load_security(&security)?).to_units(check);

        let store = store.or_else(|| Some(crate::dev::worker_options(managers.first()).ok()?.store));
        Ok(Asked {
            dialer,
            managers,
            timeout: self.timeout,
            json: self.json,
            flags,
            lookup_time,
            store,
            cluster: name,
            _tokens: tokens,
        })
    }
}

impl Asked {
    /// For `dev`, which knows its manager and its database.
    pub fn of_dev(manager: Address, store: String) -> Self {
        Self {
            dialer: Dialer::tcp(),
            flags: vec![manager_flag(&manager)],
            managers: vec![manager],
            timeout: Duration::from_secs(5),
            json: false,
            lookup_time: Duration::ZERO,
            store: Some(store),
            cluster: None,
            _tokens: None,
        }
    }

    /// The database of the objects: as given, or that of the `dev` whose manager is asked.
    pub fn store(&self) -> Result<&str, Failure> {
        let absent = || Failure::new(Exit::Usage, "--store: give the database of the objects, or set LEASEHOLD_STORE");
        self.store.as_deref().ok_or_else(absent)
    }

    /// The cluster's name, if it was given or the database has only one.
    pub const fn cluster(&self) -> Option<&ClusterName> {
        self.cluster.as_ref()
    }

    /// Fails if `status` is that of a cluster other than the one that `--name` names.
    pub fn check_cluster(&self, status: &ClusterStatus) -> Result<(), Failure> {
        let Some(name) = self.cluster.as_ref().filter(|name| **name != status.cluster) else { return Ok(()) };
        let why = format!("{} belongs to the cluster {}, and --name is {name}", named(&self.managers), status.cluster);
        Err(Failure::new(Exit::BadConfiguration, why))
    }

    pub fn manager(&self) -> Managers {
        let deadline = self.timeout.saturating_add(self.lookup_time);
        Managers::dial(self.dialer.clone(), &self.managers).deadline(deadline.min(WITHIN_MOST))
    }

    /// Access to the cluster's records in the database of `--store`, if that is PostgreSQL.
    pub fn values(&self) -> Option<ClusterValues> {
        let store = self.store.as_ref().filter(|url| !url.starts_with("sqlite:"))?;
        crate::up::secret::values(store, self.cluster.as_ref()?).ok()
    }

    /// Asks the database of `--store` why the managers might be unable to use it. `None` if it is not PostgreSQL, or if
    /// no reason is found.
    async fn diagnose(&self) -> Option<String> {
        self.values()?.diagnose().await
    }

    /// Awaits the managers' answer to `call`. A failure names who was asked, and adds a likely cause if one is found.
    pub async fn answer<T>(&self, call: impl Future<Output = Result<T, CallError>>) -> Result<T, Failure> {
        if let Some(name) = &self.cluster
            && self.managers[0].as_str() == NO_UNIT
        {
            let why = self.diagnose().await.unwrap_or_else(|| {
                format!(
                    "no unit of {name} runs, as far as the database knows; start one, or give --manager. \
                     If units do run, check their network, and look for \"password refused\" or \"database full\" in their log"
                )
            });
            return Err(Failure::new(Exit::NobodyAnswers, why));
        }

        let began = Instant::now();
        let error = match call.await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };

        // Decide whether to check the addresses for a wrong port. With several managers, the error comes from the last
        // one tried, so any of the others may have a wrong port. With one manager, only an unknown outcome before the
        // timeout suggests it: something has answered, but not as a manager would.
        let may_be_wrong_port = match &error {
            CallError::Refused(_) => false,
            CallError::Unknown(_) => self.managers.len() > 1 || began.elapsed() < self.timeout,
            CallError::Unreachable(_) => self.managers.len() > 1,
        };
        let is_explained = matches!(error, CallError::Refused(_));
        let mut failure = Failure::from(error).about(&named(&self.managers));
        if !is_explained && let Some(cause) = self.diagnose().await {
            failure.message += &format!("; {cause}");
        }
        if may_be_wrong_port {
            failure = wrong_port::explained(failure, &self.managers, Wanted::Manager).await;
        }
        Err(failure)
    }
}
