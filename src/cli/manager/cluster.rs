//! Finds the managers and the secret of a cluster of *units*, which are `shard-manager up` processes. It needs only the
//! database and the name that `up` was given.
//!
//! `shard-manager tokens` is here too, because it prints and replaces that secret.

use crate::certificates::random_token;
use crate::cli::{Exit, Failure, say, show};
use crate::up::secret::{self, Local, Secret};
use crate::up::{Options, address, database_url, protection};
use leasehold_config::typed::variable;
use leasehold_model::secret::without_password;
use leasehold_model::{Address, ClusterName};
use leasehold_persistence::election::FoundCluster;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Which cluster, as `up` was told.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct ClusterArgs {
    /// The database that `up` was given, which has the managers and the tokens [default with --name: DATABASE_URL]
    #[arg(long, value_name = "URL", env = "LEASEHOLD_STORE", hide_env_values = true, value_parser = store_url)]
    store: Option<String>,
    /// The name that `up` was given [default: that of the database's only cluster]
    #[arg(id = "cluster_name", long = "name", value_name = "NAME", env = "LEASEHOLD_NAME")]
    name: Option<ClusterName>,
}

/// Refuses an empty `--store`, as from a misspelt shell variable. It would send the command to `DATABASE_URL` instead.
fn store_url(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("expected a URL") } else { Ok(text.to_owned()) }
}

/// What is known of a cluster. By default, nothing.
#[derive(Default)]
pub(super) struct Cluster {
    pub store: Option<String>,
    pub name: Option<ClusterName>,
    pub secret: Option<Secret>,
    /// How long the database took to answer, if the cluster was found there.
    pub lookup_time: Duration,
    managers: Managers,
}

/// Where the addresses of a cluster's managers are.
#[derive(Default)]
enum Managers {
    #[default]
    /// The configuration has to name them.
    Unknown,
    /// The database lists them.
    Stored,
    /// `LEASEHOLD_PEERS` lists them.
    Listed(Vec<Address>),
}

impl Cluster {
    /// The flags with which another command finds this cluster. They have no password: a URL that has one is left to
    /// the environment if it came from there, and otherwise has `***` in its place.
    pub(super) fn flags(&self) -> Vec<String> {
        let mut flags = Vec::from_iter(self.name.iter().map(|name| format!("--name={name}")));
        let Some(store) = &self.store else { return flags };

        let shown = without_password(store);
        let of_environment = database_url::of_command(variable("LEASEHOLD_STORE"), self.name.is_some());
        let is_in_environment = of_environment.is_ok_and(|url| url == self.store);
        if shown == *store || !is_in_environment {
            flags.push(format!("--store={shown}"));
        }
        flags
    }

    /// The managers that may be asked, or `None` if the configuration has to name them.
    ///
    /// For a cluster of units it is never `None`, because the configuration's default address may be another cluster's.
    pub(super) async fn managers(&self) -> Result<Option<Vec<Address>>, Failure> {
        Ok(match (&self.managers, self.store.as_ref().zip(self.name.as_ref())) {
            (Managers::Listed(peers), _) => Some(peers.clone()),
            (Managers::Stored, Some((store, name))) => {
                Some(secret::values(store, name)?.live_managers().await.map_err(secret::store_failure)?)
            }
            (Managers::Stored | Managers::Unknown, _) => self.secret.as_ref().map(|_| Vec::new()),
        })
    }
}

fn default_name() -> ClusterName {
    ClusterName::new("leasehold").expect("it is a valid name")
}

impl ClusterArgs {
    /// Looks the cluster up in the database, unless that is SQLite. If the database does not answer, it falls back on
    /// the environment variables that configure a unit with `--peers`.
    pub(super) async fn find(self) -> Result<Cluster, Failure> {
        let store = database_url::of_command(self.store.clone(), self.name.is_some())?;
        let known = Cluster { store, name: self.name.clone(), ..Cluster::default() };
        let Some(store) = known.store.as_ref().filter(|url| !url.starts_with("sqlite:")) else { return Ok(known) };

        let name = self.name.clone().unwrap_or_else(default_name);
        let began = Instant::now();
        let clusters = match secret::values(store, &name)?.find_clusters(secret::VALUE).await {
            Ok(clusters) => clusters,
            Err(error) => {
                let Failure { exit, message } = secret::store_failure(error);
                let advice =
                    "to ask units with --peers, set LEASEHOLD_PEERS, and LEASEHOLD_SECRET or LEASEHOLD_STATE_DIR";
                let message = if exit == Exit::TryAgain { format!("{message}; {advice}") } else { message };
                return of_unit(&name, known)?.ok_or(Failure { exit, message });
            }
        };

        let Some(FoundCluster { name, value, has_managers }) = self.choose(clusters)? else { return Ok(known) };
        let managers = if has_managers { Managers::Stored } else { Managers::Unknown };
        let lookup_time = began.elapsed();
        Ok(Cluster { name: Some(ClusterName::new(name)?), managers, secret: value.map(Secret), lookup_time, ..known })
    }

    /// Picks the cluster that `--name` names, or the only one. `None` if no unit uses the database.
    fn choose(&self, mut clusters: Vec<FoundCluster>) -> Result<Option<FoundCluster>, Failure> {
        let is_meant =
            |it: &FoundCluster| self.name.as_ref().map_or(clusters.len() == 1, |name| name.as_str() == it.name);
        if let Some(at) = clusters.iter().position(is_meant) {
            return Ok(Some(clusters.swap_remove(at)));
        }

        if clusters.iter().all(|it| it.value.is_none()) {
            return Ok(None);
        }
        let names = Vec::from_iter(clusters.iter().map(|it| it.name.as_str())).join(", ");
        Err(Failure::new(Exit::Usage, format!("--name: expected one of the clusters in this database: {names}")))
    }
}

/// Finds the managers and the secret without the database, as a unit with `--peers` does: from the environment and the
/// state folder. `None` if no secret is found there.
fn of_unit(name: &ClusterName, known: Cluster) -> Result<Option<Cluster>, Failure> {
    let port = variable("LEASEHOLD_CLUSTER_PORT").and_then(|port| port.parse().ok()).unwrap_or(Options::CLUSTER_PORT);
    let peers = Vec::from_iter(variable("LEASEHOLD_PEERS").unwrap_or_default().split(',').map(str::to_owned));
    let managers = address::peers(&peers, port)?;
    let folder = variable("LEASEHOLD_STATE_DIR").map(Into::into);
    let secret = Local::find(!managers.is_empty() || folder.is_some(), folder, name)?.read()?;
    let managers = Managers::Listed(managers);
    Ok(secret.map(|secret| Cluster { name: Some(name.clone()), managers, secret: Some(secret.cleaned()), ..known }))
}

#[derive(Debug, clap::Args)]
pub(super) struct TokensArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Make a new secret. Running units change to its tokens within 30 seconds
    #[arg(long)]
    replace: bool,
    /// Print the authority of the units' certificates in PEM, for curl and other clients of their private ports
    #[arg(long, conflicts_with_all = ["replace", "json"])]
    ca: bool,
    /// For programs
    #[arg(long)]
    json: bool,
}

pub(super) async fn tokens(TokensArgs { cluster, replace, ca, json }: TokensArgs) -> Result<Exit, Failure> {
    let (store, name, mut secret) = match cluster.find().await? {
        Cluster { store: Some(store), name: Some(name), secret: Some(secret), .. } => (store, name, secret),
        Cluster { store: None, .. } => {
            return Err(Failure::new(Exit::Usage, "give the --store and the --name of `up`"));
        }
        Cluster { .. } => {
            return Err(Failure::new(Exit::Failed, "--store: no `shard-manager up` has used this database"));
        }
    };

    if ca {
        return say(protection::authority(&secret, &name)?.trim_end()).map(|()| Exit::Fine);
    }

    if replace {
        let values = secret::values(&store, &name)?;
        let new = random_token();
        let unknown = |error| secret::store_failure(error).about("the secret may have been replaced; print it to see");
        if !values.swap(secret::VALUE, Some(&secret.0), &new).await.map_err(unknown)? {
            return Err(Failure::new(Exit::TryAgain, "somebody else has just replaced the secret"));
        }
        secret = Secret(new);
        // Wait until running units accept the new tokens. Otherwise the user's next command would be refused.
        tokio::time::sleep(secret::ACCEPTED_AFTER).await;
    }

    let mut all = BTreeMap::from(secret::TOKENS.map(|(_, token)| (token, secret.token(&name, token))));
    all.insert("secret", secret.0);
    let lines = || Vec::from_iter(all.iter().map(|(name, value)| format!("{name:<7}{value}"))).join("\n");
    show(&all, json, lines).map(|()| Exit::Fine)
}
