//! `shard-manager objects secret`: prints, makes or replaces the secret that authenticates calls to objects' methods.

use super::tell;
use crate::cli::{Exit, Failure, say};
use crate::operator::text::quoted;
use crate::up::database_url;
use leasehold_objects_calls::stored_secret;
use leasehold_objects_storage::{Error, Settings};
use leasehold_persistence::objects::Error as StoreError;
use leasehold_persistence::objects::inspect::Inspector;
use std::time::Duration;

/// The namespace of a service that names neither its cluster nor its namespace.
const DEFAULT_NAMESPACE: &str = "leasehold";
/// How long the search for the namespace waits for the database.
const PATIENCE: Duration = Duration::from_secs(4);

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct SecretArgs {
    /// The database of the objects: postgres://USER@HOST/DATABASE or sqlite:FILE [default with a name: DATABASE_URL]
    #[arg(long, value_name = "URL", env = "LEASEHOLD_STORE", hide_env_values = true)]
    store: Option<String>,
    /// The namespace of the objects, which is the cluster's name unless the service sets another [default: --name]
    #[arg(long)]
    namespace: Option<String>,
    /// The name that `up` was given [default: the only namespace in the database, or leasehold]
    #[arg(long, env = "LEASEHOLD_NAME")]
    name: Option<String>,
    /// Make a new one. Executors stop accepting the old one within 10 seconds
    #[arg(long)]
    replace: bool,
}

pub(super) async fn run(args: SecretArgs) -> Result<(), Failure> {
    let given = args.namespace.or(args.name);
    let url = database_url::required(args.store, given.is_some())?;
    let namespace = match given {
        Some(namespace) => namespace,
        None => choose_namespace(&url, args.replace).await?,
    };

    let (is_new, secret) = stored_secret(Settings::new(url), &namespace, args.replace).await.map_err(unusable)?;
    if is_new && !args.replace {
        tell(&format!(
            "the namespace {namespace:?} had no secret, so this one is new; if yours is another, give --namespace"
        ));
    }
    say(&secret)
}

/// Chooses the namespace if the command names none. It prefers the default namespace if a service uses that, and then
/// the only namespace in use. A database that no service uses yet gets the default.
async fn choose_namespace(url: &str, replaces: bool) -> Result<String, Failure> {
    // A script may run this command before the service has ever started. Connect as the service would, which sets the
    // database up, because an inspector cannot open one that does not exist yet.
    let mut settings = Settings::new(url.to_owned());
    settings.connect_timeout = PATIENCE;
    settings.connect().await.map_err(unusable)?;

    let inspector = Inspector::open(url, PATIENCE).await.map_err(unread)?;
    if inspector.shard_count(DEFAULT_NAMESPACE).await.map_err(unread)?.is_some() {
        return Ok(DEFAULT_NAMESPACE.to_owned());
    }

    let used = inspector.namespaces().await.map_err(unread)?;
    match &used[..] {
        [] => Ok(DEFAULT_NAMESPACE.to_owned()),
        // Replacing the secret locks out the workers that have the old one, so `--replace` does not guess here.
        [only] if !replaces => {
            tell(&format!("using the namespace {only:?}, the only one in the database"));
            Ok(only.clone())
        }
        _ => {
            let listed = Vec::from_iter(used.iter().map(|it| quoted(it))).join(", ");
            Err(Failure::new(Exit::Usage, format!("give --name or --namespace; the database has {listed}")))
        }
    }
}

fn unusable(error: Error) -> Failure {
    let exit = if matches!(error, Error::StoreUnavailable(_)) { Exit::TryAgain } else { Exit::BadConfiguration };
    Failure::new(exit, error.to_string())
}

fn unread(error: StoreError) -> Failure {
    let exit = if matches!(error, StoreError::Invalid(_)) { Exit::BadConfiguration } else { Exit::TryAgain };
    Failure::new(exit, format!("the database of objects: {error}"))
}
