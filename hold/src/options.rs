//! The options in an application's `hello`.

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

const DEFAULT_MS: u64 = 10_000;
const DEFAULT_JOIN_TIMEOUT_MS: u64 = 60_000;
/// U8: how long an application under `shard-manager dev` may stand at a breakpoint.
const DEBUGGING_STALL: Duration = Duration::from_secs(30 * 24 * 3600);
const STALL_TIMEOUTS_MS: std::ops::RangeInclusive<u64> = 100..=3_600_000;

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
    store: Option<String>,
    namespace: Option<String>,
    store_timeout_ms: Option<u64>,
    strict_idempotency: Option<bool>,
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
    pub(crate) strict_idempotency: bool,
    pub(crate) stall_timeout: Duration,
    /// Whether a promise may outlast the lease, which `shard-manager dev` keeps alive.
    pub(crate) is_debugging: bool,
    pub(crate) grace: Duration,
    pub(crate) join_timeout: Duration,
    /// The identity file, unless an identity folder has it.
    pub(crate) identity_file: PathBuf,
    /// What a restart of this member has in common with it. `None` if it needs no identity folder.
    pub(crate) folder_key: Option<String>,
    pub(crate) socket: PathBuf,
    /// Where it joins, and with which address, if it has one.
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
        let grace = Duration::from_millis(given.grace_ms.unwrap_or(DEFAULT_MS));
        let identity_file = given.identity_file.clone().unwrap_or_else(|| listener.identity_file());
        let join_timeout = Duration::from_millis(given.join_timeout_ms.unwrap_or(DEFAULT_JOIN_TIMEOUT_MS));
        // A sidecar's socket is in a stable place already. Without a boot id, an identity file proves nothing.
        let needs_folder =
            given.identity_file.is_none() && listener.mode == Mode::Child && Platform::current().boot_id().is_some();
        let is_debugging = given.unit.is_some() && given.debugging == Some(true);
        Ok(Self {
            stall_timeout: if is_debugging { DEBUGGING_STALL } else { Duration::from_millis(stall_ms) },
            is_debugging,
            grace,
            join_timeout,
            identity_file,
            folder_key: given.member_key().filter(|_| needs_folder),
            socket: listener.path.clone(),
            place: given.managers.clone().or_else(|| given.via.clone()).zip(given.address.clone()),
            strict_idempotency: given.strict_idempotency == Some(true),
            store: given.store(join_timeout)?,
            builder: given.builder()?.grace(grace).join_timeout(join_timeout),
        })
    }
}

/// The client that a worker's options ask for.
pub(crate) async fn worker_client(given: serde_json::Value) -> Result<Client, Error> {
    let given = Given::read(given)?;
    let secret = match (given.secret_file.clone(), Settings::new(given.store.clone().unwrap_or_default())) {
        (Some(file), _) if given.store.is_none() => SecretSource::File(file),
        (None, mut store) if given.store.is_some() => {
            store.namespace.clone_from(&given.namespace);
            SecretSource::Store(store)
        }
        _ => return Err(Error::InvalidOption("store: a worker needs either this or secret_file".to_owned())),
    };
    let reach = given.builder()?.reach().map_err(Error::InvalidOption)?;
    Client::for_worker(reach, secret).await.map_err(|error| Error::InvalidOption(error.to_string()))
}

impl Given {
    fn read(given: serde_json::Value) -> Result<Self, Error> {
        serde_path_to_error::deserialize(given).map_err(|error| Error::InvalidOption(shortened(error.to_string())))
    }

    /// It includes the managers, so that a lease key is never sent to those of another cluster.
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
        builder = builder.program(self.program.unwrap_or_else(|| "application".to_owned()));
        builder = self.service.into_iter().fold(builder, Builder::service);
        builder = self.unit.into_iter().fold(builder, |it, socket| it.in_unit(socket, self.debugging == Some(true)));
        builder = builder.max_preparing(self.max_preparing.unwrap_or(0));
        builder = self.address.into_iter().fold(builder, Builder::address);
        builder = self.name.into_iter().fold(builder, Builder::name);
        builder = self.cluster.into_iter().fold(builder, Builder::cluster);
        builder = self.zone.into_iter().fold(builder, Builder::zone);
        builder = self.weight.into_iter().fold(builder, Builder::weight);
        builder = self.shard_count.into_iter().fold(builder, Builder::shard_count);
        builder = ms(self.stop_drain_ms).or_else(supervised_drain).into_iter().fold(builder, Builder::stop_drain);
        builder = ms(self.prepare_timeout_ms).into_iter().fold(builder, Builder::prepare_timeout);
        builder = ms(self.call_timeout_ms).into_iter().fold(builder, Builder::call_timeout);
        builder = self.clock_allowance_ppm.into_iter().fold(builder, Builder::clock_allowance_ppm);
        builder = self.proxy_from_env.into_iter().fold(builder, Builder::proxy_from_env);
        builder = self.calls_over_https.into_iter().fold(builder, Builder::calls_over_https);
        builder = builder.service_tls(ServiceTls { ca_file: self.calls_ca_file, server_name: self.calls_server_name });
        builder = self.join_token_file.into_iter().fold(builder, Builder::join_token_file);
        builder = self.tls_ca_file.into_iter().fold(builder, Builder::tls_ca_file);
        Ok(self.tls_server_name.into_iter().fold(builder, Builder::tls_server_name))
    }
}

/// A drain that leaves most of the supervisor's time to the flushes.
fn supervised_drain() -> Option<Duration> {
    supervisor::kill_timeout().map(|timeout| (timeout / 4).min(Duration::from_millis(DEFAULT_MS)))
}

fn invalid(option: &str, value: impl std::fmt::Display, accepted: &str) -> Error {
    Error::InvalidOption(InvalidValue::new(option, value, accepted).to_string())
}
