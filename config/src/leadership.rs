//! The settings of managers with standbys: `[leadership]`, and the keys of `[store]` that only etcd has.

use crate::key::{Default, Key};
use crate::keys;
use crate::kind::{self, StorageUrl, show_duration};
use crate::reader::Reader;
use crate::sections::{Lease, Listen};
use leasehold_model::{Address, InvalidValue};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// What a manager does with its gRPC port while another one leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandbyGrpc {
    /// It is closed: an open port is the leader's.
    Closed,
    /// It answers `NOT_LEADER` with the leader's address.
    Redirect,
}

/// How several managers share a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The length of the leader's lease to ask for. The store may grant another, which then applies.
    pub lease_ttl: Duration,
    /// What a standby does with its gRPC port.
    pub standby_grpc: StandbyGrpc,
    /// Where the leader is reached; `None`: the address that `listen.grpc` was bound to.
    pub address: Option<Address>,
    /// How etcd is reached. If the store is PostgreSQL, this has no endpoints, and only its `request_timeout` is used.
    pub etcd: EtcdAccess,
}

/// How etcd is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdAccess {
    /// `http://HOST:PORT` or `https://HOST:PORT`, 1 to 16.
    pub endpoints: Vec<String>,
    /// How long one call may take.
    pub request_timeout: Duration,
    /// How many of the latest revisions a compaction keeps. 0 turns compaction off.
    pub compaction_retention_revisions: u64,
    /// The user, if etcd wants one, with the file that its password is in.
    pub user: Option<(String, PathBuf)>,
    /// The CA certificates that verify etcd, in PEM. `https` endpoints need them.
    pub ca_file: Option<PathBuf>,
    /// Certificate and key of this process, in PEM.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// How much longer than the dead leader's lease a takeover may take.
const FAILOVER_MARGIN: Duration = Duration::from_millis(500);

const OF_ELECTION: &[&Key] =
    &[&keys::LEADER_LEASE_TTL, &keys::STANDBY_GRPC, &keys::LEADERSHIP_ADDRESS, &keys::REQUEST_TIMEOUT];
const OF_ETCD: &[&Key] = &[
    &keys::COMPACTION_RETENTION,
    &keys::STORE_USER,
    &keys::STORE_PASSWORD_FILE,
    &keys::STORE_CA_FILE,
    &keys::STORE_CERT_FILE,
    &keys::STORE_KEY_FILE,
];

impl Leadership {
    /// Reads the keys for standbys and for etcd. Returns `None` for a manager that runs alone. Warns of each key that
    /// is set but has no effect.
    pub(crate) fn read(reader: &mut Reader, store: &StorageUrl, listen: Listen, lease: &Lease) -> Option<Self> {
        let standbys = reader.value(&keys::STANDBYS, kind::yes);
        let read = Self::of_keys(reader, store);
        let on_this_store = format!("store.url is {store}");
        match store {
            StorageUrl::Etcd(_) => {}
            StorageUrl::Postgres(_) => {
                warn_if_set(reader, OF_ETCD, &on_this_store);
                if !standbys {
                    warn_if_set(reader, OF_ELECTION, &format!("{on_this_store} and leadership.standbys is false"));
                    return None;
                }
            }
            StorageUrl::Memory | StorageUrl::Sqlite(_) | StorageUrl::Redis(_) => {
                if standbys {
                    let why = format!("true, but {on_this_store}; standbys need PostgreSQL or etcd");
                    reader.contradiction(&keys::STANDBYS, why);
                }
                warn_if_set(reader, &[OF_ELECTION, OF_ETCD].concat(), &on_this_store);
                return None;
            }
        }

        let least = read.etcd.request_timeout.saturating_mul(2);
        if least > read.lease_ttl {
            let arithmetic = format!(
                "2 × store.request_timeout = 2 × {} = {} is above leadership.leader_lease_ttl = {}, so that a keepalive that \
                 failed once could not be repeated in time; set store.request_timeout to {} or less",
                show_duration(read.etcd.request_timeout),
                show_duration(least),
                show_duration(read.lease_ttl),
                show_duration(read.lease_ttl / 2),
            );
            reader.contradiction(&keys::REQUEST_TIMEOUT, arithmetic);
        }

        if read.address.is_none() && listen.grpc.ip().is_unspecified() {
            let why =
                format!("unset, and nobody can dial listen.grpc = {}; set where this manager is reached", listen.grpc);
            reader.contradiction(&keys::LEADERSHIP_ADDRESS, why);
        }

        let failover = read.lease_ttl + FAILOVER_MARGIN;
        let bridged = lease.holder_lease() - lease.holder_lease() / 3;
        if failover > bridged && !reader.is_set(&crate::witness::MANAGERS) {
            reader.warnings.push(format!(
                "a leader whose machine is lost is replaced within leadership.leader_lease_ttl + {} = {}; the executors of a large \
                 cluster bridge {} (two thirds of a lease): callers may notice. Set leader_lease_ttl lower or lease.duration higher",
                show_duration(FAILOVER_MARGIN),
                show_duration(failover),
                show_duration(bridged),
            ));
        }

        if read.etcd.identity.is_some() && read.etcd.ca_file.is_none() {
            let why =
                "unset, but store.cert_file is set: a certificate is shown to nobody without https, which needs it";
            reader.contradiction(&keys::STORE_CA_FILE, why.to_owned());
        }
        Some(read)
    }

    fn of_keys(reader: &mut Reader, store: &StorageUrl) -> Self {
        let endpoints = if let StorageUrl::Etcd(endpoints) = store { endpoints.clone() } else { Vec::new() };
        let path = |text: &str| (!text.contains(char::is_control)).then(|| PathBuf::from(text));
        // A user's name follows the same rules as a zone's.
        let user = reader.optional(&keys::STORE_USER, kind::zone);
        let password = reader.optional(&keys::STORE_PASSWORD_FILE, path);
        let cert = reader.optional(&keys::STORE_CERT_FILE, path);
        let key = reader.optional(&keys::STORE_KEY_FILE, path);
        let etcd = EtcdAccess {
            endpoints,
            request_timeout: reader.duration(&keys::REQUEST_TIMEOUT),
            compaction_retention_revisions: reader.whole(&keys::COMPACTION_RETENTION),
            user: both(reader, &keys::STORE_USER, user, &keys::STORE_PASSWORD_FILE, password),
            ca_file: reader.optional(&keys::STORE_CA_FILE, path),
            identity: both(reader, &keys::STORE_CERT_FILE, cert, &keys::STORE_KEY_FILE, key),
        };

        let read = Self {
            lease_ttl: reader.duration(&keys::LEADER_LEASE_TTL),
            standby_grpc: reader.value(&keys::STANDBY_GRPC, |text| match text {
                "closed" => Some(StandbyGrpc::Closed),
                "redirect" => Some(StandbyGrpc::Redirect),
                _ => None,
            }),
            address: reader.optional(&keys::LEADERSHIP_ADDRESS, |text| Address::new(text).ok()),
            etcd,
        };
        for key in OF_ELECTION.iter().chain(OF_ETCD) {
            if let Default::Unset { then, .. } = key.default {
                reader.show_unset(key, "", format!("unset: {then}"));
            }
        }
        read
    }

    /// The address at which others reach a manager that listens on `bound`.
    ///
    /// # Errors
    /// `leadership.address` is unset and `bound` is a wildcard, which nobody can dial.
    pub fn reached_at(&self, bound: SocketAddr) -> Result<Address, InvalidValue> {
        match &self.address {
            Some(address) => Ok(address.clone()),
            None if bound.ip().is_unspecified() => {
                let accepted = "an address that others can dial, because listen.grpc is a wildcard";
                Err(InvalidValue::new(keys::LEADERSHIP_ADDRESS.path, "", accepted))
            }
            None => Address::new(bound.to_string()).map_err(|error| error.within("leadership")),
        }
    }
}

/// If any of `keys` is set, warns that it has no effect. `condition` is the reason, as text for the warning.
pub(crate) fn warn_if_set(reader: &mut Reader, keys: &[&Key], condition: &str) {
    let idle: Vec<&str> = keys.iter().filter(|key| reader.is_set(key)).map(|key| key.path).collect();
    if !idle.is_empty() {
        let plural = if idle.len() == 1 { "does" } else { "do" };
        reader.warnings.push(format!("{} {plural} nothing while {condition}", idle.join(", ")));
    }
}

/// The values of two keys that are used only together. It is a contradiction if only one is set.
fn both<A, B>(
    reader: &mut Reader,
    first_key: &'static Key,
    first: Option<A>,
    second_key: &'static Key,
    second: Option<B>,
) -> Option<(A, B)> {
    match (first, second) {
        (Some(one), Some(other)) => Some((one, other)),
        (None, None) => None,
        (Some(_), None) => {
            reader.contradiction(second_key, format!("unset, but {} is set: they are used together", first_key.path));
            None
        }
        (None, Some(_)) => {
            reader.contradiction(first_key, format!("unset, but {} is set: they are used together", second_key.path));
            None
        }
    }
}
