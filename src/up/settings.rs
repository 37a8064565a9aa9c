//! Turns the few [`Options`] of `up` into a [`Plan`], which has the whole configuration of a manager and a gateway.
//!
//! `up` supplies defaults: the settings that the manual recommends, and those that follow from the unit's address and the
//! cluster's secret. The user's own configuration overrides them.

use super::address::{self, Place};
use super::database_url;
use super::secret::{self, Local};
use crate::cli::{Exit, Failure, key_source, number};
use crate::open_files;
use crate::serve::election_store::check_built_in;
use crate::unit::{HungAfter, Settings, StopTimes, UNIT_DEFAULTS, find_program};
use clap::builder::BoolishValueParser;
use leasehold_config::{GatewayConfig, Loaded, ManagerConfig, Sources, StorageUrl, show_duration, typed};
use leasehold_hold::unit_folders::UnitFolders;
use leasehold_model::lease::Profile;
use leasehold_model::{Address, ClusterName};
use leasehold_persistence::election::ClusterValues;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The settings that the manual recommends for any manager.
const RECOMMENDED: [(&str, &str); 3] =
    [("lease.profile", "lan"), ("leadership.standbys", "true"), ("leadership.standby_grpc", "redirect")];
/// The length of a lease, unless the user sets one or chooses another profile.
const LEASE: Duration = Duration::from_secs(9);
/// Timeouts that fit into a lease of 3 s and a leadership of 2 s, so that the user need not change them along with those.
/// [`defaults_of_lease`] lengthens the second where it can.
const SHORTEST_TIMEOUTS: [(&str, &str); 2] = [("lease.call_deadline_floor", "500ms"), ("store.request_timeout", "1s")];
/// The database sessions that a leading unit keeps beside those of its application.
const OWN_SESSIONS: u16 = 3;
/// The lower bound of the manager's `limits.connections`. The gateway and the manager share that key. An operator
/// lowers it to limit the public port, and that must not keep the units from reaching the manager.
const MIN_MANAGER_CONNECTIONS: u32 = 1024;
/// The cap on the gateway's default `limits.connections`. All of them may lead to one application, and Linux has about
/// 28,000 local ports for the connections to one address.
const MAX_DEFAULT_CONNECTIONS: u64 = 25_000;

/// The private ports, as offsets from `--cluster-port`.
const MANAGER_GRPC: u16 = 0;
const MANAGER_HTTP: u16 = 1;
const APPLICATION: u16 = 2;
const GATEWAY_API: u16 = 3;
const SECOND_COPY: u16 = 4;

/// What to run, and where.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// The service's name. Each service on one database needs its own [required]
    #[arg(long, env = "LEASEHOLD_NAME")]
    name: Option<String>,
    /// PostgreSQL, as postgres://USER@HOST/DATABASE [default: DATABASE_URL]
    #[arg(long, value_name = "URL", env = "LEASEHOLD_STORE", hide_env_values = true)]
    store: Option<String>,
    /// The public port, for the load balancer
    #[arg(long, env = "PORT", default_value_t = 8080, value_parser = number::<u16>(0, u16::MAX))]
    port: u16,
    /// The IP address of the public port, such as 127.0.0.1 behind a proxy on this machine [default: every interface]
    #[arg(long, value_name = "IP", env = "LEASEHOLD_BIND", value_parser = ip_address)]
    bind: Option<IpAddr>,
    /// Where a request has its key, such as path:/rooms/{key} (may be repeated)
    #[arg(long, value_name = "SOURCE", env = "LEASEHOLD_KEY", value_delimiter = ',', value_parser = key_source)]
    key: Vec<String>,
    /// The name or IP address at which other units reach this one [default: the interface that leads to the database]
    #[arg(long, value_name = "HOST", env = "LEASEHOLD_ADDRESS")]
    address: Option<String>,
    /// The first of four private ports, and of one more for each further copy
    #[arg(long, value_name = "PORT", env = "LEASEHOLD_CLUSTER_PORT", default_value_t = Self::CLUSTER_PORT)]
    #[arg(value_parser = number::<u16>(1, u16::MAX - GATEWAY_API))]
    cluster_port: u16,
    /// The 1, 3 or 5 units that are the managers and witnesses, by stable names, each as HOST or HOST:PORT
    /// [default: every unit is a manager]
    #[arg(long, value_name = "HOST,...", env = "LEASEHOLD_PEERS", value_delimiter = ',')]
    peers: Vec<String>,
    /// A local folder for a quick restart, PostgreSQL's timeline, and with --peers the cluster's secret
    /// [default: STATE_DIRECTORY, else ~/.local/state/leasehold]
    #[arg(long, value_name = "FOLDER", env = "LEASEHOLD_STATE_DIR")]
    state_dir: Option<PathBuf>,
    /// How long a stop may take, from 5s to 1h. Let the platform wait longer before SIGKILL [default: 25s]
    #[arg(long, value_name = "TIME", env = "LEASEHOLD_STOP_WITHIN", value_parser = stop_time)]
    stop_within: Option<Duration>,
    /// At a stop, send SIGTERM to the application's whole process group at once
    #[arg(long, env = "LEASEHOLD_SIGNAL_GROUP", value_parser = BoolishValueParser::new())]
    pub(super) signal_group: bool,
    /// How many processes of the application to run, such as one for each core; at most 256
    #[arg(long, value_name = "N", env = "LEASEHOLD_COPIES", default_value_t = 1, value_parser = number::<u16>(1, 256))]
    pub(crate) copies: u16,
    /// The most database sessions that this unit keeps: at least 3 plus one for each copy
    /// [default: 3, and up to 5 for each copy]
    #[arg(long, value_name = "N", env = "LEASEHOLD_MAX_SESSIONS", value_parser = number::<u16>(1, u16::MAX))]
    max_sessions: Option<u16>,
    /// Kill an application that is silent for so long, or `never` [default: 30s, or twice its stall_timeout if longer;
    /// 10m until it has listened]
    #[arg(long, value_name = "TIME", env = "LEASEHOLD_HUNG_AFTER")]
    pub(crate) hung_after: Option<HungAfter>,
    /// Exit with 75 when the database refuses the password and this unit can serve nothing
    #[arg(long, env = "LEASEHOLD_EXIT_ON_REFUSED_PASSWORD", value_parser = BoolishValueParser::new())]
    pub(super) exit_on_refused_password: bool,
    /// Keep shards and readiness when a link to the database or to another unit is broken. Set it on all units or none
    #[arg(long, env = "LEASEHOLD_IGNORE_BROKEN_LINKS", value_parser = BoolishValueParser::new())]
    pub(super) ignore_broken_links: bool,
    /// The path of the public port that says whether this unit is ready
    #[arg(long, value_name = "PATH", env = "LEASEHOLD_HEALTH_PATH", default_value = "/readyz", value_parser = path)]
    pub(super) health_path: String,
    /// The command is a worker: it calls objects, holds no shards and has no port
    #[arg(long, env = "LEASEHOLD_WORKER", value_parser = BoolishValueParser::new())]
    pub(super) worker: bool,
    /// With --worker: run the command once, and end with its exit code
    #[arg(long, env = "LEASEHOLD_ONCE", value_parser = BoolishValueParser::new())]
    pub(crate) once: bool,
    /// Admit the application even if the name belongs to another service
    #[arg(long, env = "LEASEHOLD_ALLOW_SERVICE_CHANGE", value_parser = BoolishValueParser::new())]
    pub(super) allow_service_change: bool,
    /// The application. Without one, the unit is only a manager and a gateway
    #[arg(last = true)]
    pub(super) command: Vec<OsString>,
}

fn stop_time(text: &str) -> Result<Duration, String> {
    let accepted = Duration::from_secs(5)..=Duration::from_secs(3600);
    let time = typed::short_duration(text)?;
    if accepted.contains(&time) { Ok(time) } else { Err("expected 5s to 1h".to_owned()) }
}

fn ip_address(text: &str) -> Result<IpAddr, &'static str> {
    let bare = text.trim().trim_matches(['[', ']']);
    bare.parse().map_err(|_| "expected an IP address without a port, such as 127.0.0.1 or ::1")
}

fn path(text: &str) -> Result<String, &'static str> {
    let is_plain = text.starts_with('/') && text.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
    if is_plain { Ok(text.to_owned()) } else { Err("expected a path such as /readyz") }
}

impl Options {
    /// The default of `--cluster-port`.
    pub(crate) const CLUSTER_PORT: u16 = 7470;

    /// The database's URL, in the form that our stores read.
    fn store(&self) -> Result<String, Failure> {
        let given = self.store.clone().filter(|url| !url.is_empty()).or_else(|| typed::variable("DATABASE_URL"));
        let refusal = |why: &str| {
            let why =
                format!("--store (or LEASEHOLD_STORE, or DATABASE_URL): expected postgres://USER@HOST/DATABASE{why}");
            Failure::new(Exit::Usage, format!("{why}; without PostgreSQL, there is `shard-manager dev -- COMMAND`"))
        };

        let given = given.ok_or_else(|| refusal(", but none is set"))?;
        database_url::refuse_quotes(&given, Exit::Usage)?;
        let url = database_url::translate(&given)
            .ok_or_else(|| refusal(&format!(", but it has another scheme; {}", database_url::ADVICE)))?;
        self.with_max_sessions(url)
    }

    /// Adds each copy's share of `--max-sessions` to `url`.
    fn with_max_sessions(&self, url: String) -> Result<String, Failure> {
        let Some(all) = self.max_sessions else { return Ok(url) };
        let least = OWN_SESSIONS + self.copies;
        if all < least {
            let why = format!("expected at least {least}: {OWN_SESSIONS} for the unit, and one for each copy");
            return Err(Failure::new(Exit::Usage, format!("--max-sessions (or LEASEHOLD_MAX_SESSIONS): {why}")));
        }

        let separator = if url.contains('?') { '&' } else { '?' };
        Ok(format!("{url}{separator}max_sessions={}", (all - OWN_SESSIONS) / self.copies))
    }

    /// The environment variable from which the configuration key `key` got its value. `None` if the value came from
    /// elsewhere, such as a flag.
    pub(crate) fn variable_of(&self, key: &str) -> Option<&'static str> {
        let (variable, given) = match key {
            "cluster.name" => ("LEASEHOLD_NAME", self.name.clone()?),
            "route.key" if !self.key.is_empty() => ("LEASEHOLD_KEY", self.key.join(",")),
            _ => return None,
        };
        if typed::variable(variable)? == given { Some(variable) } else { None }
    }

    fn check_name(&self) -> Result<(), Failure> {
        let Some(name) = &self.name else { return Ok(()) };
        ClusterName::new(name.trim()).map(drop).map_err(|why| {
            let origin = self.variable_of("cluster.name").unwrap_or("--name");
            let advice = typed::quotes_advice(name).map(|it| format!("; {it}")).unwrap_or_default();
            Failure::new(Exit::BadConfiguration, format!("{origin}: {why}{advice}"))
        })
    }

    fn check_command(&self) -> Result<(), Failure> {
        if self.once && !self.worker {
            return Err(Failure::new(Exit::Usage, "--once needs --worker"));
        }

        match self.command.first() {
            // The last copy's port must exist.
            Some(_) if self.cluster_port.checked_add(SECOND_COPY + self.copies - 2).is_none() => {
                Err(Failure::new(Exit::Usage, "--copies: their ports would go beyond 65535; lower --cluster-port"))
            }
            Some(program) => find_program(program),
            None if self.worker => Err(Failure::new(Exit::Usage, "--worker needs a command after --")),
            None => Ok(()),
        }
    }

    /// Combines the user's `sources` with these options, and with the defaults that do not depend on the unit's address.
    fn settings(&self, mut sources: Sources, store: &str, times: StopTimes, token_folder: &Path) -> Settings {
        if let Some(name) = &self.name {
            sources.overrides.push(format!("cluster.name={name}"));
        }
        if !self.key.is_empty() {
            sources.overrides.push(format!("route.key={}", self.key.join(",")));
        }

        let mut settings = Settings::new("up", sources);
        settings.set_defaults(RECOMMENDED);
        settings.set_defaults(SHORTEST_TIMEOUTS);
        settings.set_defaults(UNIT_DEFAULTS);
        settings.set_defaults([("store.url", store)]);
        for (key, name) in secret::TOKENS {
            settings.set_defaults([(key, secret::token_file(token_folder, name).display().to_string())]);
        }
        settings.set_defaults([("route.stop_grace", show_duration(times.cut - times.notice))]);
        settings
    }
}

/// All that is decided before a unit starts.
pub(crate) struct Plan {
    pub options: Options,
    /// The database's URL.
    pub(super) store: String,
    /// The unit's own access to that database.
    pub(super) values: Arc<ClusterValues>,
    pub(super) secret: Local,
    pub place: Place,
    pub times: StopTimes,
    pub manager: Loaded<ManagerConfig>,
    pub gateway: Loaded<GatewayConfig>,
}

impl Plan {
    /// Decides the unit's settings, without opening a port or a session. `folder` is where the token files will be.
    pub(crate) async fn make(options: Options, sources: Sources, folder: &Path) -> Result<Self, Failure> {
        let store = options.store()?;
        let times = StopTimes::within(options.stop_within.unwrap_or(StopTimes::DEFAULT));
        options.check_command()?;
        options.check_name()?;
        let mut settings = options.settings(sources, &store, times, folder);

        // The configuration is loaded twice. The first load gives the length of a lease and the cluster's name. That
        // name is needed to set up access to the database, and then to find the unit's address (`Place`).
        let first_load = settings.load(&[])?;
        settings.set_defaults(defaults_of_lease(&first_load));
        let first_load = named(first_load)?;
        check_built_in(&first_load)?;
        let cluster = first_load.cluster;
        let values = secret::values(&store, &cluster)?;

        let peers = address::peers(&options.peers, options.cluster_port)?;
        let database_servers = values.endpoints().await;
        let place = Place::find(options.address.as_deref(), options.cluster_port, peers, &database_servers).await?;
        if options.command.is_empty() && !place.runs_manager() {
            let why = "this unit has no application, and is not in --peers; set --address to its entry there";
            return Err(Failure::new(Exit::BadConfiguration, why));
        }
        settings.set_defaults(defaults_of_place(&place));

        let mut manager = settings.load::<ManagerConfig>(&[])?;
        if !place.runs_manager() {
            manager.warnings.clear();
        }
        manager.config.limits.connections = manager.config.limits.connections.max(MIN_MANAGER_CONNECTIONS);
        settings.set_defaults([("route.managers", managers_to_dial(&manager.config, &place)?)]);

        // The manager is loaded already, so this default applies to the gateway alone.
        let connections = open_files::room_for_forwarded_connections().min(MAX_DEFAULT_CONNECTIONS);
        settings.set_defaults([("limits.connections", connections)]);

        // The gateway's gRPC port stays on loopback, because only agents are called by gRPC.
        let public = SocketAddr::new(options.bind.unwrap_or_else(address::everywhere), options.port).to_string();
        let fixed =
            [("listen.http", public), ("listen.grpc", "127.0.0.1:0".to_owned()), ("cluster.name", cluster.to_string())];

        let secret = Local::find(!place.peers.is_empty(), options.state_dir.clone(), &cluster)?;
        let mut gateway = settings.load::<GatewayConfig>(&fixed)?;
        manager.security.protection_file = Some(super::protection::file(folder));
        gateway.security.protection_file = Some(super::protection::file(folder));
        Ok(Self { gateway, options, store, values: Arc::new(values), secret, place, times, manager })
    }

    /// The folders for the executors' identity files, in which the next run of this unit finds its predecessors.
    ///
    /// Their key leaves the unit's address out, since a restarted container may get another one.
    pub(super) fn identity_folders(&self) -> UnitFolders {
        let key = format!("unit {} {}", self.manager.config.cluster, self.options.cluster_port);
        UnitFolders::new(secret::state_folder(self.options.state_dir.clone()), key)
    }

    /// The file in which the manager keeps the latest timeline of PostgreSQL.
    pub(super) fn timeline_file(&self) -> Option<PathBuf> {
        let folder = secret::state_folder(self.options.state_dir.clone())?;
        Some(folder.join(format!("{}.timeline", self.manager.config.cluster)))
    }

    /// Whether the managers use the database of `--store` too.
    pub(super) fn has_one_store(&self) -> bool {
        matches!(&self.manager.config.store, StorageUrl::Postgres(url) if *url == self.store)
    }

    /// For `--show`: the option from which `up` derives the default of `key`. `None` if the default is a constant.
    pub(crate) fn origin(&self, key: &str) -> Option<&'static str> {
        Some(match key {
            "store.url" if self.options.store.as_ref().is_none_or(String::is_empty) => "DATABASE_URL",
            "store.url" => "--store or LEASEHOLD_STORE",
            "listen.grpc" | "listen.http" | "listen.api" | "leadership.address" => "the address, and --cluster-port",
            "route.managers" if self.place.peers.is_empty() => "this unit's manager",
            "route.managers" | "witness.managers" => "--peers",
            "route.stop_grace" => "--stop-within",
            "route.token_file" => "the cluster's secret; not for the public port",
            "cluster.join_token_file" | "admin.token_file" => "the cluster's secret",
            _ => return None,
        })
    }

    /// Where the application listens, and where others dial it.
    pub(crate) fn application_port(&self) -> (SocketAddr, Address) {
        self.place.port(APPLICATION)
    }

    /// As [`Self::application_port`], for each copy. A worker has no ports.
    pub(super) fn application_ports(&self) -> impl Iterator<Item = (SocketAddr, Address)> {
        let Options { copies, worker, command, .. } = &self.options;
        let count = if *worker || command.is_empty() { 0 } else { usize::from(*copies) };
        [APPLICATION].into_iter().chain(SECOND_COPY..).take(count).map(|offset| self.place.port(offset))
    }
}

/// The configuration in `loaded`, if the operator has named the cluster (A9). Under a default name, two services on one
/// database would form one cluster.
fn named(loaded: Loaded<ManagerConfig>) -> Result<ManagerConfig, Failure> {
    if loaded.is_set("cluster.name") {
        return Ok(loaded.config);
    }
    let why = "--name (or LEASEHOLD_NAME): not set; give each service a name of its own. A service that has run without a \
               name has its data under `--name leasehold`";
    Err(Failure::new(Exit::BadConfiguration, why))
}

fn list(addresses: &[Address]) -> String {
    Vec::from_iter(addresses.iter().map(Address::as_str)).join(",")
}

/// The default of `route.managers`: the peers, or without any, this unit's own manager.
fn managers_to_dial(manager: &ManagerConfig, place: &Place) -> Result<String, Failure> {
    let own = manager.leadership.as_ref().map(|it| it.reached_at(manager.listen.grpc)).transpose()?;
    match own {
        Some(own) if place.peers.is_empty() => Ok(list(&[own])),
        Some(_) | None => Ok(list(&place.peers)),
    }
}

/// The length of a lease, and the defaults that follow from it.
///
/// The leadership lasts for less than half of a lease. So a lost leader is replaced before the other units' leases end,
/// and one setting gives a quicker takeover.
fn defaults_of_lease(loaded: &Loaded<ManagerConfig>) -> [(&'static str, String); 3] {
    let configured = &loaded.config.lease;
    let is_chosen = loaded.is_set("lease.duration") || configured.profile != Profile::Lan;
    let lease = if is_chosen { configured.times.ttl().as_duration() } else { LEASE };

    let mut leadership = Duration::from_secs((lease.as_secs().saturating_sub(1) / 2).clamp(2, 5));
    if let Some(configured) = &loaded.config.leadership {
        leadership = if loaded.is_set("leadership.leader_lease_ttl") {
            configured.lease_ttl
        } else {
            leadership.max(2 * configured.etcd.request_timeout)
        };
    }

    let request_timeout = (leadership / 2).min(Duration::from_secs(2));
    [
        ("lease.duration", show_duration(lease)),
        ("leadership.leader_lease_ttl", show_duration(leadership)),
        ("store.request_timeout", show_duration(request_timeout)),
    ]
}

/// The defaults that follow from a unit's place.
fn defaults_of_place(place: &Place) -> Vec<(&'static str, String)> {
    let (grpc, address) = place.port(MANAGER_GRPC);
    let mut settings = vec![
        ("listen.grpc", grpc.to_string()),
        ("listen.http", place.port(MANAGER_HTTP).0.to_string()),
        ("listen.api", place.port(GATEWAY_API).0.to_string()),
        ("leadership.address", place.listed.as_ref().unwrap_or(&address).to_string()),
    ];
    if !place.peers.is_empty() {
        settings.push(("witness.managers", list(&place.peers)));
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u2_up_begins_with_the_settings_that_the_manual_recommends_for_managers() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/deploy/separate-processes.md");
        let guide = std::fs::read_to_string(path).unwrap().replace('"', "");
        for (key, value) in RECOMMENDED {
            assert!(
                guide.contains(&format!("\n{key} = {value}\n")),
                "the guide for separate processes lacks {key} = {value}"
            );
        }
    }
}
