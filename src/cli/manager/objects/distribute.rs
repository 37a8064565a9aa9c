//! `shard-manager objects distribute`: divides the objects of a database into partitions, for Citus.

use super::tell;
use crate::cli::{Exit, Failure, number, say};
use crate::up::database_url;
use leasehold_persistence::objects::Error;
use leasehold_persistence::objects::distribute::{self, MAX_PARTITIONS, Options};

const BACKUPS: &str = "Change your backups: a dump of the schema leasehold_objects has no objects now. No snapshot spans \
     the nodes, so a pg_dump of the whole database is a backup only while the service is stopped. \
     Give each node a synchronous replica, and restore all nodes together.";

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct DistributeArgs {
    /// The database of the objects, at the coordinator of Citus: postgres://USER@HOST/DATABASE [default with --name: DATABASE_URL]
    #[arg(long, value_name = "URL", env = "LEASEHOLD_STORE", hide_env_values = true)]
    store: Option<String>,
    /// The name that `up` was given. The database's other services are converted too
    #[arg(long, env = "LEASEHOLD_NAME")]
    name: Option<String>,
    /// The most workers that can share the objects. It should divide the shard count, and cannot be changed [default: 8]
    #[arg(long, value_name = "N", value_parser = number(2_u32, MAX_PARTITIONS))]
    partitions: Option<u32>,
    /// For tests: keep all partitions on a plain PostgreSQL. They cannot be moved to Citus later
    #[arg(long)]
    without_citus: bool,
}

pub(super) async fn run(args: DistributeArgs) -> Result<(), Failure> {
    let DistributeArgs { store, name, partitions, without_citus } = args;
    let url = database_url::required(store, name.is_some())?;
    if !url.starts_with("postgres") {
        return Err(Failure::new(Exit::Usage, "--store: expected postgres://USER@HOST/DATABASE"));
    }

    let converted = distribute::run(&url, Options { partitions, without_citus }, &tell).await;
    let count = converted.map_err(|error| match error {
        Error::Invalid(why) => Failure::new(Exit::BadConfiguration, why),
        Error::Unavailable(why) | Error::Unknown(why) => {
            Failure::new(Exit::TryAgain, format!("{why}; nothing is lost, so run the command again"))
        }
    })?;

    say(&format!("The objects are in {count} partitions, and the service may start."))?;
    if without_citus { Ok(()) } else { say(BACKUPS) }
}
