//! The options for joining a cluster, and the steps from them to a running member.
//!
//! [`Builder`] only collects values. Starting checks them, and then reserves the name and locks the identity file,
//! because two processes must not share either. Finally it spawns the lease thread, which registers with a manager.
//!
//! A *unit* is the `shard-manager up` or `dev` that has started this process, if one has.

use crate::holder::LeaseThread;
use crate::host::Host;
use crate::member::Member;
use crate::preparing::Limits;
use crate::presence::Presence;
use crate::unit::Unit;
use crate::{Error, Handler, RequestBody, Shards, tunnel};
use bytes::Bytes;
use http::{Request, Response};
use leasehold_actors::clock::{DebuggingClock, HolderClock, SharedClock};
use leasehold_actors::expiry;
use leasehold_actors::extension::{BuilderExt, Reach, options_from_env};
use leasehold_actors::holder::message::CurrentLife;
use leasehold_actors::identity_file::IdentityFile;
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder::{Identity, Settings};
use leasehold_model::lease::Allowance;
use leasehold_model::message::Weight;
use leasehold_model::program::Program;
use leasehold_model::unit::{self, JoinOptions};
use leasehold_model::{Address, ClusterName, ExecutorName, InvalidValue, ServiceName, ShardCount};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::{Security, SecuritySettings};
use leasehold_rpc::tunnel::{Proxy, TunnelClient, TunnelService};
use rand::seq::SliceRandom;
use std::convert::Infallible;
use std::fmt::Display;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tower::{BoxError, Service, ServiceExt};

pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Begins to join the cluster of `managers`: their gRPC addresses as `host:port`, separated by commas.
pub fn join(managers: impl Display) -> Builder {
    Builder {
        managers: Some(managers.to_string()),
        gateways: None,
        via: false,
        proxy_from_env: false,
        calls_over_https: false,
        service_tls: unit::ServiceTls::default(),
        address: None,
        server: Some(std::process::id()),
        name: None,
        cluster: "leasehold".to_owned(),
        service: None,
        zone: None,
        weight: Weight::default().get(),
        shard_count: None,
        grace: DEFAULT_GRACE,
        stop_drain: Duration::from_secs(10),
        preparing: Limits::default(),
        join_timeout: Duration::from_secs(60),
        call_timeout: Duration::from_secs(1),
        allowance_ppm: Allowance::default().as_ppm(),
        identity_file: None,
        security: SecuritySettings::default(),
        program: None,
        delegates_to_handler: true,
        unit: None,
        debugging: false,
        refusal: None,
    }
}

/// Begins to join the cluster of the `shard-manager up` or `dev` that has started this process.
///
/// Those commands set every option that the process needs, and the builder's methods override them. Serve HTTP at the
/// address in the environment variables `HOST` and `PORT`. In a process that was started otherwise, [`Builder::start`]
/// fails.
pub fn join_from_env() -> Builder {
    match options_from_env() {
        Ok(options) => Builder::of_unit(options),
        Err(why) => Builder { refusal: Some(why), ..join("") },
    }
}

/// Begins to join a cluster through its gateways, for a process that cannot reach the managers itself.
///
/// `gateways` are their tunnel addresses as `host:port`, separated by commas, or one load balancer. The gateways carry
/// this process's connections to the managers.
pub fn join_via(gateways: impl Display) -> Builder {
    Builder { managers: None, ..join("").via(gateways) }
}

/// Parses a comma-separated `list` of addresses. An error names `option`.
fn addresses(option: &str, list: &str) -> Result<Vec<Address>, InvalidValue> {
    let invalid = |text| InvalidValue::new(option, text, "host:port without a scheme, separated by commas");
    list.split(',').map(|text| Address::new(text.trim()).map_err(|_| invalid(text))).collect()
}

/// The options of [`join`]. Set at least [`address`](Self::address) or [`name`](Self::name).
///
/// [`start`](Self::start) checks the values. The manager sets the length of the lease.
#[derive(Debug, Clone)]
#[must_use = "nothing happens until `start` is awaited"]
pub struct Builder {
    /// The managers' addresses. `None` after [`join_via`], where the gateways know the managers.
    managers: Option<String>,
    gateways: Option<String>,
    /// Whether the gateways carry the connections to the managers.
    via: bool,
    proxy_from_env: bool,
    calls_over_https: bool,
    service_tls: unit::ServiceTls,
    address: Option<String>,
    /// The process that listens on `address`, if it is known.
    server: Option<u32>,
    name: Option<String>,
    cluster: String,
    service: Option<String>,
    zone: Option<String>,
    weight: u32,
    shard_count: Option<u32>,
    grace: Duration,
    stop_drain: Duration,
    preparing: Limits,
    join_timeout: Duration,
    call_timeout: Duration,
    allowance_ppm: u32,
    identity_file: Option<PathBuf>,
    security: SecuritySettings,
    /// The name of the service's program, if that runs in another process. The helper process that holds the lease for
    /// a Python or Node.js service sets it.
    program: Option<String>,
    /// `false` if the service runs in another process, and has no handler there.
    delegates_to_handler: bool,
    /// The socket of the `up` or `dev` that has started the process.
    unit: Option<PathBuf>,
    /// Whether the lease must outlast a stop at a debugger's breakpoint.
    debugging: bool,
    /// Why [`join_from_env`] found no options. Starting fails with this text.
    refusal: Option<String>,
}

impl BuilderExt for Builder {
    fn served_by(self, server: Option<u32>) -> Self {
        Self { server, ..self }
    }

    fn program(self, program: String) -> Self {
        Self { program: Some(program), ..self }
    }

    fn delegates_to_handler(self, delegates_to_handler: bool) -> Self {
        Self { delegates_to_handler, ..self }
    }

    fn in_unit(self, socket: PathBuf, debugging: bool) -> Self {
        Self { unit: Some(socket), debugging, ..self }
    }

    fn announce(&self) -> Option<UnixStream> {
        Unit::announce(self.unit.as_ref()?, self.server?)
    }

    fn protection_file(mut self, path: PathBuf) -> Self {
        self.security.protection_file = Some(path);
        self
    }

    fn service_tls(self, service_tls: unit::ServiceTls) -> Self {
        Self { service_tls, ..self }
    }

    fn reach(&self) -> Result<Reach, String> {
        let dialer = self.dialer().map_err(|error| error.to_string())?;
        self.reach_by(dialer).map_err(|error| error.to_string())
    }
}

impl Builder {
    /// A builder with the options that a unit has given to its application.
    fn of_unit(given: JoinOptions) -> Self {
        let mut builder = join(given.managers).cluster(given.cluster).calls_over_https(given.calls_over_https);
        builder.service_tls = given.service_tls;
        builder.security.join_token_file = given.join_token_file;
        builder.security.ca_file = given.tls_ca_file;
        builder.security.cert_file = given.tls_cert_file;
        builder.security.key_file = given.tls_key_file;
        builder.security.server_name = given.tls_server_name;
        builder.security.protection_file = given.protection_file;

        let Some(executor) = given.executor else { return builder };
        Self { name: executor.name, ..builder }
            .address(executor.address)
            .identity_file(executor.identity_file)
            .grace(Duration::from_millis(executor.grace_ms))
            .stop_drain(Duration::from_millis(executor.stop_drain_ms))
            .in_unit(executor.unit, executor.debugging)
    }

    /// The `host:port` at which callers reach this process. The library opens no port, and managers never dial it.
    ///
    /// A process without callers may leave it out, and is then listed at `NAME.invalid:1`.
    pub fn address(self, address: impl Display) -> Self {
        Self { address: Some(address.to_string()), ..self }
    }

    /// Whether executors serve HTTPS at their addresses. Calls of methods then use this process's TLS options. Default: `false`.
    pub fn calls_over_https(self, calls_over_https: bool) -> Self {
        Self { calls_over_https, ..self }
    }

    /// The gateways to which [`start_tunnelled`](Self::start_tunnelled) opens its tunnel. Give their tunnel addresses
    /// as `host:port`, separated by commas, or the address of one load balancer.
    pub fn gateways(self, gateways: impl Display) -> Self {
        Self { gateways: Some(gateways.to_string()), ..self }
    }

    /// Like [`gateways`](Self::gateways), and reaches the managers through them too. Unlike with [`join_via`], a gateway
    /// can lead only to the managers given to [`join`].
    pub fn via(self, gateways: impl Display) -> Self {
        Self { via: true, ..self.gateways(gateways) }
    }

    /// Dials the gateways through the HTTP proxy in `HTTPS_PROXY`, except those in `NO_PROXY`. Default: false.
    pub fn proxy_from_env(self, proxy_from_env: bool) -> Self {
        Self { proxy_from_env, ..self }
    }

    /// A name that is unique in the cluster and survives restarts: 1 to 128 letters, digits, `.`, `_` or `-`.
    /// Default: the address, as in `10.0.0.7-8080`.
    ///
    /// On one machine, a new process first waits for the earlier one to leave, if both have the same
    /// [`identity_file`](Self::identity_file). On Linux, it also waits if the earlier one has the same name and holds
    /// its port without `SO_REUSEPORT`.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// The manager's `cluster.name`. Default: `leasehold`.
    pub fn cluster(self, cluster: impl Into<String>) -> Self {
        Self { cluster: cluster.into(), ..self }
    }

    /// The service that this executor belongs to: 1 to 128 letters, digits, `.`, `_` or `-`. If the manager's
    /// `cluster.service` names a different service, the manager refuses this executor. Default: the program's file
    /// name.
    pub fn service(self, service: impl Into<String>) -> Self {
        Self { service: Some(service.into()), ..self }
    }

    /// This process's failure domain. Default: none.
    pub fn zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }

    /// This process's share of the shards relative to the others, 1 to 1000. Default: 100.
    pub fn weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Refuses to join a cluster with another number of shards. Set it if your data is stored by shard. Default: any.
    pub fn shard_count(self, count: u32) -> Self {
        Self { shard_count: Some(count), ..self }
    }

    /// How long a hand-over waits for running calls and `on_revoked` together, 1 ms to 1 h. Default: 10 s.
    ///
    /// [Spawned tasks](crate::Lease::spawn) get the first half of it.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// How long a process that [leaves](Shards::leave) keeps serving while its shards move to others, 0 to 1 h. Then it
    /// hands over the remaining shards all at once, with the full [grace](Self::grace). Default: 10 s.
    pub fn stop_drain(self, stop_drain: Duration) -> Self {
        Self { stop_drain, ..self }
    }

    /// How many shards are [prepared](Handler::on_prepare) at a time, 0 to 1024. A prepared shard takes memory both
    /// here and in its current owner. Default: 8.
    pub fn max_preparing(self, slots: u32) -> Self {
        Self { preparing: Limits { slots, ..self.preparing }, ..self }
    }

    /// How long [preparing](Handler::on_prepare) a shard may take, 1 ms to 1 h. Default: 60 s.
    ///
    /// After that time, a move that only improves the balance is called off, and later tried with twice the time. A
    /// move that drains the owner goes ahead without the prepared state.
    pub fn prepare_timeout(self, within: Duration) -> Self {
        Self { preparing: Limits { within, ..self.preparing }, ..self }
    }

    /// How long [`start`](Self::start) tries to reach a manager, 1 ms to 1 h. It also waits up to this long for an
    /// earlier process with the same name or identity file to finish leaving. Default: 60 s.
    pub fn join_timeout(self, join_timeout: Duration) -> Self {
        Self { join_timeout, ..self }
    }

    /// How long one call to a manager may take, 1 ms to 1 h. Default: 1 s.
    ///
    /// A renewal gets at least a sixth of the lease. The first registration gets at least a sixth of
    /// [`join_timeout`](Self::join_timeout), up to 10 s.
    pub fn call_timeout(self, call_timeout: Duration) -> Self {
        Self { call_timeout, ..self }
    }

    /// How much slower than the manager's this machine's clock may run, 0 to 100,000 parts per million. Default: 1000.
    pub fn clock_allowance_ppm(self, allowance_ppm: u32) -> Self {
        Self { allowance_ppm, ..self }
    }

    /// A file on a local disk that the process creates and locks. After a crash, the next process on this machine
    /// uses it to free the shards at once. Default: a file in the temporary folder.
    ///
    /// The default folder, `$TMPDIR/leasehold-UID-HASH.N`, is removed at an orderly stop, or by a later start once it
    /// has been unused for an hour.
    pub fn identity_file(self, path: impl Into<PathBuf>) -> Self {
        Self { identity_file: Some(path.into()), ..self }
    }

    /// A file whose first line is the cluster's join token. It is read again when it changes. Default: no token.
    pub fn join_token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.security.join_token_file = Some(path.into());
        self
    }

    /// Reaches the managers over TLS, trusting the authorities in this PEM file. Default: no TLS.
    pub fn tls_ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.security.ca_file = Some(path.into());
        self
    }

    /// This process's certificate and key in PEM, for mutual TLS. Needs [`tls_ca_file`](Self::tls_ca_file). All three
    /// files are read again when they change. Default: no certificate.
    pub fn tls_certificate(mut self, cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        self.security.cert_file = Some(cert_file.into());
        self.security.key_file = Some(key_file.into());
        self
    }

    /// The name that the managers' certificates must have. Default: the dialled host.
    pub fn tls_server_name(mut self, name: impl Into<String>) -> Self {
        self.security.server_name = Some(name.into());
        self
    }

    /// Registers with a manager and returns once the lease is live. Shards arrive in the background.
    ///
    /// # Errors
    /// An option is wrong, the identity file cannot be used, the manager refuses, or none answers in time. It also
    /// fails if a running member with the same name still listens on the port. Registering would replace that member,
    /// although this process could not serve.
    ///
    /// # Panics
    /// Outside a tokio runtime with timers.
    pub async fn start<H: Handler>(self, handler: H) -> Result<Shards<H>, Error> {
        if self.gateways.is_some() && !self.via {
            return Err(Error::InvalidOption("gateways is set, but only start_tunnelled opens a tunnel".to_owned()));
        }
        let dialer = self.dialer()?;
        self.register(handler, dialer, CurrentLife::default()).await
    }

    /// Like [`start`](Self::start), for a process that nobody can dial. It serves the service that `routes` returns, such as
    /// an axum `Router`, through a tunnel, and returns once that is open. Callers send their requests to any gateway, with
    /// the key in the header `Leasehold-Key`.
    ///
    /// It needs a [`name`](Self::name) and gateways. Keep the returned `Shards`, because it keeps the process in the
    /// cluster. The `Shards` that is passed to `routes` does not.
    ///
    /// # Errors
    /// As [`start`](Self::start), or no gateway accepts a tunnel within [`join_timeout`](Self::join_timeout).
    ///
    /// # Panics
    /// Outside a tokio runtime with timers and I/O.
    pub async fn start_tunnelled<H, S, B>(
        self,
        handler: H,
        routes: impl FnOnce(Shards<H>) -> S,
    ) -> Result<Shards<H>, Error>
    where
        H: Handler,
        S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let gateways = self.gateway_addresses().map_err(Error::invalid)?;
        if self.name.is_none() || self.address.is_some() {
            let why = "start_tunnelled needs a name and no address: callers use the gateway's address";
            return Err(Error::InvalidOption(why.to_owned()));
        }

        let dialer = self.dialer()?;
        let join_timeout = self.join_timeout;
        let (life, lives) = CurrentLife::tunnelled();
        let shards = self.address(&gateways[0]).served_by(None).register(handler, dialer.clone(), life).await?;

        let wrap = |request: Request<_>| request.map(RequestBody);
        let service = TunnelService::http(routes(Shards::weak(Arc::clone(&shards.host))).map_request(wrap));
        let client = TunnelClient::new(dialer, gateways, rand::random());
        tunnel::open(&shards.host.member, client, lives, service, join_timeout).await?;
        Ok(shards)
    }

    /// Starts the lease thread, and waits for the first lease.
    async fn register<H: Handler>(self, handler: H, dialer: Dialer, life: CurrentLife) -> Result<Shards<H>, Error> {
        let no_clock = |error| Error::Failed(format!("cannot start the clock's thread: {error}"));
        let clock: SharedClock =
            if self.debugging { DebuggingClock::start().map_err(no_clock)? } else { Arc::new(HolderClock) };
        let thread = self.prepare(handler, dialer, clock, life).await?;
        let host = Arc::clone(&thread.host);
        thread.spawn()?;
        Shards::joined(host).await
    }

    /// Checks the options, and builds all that the lease thread owns. The thread is not started yet.
    pub(crate) async fn prepare<H: Handler>(
        self,
        handler: H,
        dialer: Dialer,
        clock: SharedClock,
        life: CurrentLife,
    ) -> Result<LeaseThread<H>, Error> {
        let reach = self.reach_by(dialer).map_err(Error::invalid)?;
        let (dialer, managers) = reach.managers.clone();
        let identity = self.identity().map_err(Error::invalid)?;
        let settings = self.settings().map_err(Error::invalid)?;

        let announcement = self.announce();
        let presence = self.take_presence(&identity).await?;
        let identity_file = self.lock_identity_file().await?;

        let program = self.program_name().map(|name| name.to_string());
        let service = unit::Service { name: self.service.clone(), program, ..unit::Service::default() };
        let unit = self.unit.as_ref().map(|socket| Unit::connect(socket, service, announcement)).transpose()?;

        let keeper = FenceKeeper::new();
        let mut member = Member::new(identity, keeper.fence(), clock, life);
        member.reach = Some(reach);
        member.awaits_admission = unit.is_some().into();
        member.last_work_time = self.last_work_time();
        member.delegates_to_handler = self.delegates_to_handler;
        let host = Host::new(handler, member, self.grace, self.preparing);

        let security = dialer.security().clone();
        expiry::register_metric(&mut crate::lock(&host.member.metrics), move || security.expiries());
        Ok(LeaseThread {
            host,
            keeper,
            settings,
            dialer,
            managers,
            identity_file,
            identity_folder: None,
            presence,
            unit,
        })
    }

    /// Waits until no other process with this name has the port, and marks the name as in use on this machine. Returns
    /// `None` if there is no known server to check for, or the platform cannot check.
    async fn take_presence(&self, identity: &Identity) -> Result<Option<Presence>, Error> {
        if self.address.is_none() {
            return Ok(None);
        }
        let Some(server) = self.server else { return Ok(None) };
        let Some(mut presence) = Presence::new(identity, server) else { return Ok(None) };

        presence.take(self.join_timeout).await?;
        Ok(Some(presence))
    }

    async fn lock_identity_file(&self) -> Result<Option<Arc<IdentityFile>>, Error> {
        let Some(path) = &self.identity_file else { return Ok(None) };
        match IdentityFile::lock(path, self.server, self.join_timeout).await {
            Ok(file) => Ok(Some(Arc::new(file))),
            Err(error) => Err(Error::IdentityFile { path: path.clone(), why: error.to_string() }),
        }
    }

    /// How long the tasks of objects and the running requests may go on after the process has begun to leave.
    fn last_work_time(&self) -> Duration {
        let time = self.grace.saturating_add(self.stop_drain * 3 / 2);
        if self.unit.is_none() {
            return time;
        }

        // A unit sets `stop_drain` to 20 % of the time that it has for stopping, and gives tasks 70 % of that time. So
        // tasks get 3.5 times `stop_drain`. This limit is not derived from the grace, because the Python and TypeScript
        // packages prolong the grace.
        let unit_limit = self.stop_drain * 7 / 2;
        time.min(unit_limit.max(self.grace))
    }

    /// The file name by which the program was started, with `_` for each character that a service's name cannot have.
    fn program_name(&self) -> Option<ServiceName> {
        let path = match &self.program {
            Some(program) => PathBuf::from(program),
            None => PathBuf::from(std::env::args_os().next()?),
        };
        let valid = |letter: char| if letter.is_ascii_alphanumeric() || ".-".contains(letter) { letter } else { '_' };
        let name: String = path.file_name()?.to_string_lossy().chars().map(valid).take(128).collect();
        ServiceName::new(name).ok()
    }

    fn dialer(&self) -> Result<Dialer, Error> {
        if let Some(why) = &self.refusal {
            return Err(Error::InvalidOption(why.clone()));
        }
        let proxy = if self.proxy_from_env { Proxy::from_env().map_err(Error::invalid)? } else { None };
        Ok(Dialer::tcp().secured(&self.load_security()?).proxy(proxy))
    }

    fn load_security(&self) -> Result<Security, Error> {
        if self.security.cert_file.is_some() && self.security.ca_file.is_none() {
            return Err(Error::InvalidOption("tls_ca_file is not set, but tls_certificate needs it".to_owned()));
        }
        let security = Security::load(&self.security).map_err(|error| Error::InvalidOption(error.to_string()))?;
        for warning in security.warnings() {
            tracing::warn!("{warning}");
        }
        Ok(security)
    }

    /// How this process reaches managers, gateways and other executors. `dialer` has its TLS and proxy options.
    fn reach_by(&self, dialer: Dialer) -> Result<Reach, InvalidValue> {
        let services = if self.calls_over_https {
            Reach::over_https(dialer.security(), &self.service_tls)?
        } else {
            Dialer::tcp()
        };
        let cluster = ClusterName::new(&self.cluster)?;
        let managers = self.manager_link(dialer.clone())?;
        Ok(Reach { cluster, managers, gateways: dialer, services })
    }

    /// The dialer for the managers, and the addresses to give it. With `via`, it connects through the gateways.
    fn manager_link(&self, dialer: Dialer) -> Result<(Dialer, Vec<Address>), InvalidValue> {
        let managers = match &self.managers {
            Some(list) => addresses("managers", list)?,
            None => Vec::new(),
        };
        if !self.via {
            return Ok((dialer, managers));
        }

        let mut gateways = self.gateway_addresses()?;
        // Shuffle, so that processes with the same options do not all dial the same gateway.
        gateways.shuffle(&mut rand::rng());
        let dialled = if managers.is_empty() { gateways.clone() } else { managers.clone() };
        Ok((dialer.via(gateways, managers), dialled))
    }

    fn gateway_addresses(&self) -> Result<Vec<Address>, InvalidValue> {
        addresses("gateways", self.gateways.as_deref().unwrap_or_default())
    }

    pub(crate) fn identity(&self) -> Result<Identity, InvalidValue> {
        let name = self.name.as_deref().map(ExecutorName::new).transpose()?;
        let address = match (&self.address, &name) {
            (Some(address), _) if address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified()) => {
                return Err(InvalidValue::new("address", address, "a host:port that callers can dial"));
            }
            (Some(address), _) => Address::new(address)?,
            (None, Some(name)) => Address::new(format!("{name}.invalid:1"))?,
            (None, None) => {
                return Err(InvalidValue::new("address", "", "host:port, or a name if there are no callers"));
            }
        };

        let from_address = || ExecutorName::new(address.as_str().replace(['[', ']'], "").replace(':', "-"));
        let service = self.service.as_deref().map(ServiceName::new).transpose()?.or_else(|| self.program_name());
        Ok(Identity {
            cluster: ClusterName::new(&self.cluster)?,
            name: name.map_or_else(from_address, Ok)?,
            address,
            zone: self.zone.clone(),
            weight: Weight::new(self.weight)?,
            shard_count: self.shard_count.map(ShardCount::new).transpose()?,
            oplog_store: None,
            program: Program::new(service, Some(env!("CARGO_PKG_VERSION").parse()?)),
        })
    }

    fn settings(&self) -> Result<Settings, InvalidValue> {
        let bounded = |field, span: Duration| {
            let accepted = (Duration::from_millis(1)..=Duration::from_secs(3600)).contains(&span);
            if accepted { Ok(span) } else { Err(InvalidValue::new(field, format!("{span:?}"), "1 ms to 1 h")) }
        };

        bounded("prepare_timeout", self.preparing.within)?;
        if self.preparing.slots > 1024 {
            return Err(InvalidValue::new("max_preparing", self.preparing.slots, "0 to 1024"));
        }
        if self.stop_drain > Duration::from_secs(3600) {
            return Err(InvalidValue::new("stop_drain", format!("{:?}", self.stop_drain), "0 to 1 h"));
        }

        Ok(Settings {
            stop_drain: self.stop_drain,
            handoff_grace: bounded("grace", self.grace)?,
            call_deadline_floor: bounded("call_timeout", self.call_timeout)?,
            registration_patience: bounded("join_timeout", self.join_timeout)?,
            reuse_epochs: false,
            allowance: Allowance::from_ppm(self.allowance_ppm)
                .map_err(|error| InvalidValue { field: "clock_allowance_ppm".to_owned(), ..error })?,
            managers: self.managers.clone().or_else(|| self.gateways.clone()).unwrap_or_default(),
        })
    }
}
