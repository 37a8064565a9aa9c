//! Checks the options in an application's `hello`, and turns them into the library's [`Builder`] and the store's
//! settings.

use crate::listener::Listener;
use crate::protocol::shortened;
use crate::{Error, Mode, supervisor};
use leasehold_actors::extension::BuilderExt;
use leasehold_model::InvalidValue;
use leasehold_model::unit::ServiceTls;
use leasehold_objects_calls::{Client, SecretSource};
use leasehold_objects_storage::Settings;
use leasehold_rpc::platform::Platform;
use leasehold_shards::{Builder, join, join_via};
use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;

/// The default of both the stall timeout and the grace.
const DEFAULT_MS: u64 = 10_000;
const DEFAULT_JOIN_TIMEOUT_MS: u64 = 60_000;
/// How long an application under `shard-manager dev` may be paused at a breakpoint.
const DEBUGGING_STALL: Duration = Duration::from_secs(30 * 24 * 3600);
const STALL_TIMEOUTS_MS: std::ops::RangeInclusive<u64> = 100..=3_600_000;

/// The options as the application has sent them.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Given {
    managers: Option<String>,
    via: Option<String>,
    address: Option<String>,
    name: Option<String>,
    service: Option<String>,
    cluster: Option<String>,
    zone: Option<String>,
    weight: Option<u32>,
    shard_count: Option<u32>,
    stall_timeout_ms: Option<u64>,
    grace_ms: Option<u64>,
    stop_drain_ms: Option<u64>,
    max_preparing: Option<u32>,
    prepare_timeout_ms: Option<u64>,
    join_timeout_ms: Option<u64>,
    call_timeout_ms: Option<u64>,
    clock_allowance_ppm: Option<u32>,
    proxy_from_env: Option<bool>,
    identity_file: Option<PathBuf>,
    join_token_file: Option<PathBuf>,
    tls_ca_file: Option<PathBuf>,
    tls_cert_file: Option<PathBuf>,
    tls_key_file: Option<PathBuf>,
    tls_server_name: Option<String>,
    protection_file: Option<PathBuf>,
    store: Option<String>,
    namespace: Option<String>,
    store_timeout_ms: Option<u64>,
    strict_idempotency: Option<bool>,
    hold_keys: Option<bool>,
    calls_over_https: Option<bool>,
    calls_ca_file: Option<PathBuf>,
    calls_server_name: Option<String>,
    secret_file: Option<PathBuf>,
    program: Option<String>,
    unit: Option<PathBuf>,
    debugging: Option<bool>,
}

/// What an application has asked for. The library checks its own options when it starts.
pub(crate) struct Options {
    pub(crate) builder: Builder,
    /// The database of its objects, if it has any.
    pub(crate) store: Option<Settings>,
    pub(crate) stall_timeout: Duration,
    /// Whether the application may be promised more time than the lease has left, so that it can pause at a breakpoint.
    /// This is for `shard-manager dev`, which keeps the lease alive.
    pub(crate) is_debugging: bool,
    /// Whether `up` runs the application, and so tells how it has ended.
    pub(crate) is_under_up: bool,
    pub(crate) grace: Duration,
    pub(crate) join_timeout: Duration,
    /// The path of the identity file. If the holder gets an identity folder, the file in that folder is used instead.
    pub(crate) identity_file: PathBuf,
    /// The key of its identity folder, which is the same after a restart. `None` if it needs no such folder.
    pub(crate) folder_key: Option<String>,
    pub(crate) socket: PathBuf,
    /// The managers or gateways that it joins, and its own address. `None` if it has no address.
    pub(crate) place: Option<(String, String)>,
}

impl Options {
    pub(crate) fn read(given: serde_json::Value, listener: &Listener) -> Result<Self, Error> {
        let given = Given::read(given)?;
        if given.secret_file.is_some() {
            return Err(Error::InvalidOption("secret_file: only a worker has one; an executor has store".to_owned()));
        }
        let stall_ms = given.stall_timeout_ms.unwrap_or(DEFAULT_MS);
        if !STALL_TIMEOUTS_MS.contains(&stall_ms) {
            return Err(invalid("stall_timeout", format!("{stall_ms}ms"), "100 ms to 1 h"));
        }

        if given.strict_idempotency == Some(false) {
            return Err(invalid(
                "strict_idempotency",
                "false".to_owned(),
                "true; give each request its own idempotency key",
            ));
        }

        let grace = Duration::from_millis(given.grace_ms.unwrap_or(DEFAULT_MS));
        let identity_file = given.identity_file.clone().unwrap_or_else(|| listener.identity_file());
        let join_timeout = Duration::from_millis(given.join_timeout_ms.unwrap_or(DEFAULT_JOIN_TIMEOUT_MS));
        // A sidecar needs no identity folder: its socket has a stable path, so the identity file can be kept beside it.
        // On a platform without a boot id a folder is useless, because an identity file proves nothing there.
        let needs_folder =
            given.identity_file.is_none() && listener.mode == Mode::Child && Platform::current().boot_id().is_some();
        let is_debugging = given.unit.is_some() && given.debugging == Some(true);

        Ok(Self {
            stall_timeout: if is_debugging { DEBUGGING_STALL } else { Duration::from_millis(stall_ms) },
            is_debugging,
            is_under_up: given.unit.is_some() && !is_debugging,
            grace,
            join_timeout,
            identity_file,
            folder_key: if needs_folder { given.member_key() } else { None },
            socket: listener.path.clone(),
            place: given.managers.clone().or_else(|| given.via.clone()).zip(given.address.clone()),
            store: given.store(join_timeout)?,
            builder: given.builder()?.grace(grace).join_timeout(join_timeout),
        })
    }
}

/// The client that a worker's options ask for.
pub(crate) async fn worker_client(given: serde_json::Value) -> Result<Client, Error> {
    let given = Given::read(given)?;
    let secret = match (&given.secret_file, &given.store) {
        (Some(file), None) => SecretSource::File(file.clone()),
        (None, Some(url)) => {
            let mut store = Settings::new(url.clone());
            store.namespace.clone_from(&given.namespace);
            SecretSource::Store(store)
        }
        (Some(_), Some(_)) | (None, None) => {
            return Err(Error::InvalidOption("store: a worker needs either this or secret_file".to_owned()));
        }
    };

    let reach = given.builder()?.reach().map_err(Error::InvalidOption)?;
    Client::for_worker(reach, secret).await.map_err(|error| Error::InvalidOption(error.to_string()))
}

impl Given {
    fn read(given: serde_json::Value) -> Result<Self, Error> {
        serde_path_to_error::deserialize(given).map_err(|error| Error::InvalidOption(shortened(error.to_string())))
    }

    /// Identifies this member across restarts. It includes the managers, so that the secret in an identity file is
    /// never sent to the managers of another cluster.
    fn member_key(&self) -> Option<String> {
        let mut managers = Vec::from_iter(self.managers.as_ref().or(self.via.as_ref())?.split(',').map(str::trim));
        managers.sort_unstable();
        Some(format!("{} {}", managers.join(","), self.name.as_ref().or(self.address.as_ref())?))
    }

    fn store(&self, connect_timeout: Duration) -> Result<Option<Settings>, Error> {
        let Some(mut store) = self.store.clone().map(Settings::new) else {
            let is_needed = self.namespace.is_some() || self.store_timeout_ms.is_some();
            return if is_needed {
                Err(invalid("store", "", "a URL, since one of its options is set"))
            } else {
                Ok(None)
            };
        };

        store.connect_timeout = connect_timeout;
        store.makes_secret = self.unit.is_some();
        // A debugger stops a process in the code of a key.
        store.holds_keys = self.hold_keys != Some(false) && self.debugging != Some(true);
        store.namespace.clone_from(&self.namespace);
        store.store_timeout = self.store_timeout_ms.map_or(store.store_timeout, Duration::from_millis);
        Ok(Some(store))
    }

    fn builder(self) -> Result<Builder, Error> {
        let mut builder = match (self.managers, self.via) {
            (Some(managers), Some(gateways)) => join(managers).via(gateways),
            (Some(managers), None) => join(managers),
            (None, Some(gateways)) => join_via(gateways),
            (None, None) => return Err(invalid("managers", "", "host:port, separated by commas")),
        };
        builder = match (self.tls_cert_file, self.tls_key_file) {
            (Some(cert), Some(key)) => builder.tls_certificate(cert, key),
            (Some(_), None) => return Err(invalid("tls_key_file", "", "a file, since tls_cert_file is set")),
            (None, Some(_)) => return Err(invalid("tls_cert_file", "", "a file, since tls_key_file is set")),
            (None, None) => builder,
        };

        let ms = |ms: Option<u64>| ms.map(Duration::from_millis);
        let is_debugging = self.debugging == Some(true);
        builder = builder.program(self.program.unwrap_or_else(|| "application".to_owned()));
        builder = set(builder, self.service, Builder::service);
        builder = set(builder, self.unit, |builder, socket| builder.in_unit(socket, is_debugging));
        builder = builder.max_preparing(self.max_preparing.unwrap_or(0));
        builder = set(builder, self.address, Builder::address);
        builder = set(builder, self.name, Builder::name);
        builder = set(builder, self.cluster, Builder::cluster);
        builder = set(builder, self.zone, Builder::zone);
        builder = set(builder, self.weight, Builder::weight);
        builder = set(builder, self.shard_count, Builder::shard_count);
        builder = set(builder, ms(self.stop_drain_ms).or_else(supervised_drain), Builder::stop_drain);
        builder = set(builder, ms(self.prepare_timeout_ms), Builder::prepare_timeout);
        builder = set(builder, ms(self.call_timeout_ms), Builder::call_timeout);
        builder = set(builder, self.clock_allowance_ppm, Builder::clock_allowance_ppm);
        builder = set(builder, self.proxy_from_env, Builder::proxy_from_env);
        builder = set(builder, self.calls_over_https, Builder::calls_over_https);
        builder = builder.service_tls(ServiceTls { ca_file: self.calls_ca_file, server_name: self.calls_server_name });
        builder = set(builder, self.join_token_file, Builder::join_token_file);
        builder = set(builder, self.tls_ca_file, Builder::tls_ca_file);
        builder = set(builder, self.tls_server_name, Builder::tls_server_name);
        builder = set(builder, self.protection_file, Builder::protection_file);
        Ok(builder)
    }
}

/// Sets an option of `builder`, if the application has given a value for it.
fn set<T>(builder: Builder, value: Option<T>, option: impl FnOnce(Builder, T) -> Builder) -> Builder {
    match value {
        Some(value) => option(builder, value),
        None => builder,
    }
}

/// The default of `stop_drain` under a supervisor that will kill the process. The drain gets at most a quarter of the
/// time until the kill, which leaves the rest for the hand-overs.
fn supervised_drain() -> Option<Duration> {
    supervisor::kill_timeout().map(|timeout| (timeout / 4).min(Duration::from_millis(DEFAULT_MS)))
}

fn invalid(option: &str, value: impl std::fmt::Display, accepted: &str) -> Error {
    Error::InvalidOption(InvalidValue::new(option, value, accepted).to_string())
}
