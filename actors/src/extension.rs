//! Traits that give the object crates and the holder more access to `leasehold-shards` than a service's API has.
//!
//! `leasehold-shards` implements these traits. They are declared here, in a crate that it depends on, so that its own
//! exports stay limited to what a service needs.
//!
//! A *unit* is the `shard-manager up` or `dev` process that runs a service. The *holder* is a helper process that keeps
//! the lease for an application in another language, and *delegates* the shards to that application.

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use leasehold_model::message::{Owner, RoutingTable};
use leasehold_model::problem::Problem;
use leasehold_model::timeline::Timeline;
use leasehold_model::unit::{End, JoinOptions, ServiceTls, VARIABLE};
use leasehold_model::{Address, ClusterName, ExecutorId, InvalidValue, ShardId};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::Security;
use prometheus_client::registry::Registry;
use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// An admitted call, without the type of the shard's state. A hand-over waits until it is dropped.
pub type AnyEntry = Box<dyn Send + Sync>;

/// The options that `shard-manager up` or `dev` has given this process.
///
/// # Errors
/// The variable is not set, or cannot be read. The error does not quote its value.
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
    /// The dialer for the managers, and their addresses.
    pub managers: (Dialer, Vec<Address>),
    /// The dialer for gateways.
    pub gateways: Dialer,
    /// The dialer for the HTTP servers of executors.
    pub services: Dialer,
}

impl Reach {
    /// The dialer for executors that serve HTTPS. What `tls` leaves unset is taken from the settings for the managers.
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

/// An HTTP request that has an `Idempotency-Key`.
#[derive(Debug)]
pub struct KeyedRequest {
    /// The value of that header.
    pub key: String,
    /// Its method and its path, as in `POST /carts/ann`.
    pub line: Arc<str>,
    /// Whether a gateway has sent it before, and does not know if it ran.
    pub is_repeat: bool,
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

    /// Who owns each shard, once a leader has said so.
    fn routing_table(&self) -> Option<Arc<RoutingTable>>;

    /// The latest lease of `shard`. It may be loading, or over.
    fn lease(&self, shard: u32) -> Option<L>;

    /// The lease under which [`enter`](Self::enter) would admit the caller now. The request does not count as entered.
    fn check(&self, shard: u32) -> Result<L, R>;

    /// Admits one call.
    fn enter(&self, shard: u32) -> Result<AnyEntry, R>;

    /// Like [`enter`](Self::enter), but also admits the call during the first half of a hand-over's grace, while `shard`
    /// still waits for entered calls. The call belongs to no request.
    fn enter_leaving(&self, shard: u32) -> Result<AnyEntry, R>;

    /// Marks the current request as entered, because it makes a call. Returns whether the request holds a shard.
    fn note_call(&self) -> bool;

    /// Whether a gateway has sent the current request to any process, because it found no key in it.
    fn is_unrouted(&self) -> bool;

    /// The current request, if it has an `Idempotency-Key`.
    fn keyed_request(&self) -> Option<Arc<KeyedRequest>>;

    /// The refusal to give a call to `shard` that has not run.
    fn refusal(&self, shard: u32) -> R;

    /// The leases of the shards that are loaded, now and until the process has left. The stream may yield the same
    /// lease twice.
    fn loaded(&self) -> BoxStream<'static, L>;

    /// The timeline of PostgreSQL on which this process was granted its lease, if the managers have one.
    fn timeline(&self) -> watch::Receiver<Option<Timeline>>;

    /// The name of this executor.
    fn name(&self) -> &str;

    /// How this process is doing.
    fn health(&self) -> Health;

    /// This process's registration, for as long as it waits for its unit to admit it.
    fn awaiting_admission(&self) -> Option<Owner>;

    /// Makes the unit warn that the service is waiting for one of its own calls before it has begun to listen.
    fn report_early_call(&self);

    /// Makes the unit probe its link to the executor at `address`, to which a call has failed.
    fn report_failed_call(&self, address: &Address);

    /// Waits until the unit says how the application's life ends. Without `up`, that never happens.
    fn end_by_unit(&self) -> BoxFuture<'static, End>;

    /// Tells the unit whether a strike is yet to be stored. While it is, the unit delays the kill of a hung process for
    /// a few seconds.
    fn note_culprit(&self, has_culprit: bool);

    /// Tells the unit that a key's work has got a strike for stopping the application.
    fn note_strike(&self);

    /// Tells the unit which code has stopped the heartbeats, for its log.
    fn note_blocker(&self, code: Option<String>);

    /// Makes each further heartbeat to the unit depend on `gate`.
    fn gate_heartbeats(&self, gate: HeartbeatGate);

    /// Reports problems of the whole process, which it may have without any shard.
    fn reporter(&self) -> Reporter;

    /// Waits until the process begins to leave. Returns how much longer work that holds no shard may continue.
    fn leaving(&self) -> BoxFuture<'static, Duration>;

    /// Delays the return of `Shards::leave`, and keeps quotas usable, until the result is dropped. The shards are handed
    /// over as usual.
    fn delay_leave(&self) -> Box<dyn Send>;

    /// Waits until the process has left the cluster.
    fn left(&self) -> BoxFuture<'static, ()>;

    /// Records that the service has declared this kind of object. A unit identifies the service by its kinds.
    fn declare(&self, kind: &str);

    /// The kinds of object that the service has declared.
    fn kinds(&self) -> watch::Receiver<BTreeSet<String>>;

    /// Records that the service has the layer that answers calls, which checks their signatures.
    fn declare_call_layer(&self);

    /// Records how many partitions the objects database has, so that the leader keeps the shards of each together.
    fn declare_partitions(&self, count: usize);

    /// Says why the database of objects must not be served from, or with `None` that it may. Meanwhile the process is
    /// unfit, whatever the service says.
    fn refuse_database(&self, why: Option<&str>);

    /// The metrics that the service can read.
    fn metrics(&self) -> MutexGuard<'_, Registry>;

    /// Clones this handle. A clone that is made during a request belongs to that request.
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
    /// The time that is left of the process's lease.
    pub valid_for: Duration,
    /// Whether a leader is granting leases, as far as the process knows. Always `true` in a testkit.
    pub has_leader: bool,
    /// Whether the process that shards are delegated to hangs or has ended.
    pub has_failed: bool,
    /// The last heartbeat of the process that shards are delegated to. It changes about once a second, or more often.
    pub heartbeat: Option<u64>,
}

/// What is known of the failure of the process that shards are delegated to.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The shards that the process was loading. One of them may be the cause.
    pub loading: BTreeSet<ShardId>,
    /// When the process last worked.
    pub since: Instant,
}

/// More methods of `Shards`.
pub trait ShardsExt<L, R> {
    /// These shards, without the type of the handler.
    fn membership(&self) -> Box<dyn Membership<L, R>>;

    /// Whether a leader is granting leases, as far as this process knows.
    fn has_leader(&self) -> bool;

    /// The keys under which middleware accepts a gateway's proof. `None` if requests need no proof.
    fn proof_keys(&self) -> Option<Vec<String>>;

    /// Like `Shards::failed`, but also reports to the leader what is known of the failure.
    fn failed_with(&self, why: &str, failure: Option<Failure>);

    /// Records the last heartbeat of the process that shards are delegated to. It is sent to the unit instead of this
    /// process's own heartbeat.
    fn note_heartbeat(&self, number: u64, stall_timeout: Duration);

    /// Records the metrics of the process that shards are delegated to, as OpenMetrics text. A unit gets that text
    /// first, followed by this process's own metrics.
    fn note_metrics(&self, text: String);
}

/// A function that makes `status` show a problem until its result is dropped.
pub type Reporter = Box<dyn Fn(Problem) -> Box<dyn Send> + Send + Sync>;

/// A function that is called when a heartbeat is due, and says whether it may be made.
pub type HeartbeatGate = Box<dyn Fn() -> bool + Send>;

/// A problem that `status` shows until this is dropped.
pub trait OpenProblem: Send + Sync {
    /// Waits until an operator asks for a retry.
    fn retried(&self) -> impl Future<Output = ()> + Send;
}

/// More methods of `Lease`.
pub trait LeaseExt {
    /// Makes `status` show `problem` for the process that holds this lease, until the result is dropped.
    #[must_use]
    fn report(&self, problem: Problem) -> impl OpenProblem + use<Self>;

    /// Delays the shard's release after an orderly hand-over until the result is dropped, but by at most half a second.
    #[must_use]
    fn delay_release(&self) -> impl Send + use<Self>;

    /// Waits until a hand-over has used half its grace.
    fn half_the_grace(&self) -> impl Future<Output = ()> + Send;
}

/// More methods of `Builder`.
pub trait BuilderExt {
    /// The PID of the process that listens on the address, if it is known. The default is this process.
    #[must_use]
    fn served_by(self, server: Option<u32>) -> Self;

    /// The program's name, which identifies the service unless it has a name. The default is this program's.
    #[must_use]
    fn program(self, program: String) -> Self;

    /// Whether the application to which the shards are delegated has a handler. The default is `true`.
    #[must_use]
    fn delegates_to_handler(self, delegates_to_handler: bool) -> Self;

    /// Makes the process take no shard until the unit at `socket` has admitted it. With `debugging`, the process's
    /// lease outlasts any breakpoint.
    #[must_use]
    fn in_unit(self, socket: PathBuf, debugging: bool) -> Self;

    /// Tells the unit, if there is one, which process is joining: the one given to `served_by`. The announcement is
    /// valid until the result is dropped.
    #[must_use]
    fn announce(&self) -> Option<UnixStream>;

    /// Sets the file through which a unit gives this process the keys of proofs, and has it use derived TLS.
    #[must_use]
    fn protection_file(self, path: PathBuf) -> Self;

    /// Sets the TLS settings with which calls over HTTPS verify other executors.
    #[must_use]
    fn service_tls(self, service_tls: ServiceTls) -> Self;

    /// How a process with these options reaches the cluster, without joining it.
    ///
    /// # Errors
    /// An option is wrong. The text names it.
    fn reach(&self) -> Result<Reach, String>;
}
