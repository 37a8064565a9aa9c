//! Finds the database and the namespace that a command means, and the way to the owners of its objects.

use super::text::{path_flag, quoted};
use crate::cli::manager::Asked;
use crate::cli::{Exit, Failure};
use leasehold_actors::extension::Reach;
use leasehold_model::message::RoutingTable;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::unit::ServiceTls;
use leasehold_model::{ShardCount, ShardId, routing};
use leasehold_objects_calls::{Client, SecretSource};
use leasehold_objects_storage::Settings;
use leasehold_persistence::objects::Error as StoreError;
use leasehold_persistence::objects::inspect::Inspector;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use std::path::PathBuf;
use std::sync::Arc;

const NO_SECRET: &str =
    "the owner cannot be asked until the namespace has a secret; `shard-manager objects secret` makes one";

/// How the owners' servers are reached.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct HttpsArgs {
    /// Executors serve HTTPS at their addresses, as with the option calls_over_https
    #[arg(long)]
    calls_over_https: bool,
    /// With that: who signs their certificates [default: tls.ca_file]
    #[arg(long, value_name = "FILE", env = "LEASEHOLD__ROUTE__CA_FILE")]
    calls_ca_file: Option<PathBuf>,
    /// With that: the name in their certificates
    #[arg(long, value_name = "NAME", env = "LEASEHOLD__ROUTE__SERVER_NAME")]
    calls_server_name: Option<String>,
}

impl HttpsArgs {
    /// The flags that give another command the same settings.
    pub fn flags(&self) -> Vec<String> {
        if !self.calls_over_https {
            return Vec::new();
        }

        let mut flags = vec!["--calls-over-https".to_owned()];
        flags.extend(self.calls_ca_file.as_deref().map(|file| path_flag("--calls-ca-file", file)));
        flags.extend(self.calls_server_name.as_ref().map(|name| format!("--calls-server-name={name}")));
        flags
    }
}

/// A namespace that a service has used. Clones share their database sessions.
#[derive(Clone)]
pub struct Namespace {
    pub name: String,
    pub inspector: Inspector,
    pub ask: Asked,
    shard_count: ShardCount,
}

impl Namespace {
    /// Opens the namespace `name`. Without `name`, it uses the name of the given cluster, or else the database's only
    /// namespace. If the database has several, it asks a manager for the cluster's name.
    pub async fn open(ask: Asked, name: Option<String>) -> Result<Self, Failure> {
        let inspector = Inspector::open(ask.store()?, ask.timeout).await.map_err(unread)?;
        let known = inspector.namespaces().await.map_err(unread)?;
        let listed = Vec::from_iter(known.iter().map(|it| quoted(it))).join(", ");

        let name = match (name.or_else(|| ask.cluster().map(ToString::to_string)), &known[..]) {
            (_, []) => {
                return Err(Failure::new(Exit::BadConfiguration, "--store: no service keeps objects in this database"));
            }
            (Some(name), _) => name,
            (None, [only]) => only.clone(),
            (None, _) => {
                let unclear = |_| {
                    Failure::new(Exit::Usage, format!("the database has the namespaces {listed}; give --namespace"))
                };
                status(&ask).await.map_err(unclear)?.cluster.to_string()
            }
        };

        let Some(count) = inspector.shard_count(&name).await.map_err(unread)? else {
            let why = format!("the database has no namespace {}, but {listed}; give --namespace", quoted(&name));
            return Err(Failure::new(Exit::BadConfiguration, why));
        };
        Ok(Self { name, inspector, shard_count: ShardCount::new(count)?, ask })
    }
}

async fn status(ask: &Asked) -> Result<ClusterStatus, Failure> {
    let status = ask.answer(ask.manager().status(Detail::Brief)).await?;
    ask.check_cluster(&status)?;
    Ok(status)
}

/// The failure for an error in reading the database.
pub fn unread(error: StoreError) -> Failure {
    let exit = match error {
        StoreError::Invalid(_) => Exit::BadConfiguration,
        StoreError::Unavailable(_) | StoreError::Unknown(_) => Exit::NobodyAnswers,
    };
    Failure::new(exit, format!("the database of objects: {error}"))
}

impl Namespace {
    pub fn shard_of(&self, key: &str) -> ShardId {
        routing::shard_of_key(key, self.shard_count)
    }

    /// Returns the client for the managers, and the cluster's status. Fails if the cluster's shard count is not the
    /// namespace's.
    pub async fn cluster(&self) -> Result<(&Asked, ClusterStatus), Failure> {
        let ask = &self.ask;
        let status = status(ask).await?;
        if status.shard_count != self.shard_count {
            let why = format!(
                "the cluster {} has {} shards, and the namespace {} belongs to one with {}; check --store and --manager",
                status.cluster,
                status.shard_count.get(),
                quoted(&self.name),
                self.shard_count.get()
            );
            return Err(Failure::new(Exit::BadConfiguration, why));
        }
        Ok((ask, status))
    }

    /// A client for asking owners to change objects. It makes the namespace's secret if there is none.
    pub async fn reach_owners(&self, https: HttpsArgs) -> Result<Client, Failure> {
        let (ask, status) = self.cluster().await?;
        let mut settings = Settings::new(ask.store()?.to_owned());
        settings.namespace = Some(self.name.clone());
        owners(ask, &status, SecretSource::Store(settings), https).await
    }

    /// A client for read-only requests to owners. It never makes the secret, because that would create tables.
    pub async fn ask_owners(&self, status: &ClusterStatus, https: HttpsArgs) -> Result<Client, Failure> {
        let secret = self.inspector.secret(&self.name).await.map_err(unread)?;
        let secret = secret.ok_or_else(|| Failure::new(Exit::Failed, NO_SECRET))?;
        owners(&self.ask, status, SecretSource::Given(secret), https).await
    }

    /// A client for read-only requests to all owners, and the table that lists them.
    pub async fn ask_all_owners(&self, https: HttpsArgs) -> Result<(Client, Arc<RoutingTable>), Failure> {
        let (_, status) = self.cluster().await?;
        let table = self.routing_table().await?;
        Ok((self.ask_owners(&status, https).await?, table))
    }

    /// The present owner of each shard.
    pub async fn routing_table(&self) -> Result<Arc<RoutingTable>, Failure> {
        Ok(self.ask.answer(self.ask.manager().routing()).await?.table)
    }
}

/// Reaches the owners of the cluster that has this `status`, as a worker does.
async fn owners(
    ask: &Asked,
    status: &ClusterStatus,
    secret: SecretSource,
    https: HttpsArgs,
) -> Result<Client, Failure> {
    let tls = ServiceTls { ca_file: https.calls_ca_file, server_name: https.calls_server_name };
    let services = if https.calls_over_https { Reach::over_https(ask.dialer.security(), &tls)? } else { Dialer::tcp() };
    let reach = Reach {
        cluster: status.cluster.clone(),
        managers: (ask.dialer.clone(), ask.managers.clone()),
        gateways: ask.dialer.clone(),
        services,
    };

    let client = Client::for_worker(reach, secret).await;
    client.map_err(|error| Failure::new(Exit::BadConfiguration, error.to_string()))
}
