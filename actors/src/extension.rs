//! What objects and the holder may do with `leasehold-shards`, beyond a service's API.
//!
//! That crate implements these traits. They are declared below it, so that it exports only what a service needs.

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use leasehold_model::message::Owner;
use leasehold_model::problem::Problem;
use leasehold_model::timeline::Timeline;
use leasehold_model::unit::{JoinOptions, ServiceTls, VARIABLE};
use leasehold_model::{Address, ClusterName, ExecutorId, InvalidValue, ShardId};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::Security;
use prometheus_client::registry::Registry;
use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// An admitted call, without the type of the shard's state. A hand-over waits until it is dropped.
pub type AnyEntry = Box<dyn Send + Sync>;

/// The options that `shard-manager up` or `dev` has given this process.
///
/// # Errors
/// There are none, or they cannot be read. The text does not quote them.
pub fn options_from_env() -> Result<JoinOptions, String> {
    let absent = |_| format!("{VARIABLE} is not set: start this program by `shard-manager up` or `shard-manager dev`");
    let unreadable = |_| format!("{VARIABLE} is not as `shard-manager up` or `shard-manager dev` sets it");
    serde_json::from_str(&std::env::var(VARIABLE).map_err(absent)?).map_err(unreadable)
}

/// Where an executor that reports to `unit` serves its metrics. Each connection gets them as OpenMetrics text.
#[must_use]
pub fn metrics_socket(unit: &Path) -> PathBuf {
    unit.with_extension("prom")
}

/// How a process reaches its cluster.
#[derive(Clone)]
pub struct Reach {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// What to dial for the managers, and how.
    pub managers: (Dialer, Vec<Address>),
    /// Reaches gateways.
    pub gateways: Dialer,
    /// Reaches the HTTP servers of executors.
    pub services: Dialer,
}

impl Reach {
    /// What reaches executors that serve HTTPS. Unless `tls` says something, they are checked as the managers are.
    ///
    /// # Errors
    /// No authority is named, or `tls` cannot be used.
    pub fn over_https(own: &Security, tls: &ServiceTls) -> Result<Dialer, InvalidValue> {
        let settings = tls.settings(own.settings());
        let Some(file) = &settings.ca_file else {
            return Err(InvalidValue::new("tls_ca_file", "", "a file, since calls_over_https is set"));
        };
        if *tls == ServiceTls::default() {
            return Ok(Dialer::tcp().secured(own));
        }
        let unusable = |why| InvalidValue::new("route.ca_file", file.display(), format!("usable TLS settings ({why})"));
        Ok(Dialer::tcp().secured(&Security::load(&settings).map_err(unusable)?))
    }
}

/// The shards of a process, without the type of its handler. It does not keep the process in the cluster.
///
/// `L` is the library's lease, and `R` its refusal.
pub trait Membership<L, R>: Send + Sync {
    /// The cluster's name.
    fn cluster(&self) -> &str;

    /// The id of this process's present registration.
    fn executor(&self) -> ExecutorId;

    /// How other processes are reached. `None` in a testkit.
    fn reach(&self) -> Option<Reach>;

    /// How many shards the cluster has.
    fn shard_count(&self) -> u32;

    /// The shard of `key`.
    fn shard_of(&self, key: &str) -> u32;

    /// The latest lease of `shard`. It may be loading, or over.
    fn lease(&self, shard: u32) -> Option<L>;

    /// The lease under which [`enter`](Self::enter) would admit the caller now. The request does not count as entered.
    fn check(&self, shard: u32) -> Result<L, R>;

    /// Admits one call.
    fn enter(&self, shard: u32) -> Result<AnyEntry, R>;

    /// Like [`enter`](Self::enter), and also while `shard` is leaving and still waits for entered calls, for half the grace (M3).
    /// The call belongs to no request.
    fn enter_leaving(&self, shard: u32) -> Result<AnyEntry, R>;

    /// Lets the current request count as entered, because it makes a call. Returns whether it holds a shard.
    fn note_call(&self) -> bool;

    /// The refusal of a call that has not run.
    fn refusal(&self, shard: u32) -> R;

    /// The leases of the shards that are loaded, now and until the process has left. One may come twice.
    fn loaded(&self) -> BoxStream<'static, L>;

    /// The timeline of PostgreSQL on which this process was granted its lease, if the managers have one.
    fn timeline(&self) -> watch::Receiver<Option<Timeline>>;

    /// The name of this executor.
    fn name(&self) -> &str;

    /// How this process is doing.
    fn health(&self) -> Health;

    /// This process's registration, for as long as it waits for its unit to admit it.
    fn awaiting_admission(&self) -> Option<Owner>;

    /// Has the unit warn that a call keeps the service from listening.
    fn report_early_call(&self);

    /// For problems of the whole process, which it may have without any shard.
    fn reporter(&self) -> Reporter;

    /// Waits until the process begins to leave. Returns for how long work that holds no shard may then go on.
    fn leaving(&self) -> BoxFuture<'static, Duration>;

    /// `Shards::leave` returns only after the result is dropped, and quotas last until then. The shards are handed over as usual.
    fn delay_leave(&self) -> Box<dyn Send>;

    /// Waits until the process has left the cluster.
    fn left(&self) -> BoxFuture<'static, ()>;

    /// The service has declared this kind of object. A unit knows the service by its kinds.
    fn declare(&self, kind: &str);

    /// The objects database has so many partitions. The leader keeps the shards of each together.
    fn declare_partitions(&self, count: usize);

    /// The metrics that the service can read.
    fn metrics(&self) -> MutexGuard<'_, Registry>;

    /// Another handle. One that is made in a request belongs to that request.
    fn boxed(&self) -> Box<dyn Membership<L, R>>;
}

impl<L, R> Clone for Box<dyn Membership<L, R>> {
    fn clone(&self) -> Self {
        self.boxed()
    }
}

/// See [`Membership::health`].
#[derive(Debug, Clone, Copy)]
pub struct Health {
    /// What is left of its lease.
    pub valid_for: Duration,
    /// Whether a leader grants, as far as it knows. A testkit always has one.
    pub has_leader: bool,
    /// Whether the process that shards are delegated to hangs or has ended.
    pub has_failed: bool,
    /// That process's last heartbeat. It changes about once a second, or more often.
    pub heartbeat: Option<u64>,
}

/// What is known of the failure of the process that shards are delegated to.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The shards that it was loading. One of them may be the cause.
    pub loading: BTreeSet<ShardId>,
    /// When it last worked.
    pub since: Instant,
}

/// More methods of `Shards`.
pub trait ShardsExt<L, R> {
    /// These shards, without the type of the handler.
    fn membership(&self) -> Box<dyn Membership<L, R>>;

    /// Whether a leader grants, as far as this process knows.
    fn has_leader(&self) -> bool;

    /// Like `Shards::failed`, and the leader also hears what is known of the failure.
    fn failed_with(&self, why: &str, failure: Option<Failure>);

    /// The last heartbeat of the process that shards are delegated to. A unit hears it in place of this process's own.
    fn note_heartbeat(&self, number: u64, stall_timeout: Duration);

    /// The metrics that only that process knows, as OpenMetrics text. A unit gets them before this process's own.
    fn note_metrics(&self, text: String);
}

/// Has `status` show a problem until the result is dropped.
pub type Reporter = Box<dyn Fn(Problem) -> Box<dyn Send> + Send + Sync>;

/// A problem that `status` shows until this is dropped.
pub trait OpenProblem: Send + Sync {
    /// Waits until an operator asks for a retry.
    fn retried(&self) -> impl Future<Output = ()> + Send;
}

/// More methods of `Lease`.
pub trait LeaseExt {
    /// Has `status` show `problem`, as one of the process that holds this lease.
    #[must_use]
    fn report(&self, problem: Problem) -> impl OpenProblem + use<Self>;

    /// After an orderly hand-over, the release of the shard waits for the result to be dropped, for half a second at most.
    #[must_use]
    fn delay_release(&self) -> impl Send + use<Self>;

    /// Runs the service's `work`. While that blocks its thread, a unit takes this process for silent.
    fn watched<F: Future + Send>(&self, work: F) -> impl Future<Output = F::Output> + Send;

    /// Waits until a hand-over has used half its grace.
    fn half_the_grace(&self) -> impl Future<Output = ()> + Send;
}

/// More methods of `Builder`.
pub trait BuilderExt {
    /// The process that listens on the address, if it is known. Default: this one.
    #[must_use]
    fn served_by(self, server: Option<u32>) -> Self;

    /// The name of the program, which stands for the service unless that is named. Default: this one's.
    #[must_use]
    fn program(self, program: String) -> Self;

    /// Takes no shard until the unit at `socket` admits it. With `debugging`, its lease outlasts any breakpoint.
    #[must_use]
    fn in_unit(self, socket: PathBuf, debugging: bool) -> Self;

    /// Tells the unit, if there is one, that the server's process joins, until the result is dropped.
    #[must_use]
    fn announce(&self) -> Option<UnixStream>;

    /// How calls over HTTPS check other executors.
    #[must_use]
    fn service_tls(self, service_tls: ServiceTls) -> Self;

    /// How a process with these options reaches the cluster, without joining it.
    ///
    /// # Errors
    /// Which option is wrong.
    fn reach(&self) -> Result<Reach, String>;
}
