//! A connection to one or several etcd endpoints.
//!
//! One endpoint is used until it fails; then the next one is. What failed is connected anew when its turn comes again, so a
//! connection whose packets go nowhere is never used twice, and an endpoint that is dead costs one call its time, once.

use super::options::Login;
use super::{EtcdOptions, Failure, LeaderKey, asks_nobody, failure, head_key, needs_login, prefix};
use crate::cluster::Error;
use etcd_client::{Client, ConnectOptions, GetOptions};
use leasehold_credentials::Reread;
use leasehold_model::ClusterName;
use leasehold_model::poison::abort_or_recover;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

/// Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct EtcdConnection {
    shared: Arc<Shared>,
}

struct Shared {
    options: EtcdOptions,
    login: Reread<Login>,
    /// What drives its connections; none: whatever drives the call that connects.
    runtime: Option<Handle>,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The endpoint in use.
    current: usize,
    /// Its client, once it was connected.
    client: Option<Client>,
    /// Changes whenever the client is given up, so that a call that fails late does not give up its successor.
    generation: u64,
}

/// A client for one call.
pub(crate) struct Picked {
    pub client: Client,
    generation: u64,
}

impl std::fmt::Debug for EtcdConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EtcdConnection").field("options", &self.shared.options).finish_non_exhaustive()
    }
}

impl EtcdConnection {
    /// Connects to the first endpoint that answers. For tests and tools: the user must be allowed to read `/leasehold/`.
    ///
    /// # Errors
    /// As [`EtcdConnection::lazy`] and [`EtcdConnection::reach`].
    pub async fn open(options: EtcdOptions) -> Result<Self, Error> {
        let connection = Self::lazy(options)?;
        connection.probe("/leasehold/").await?;
        Ok(connection)
    }

    /// Connects with the first call, and tries on with each.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the options cannot be.
    pub fn lazy(options: EtcdOptions) -> Result<Self, Error> {
        Self::driven(options, None)
    }

    /// As [`EtcdConnection::lazy`], with `runtime` to drive its connections: what else the callers' runtime works on delays no answer.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the options cannot be.
    pub fn driven_by(runtime: Handle, options: EtcdOptions) -> Result<Self, Error> {
        Self::driven(options, Some(runtime))
    }

    fn driven(options: EtcdOptions, runtime: Option<Handle>) -> Result<Self, Error> {
        options.check()?;
        let files = options.clone();
        let login = Reread::new(move || files.login()).map_err(|error| Error::Incompatible(error.to_string()))?;
        let inner = Mutex::new(Inner { current: 0, client: None, generation: 0 });
        Ok(Self { shared: Arc::new(Shared { options, login, runtime, inner }) })
    }

    /// Turns to the first endpoint that answers a read of the head of `cluster`. Each is given one `request_timeout`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when none answers, naming each with its reason; [`Error::Incompatible`] when the server refuses the
    /// credentials.
    pub async fn reach(&self, cluster: &ClusterName) -> Result<(), Error> {
        self.probe(&head_key(cluster)).await
    }

    /// Probes by a read, because etcd 3.4.42, 3.5.28, 3.6 and later answer `Status` to root only.
    async fn probe(&self, key: &str) -> Result<(), Error> {
        let mut reasons = Vec::new();
        for _ in 0..self.shared.options.endpoints.len() {
            let endpoint = self.endpoint();
            match self.read_key(key).await {
                Ok(()) => return Ok(()),
                Err(Failure::Refused(why)) => return Err(self.refused(&why)),
                Err(other) => reasons.push(format!("{endpoint}: {}", other.why())),
            }
        }
        Err(Error::Unavailable(format!("no etcd endpoint answers: {}", reasons.join("; "))))
    }

    async fn read_key(&self, key: &str) -> Result<(), Failure> {
        let read = |mut client: Client| async move { client.get(key, Some(GetOptions::new().with_keys_only())).await };
        self.call(read).await.map(drop)
    }

    /// The prefix of the keys of `cluster`, with a `/` at its end.
    #[must_use]
    pub fn prefix(&self, cluster: &ClusterName) -> String {
        prefix(cluster)
    }

    /// What it was opened with.
    #[must_use]
    pub fn options(&self) -> &EtcdOptions {
        &self.shared.options
    }

    /// Bounds every call.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        self.shared.options.request_timeout
    }

    /// Whether etcd lets this user look at the keys of `cluster`.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when it does not, saying what to check; [`Error::Unavailable`] when that is not known.
    pub(crate) async fn admitted(&self, cluster: &ClusterName) -> Result<(), Error> {
        match self.read_key(&head_key(cluster)).await {
            Ok(()) => Ok(()),
            Err(Failure::Refused(why)) => Err(self.refused(&why)),
            Err(failed) => Err(Error::Unavailable(failed.why().to_owned())),
        }
    }

    /// What etcd refuses a user it will refuse again, until a person changes something.
    pub(crate) fn refused(&self, why: &str) -> Error {
        let (who, what) = match &self.shared.options.user {
            Some((user, _)) => (
                format!("user {user:?}"),
                "check store.user, the first line of store.password_file, and that the user may read and write the prefix \
                 /leasehold/CLUSTER/",
            ),
            None => ("a client without a user".to_owned(), "set store.user and store.password_file"),
        };
        Error::Incompatible(format!("etcd refuses {who}: {why}; {what}"))
    }

    /// etcd's own revision, from the header of a linearizable read.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn revision(&self) -> Result<i64, Error> {
        let read = self.read(|mut client| async move { client.get("/leasehold/", None).await }).await?;
        Ok(read.header().map_or(0, etcd_client::ResponseHeader::revision))
    }

    /// The `LeaderKey` that `key` is now, if it exists: for tests and tools that lead without an election.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn leader_key(&self, key: impl Into<Vec<u8>>) -> Result<Option<LeaderKey>, Error> {
        let key = key.into();
        let read = self.read(|mut client| {
            let key = key.clone();
            async move { client.get(key, None).await }
        });
        let read = read.await?;
        let create_revision = read.kvs().first().map(etcd_client::KeyValue::create_revision);
        Ok(create_revision.map(|create_revision| LeaderKey { key, create_revision }))
    }

    /// The endpoint in use.
    pub(crate) fn endpoint(&self) -> String {
        self.shared.options.endpoints[self.lock().current].clone()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Nothing is left half-done in it by a panic.
        self.shared.inner.lock().unwrap_or_else(abort_or_recover)
    }

    /// The client of the endpoint in use. Long-lived streams and campaigns use it directly and say [`EtcdConnection::failed`] when
    /// they break; everything else goes through [`EtcdConnection::call`]. Connecting happens with the first call.
    ///
    /// # Errors
    /// What the endpoint said to the credentials; it was given up then.
    pub(crate) async fn client(&self) -> Result<Picked, Failure> {
        let (endpoint, generation) = {
            let inner = self.lock();
            if let Some(client) = &inner.client {
                return Ok(Picked { client: client.clone(), generation: inner.generation });
            }
            (self.shared.options.endpoints[inner.current].clone(), inner.generation)
        };
        let failed = match timeout(self.request_timeout(), self.connect(endpoint.clone())).await {
            Ok(Ok(client)) => {
                let mut inner = self.lock();
                if inner.generation == generation {
                    inner.client = Some(client.clone());
                }
                return Ok(Picked { client, generation });
            }
            // Connecting sends nothing but the credentials.
            Ok(Err(error)) => match failure(&error) {
                Failure::Unknown(why)
                | Failure::Ended(why)
                | Failure::TooLarge(_, why)
                | Failure::Compacted(why)
                | Failure::NotSent(why) => Failure::NotSent(why),
                refused @ Failure::Refused(_) => refused,
            },
            Err(_) => Failure::NotSent(format!("{endpoint} did not answer within {:?}", self.request_timeout())),
        };
        self.give_up(generation);
        Err(failed)
    }

    /// Credentials may be rolled out before etcd asks for them. Once it does, the calls that it refuses have the client made anew.
    async fn connect(&self, endpoint: String) -> Result<Client, etcd_client::Error> {
        let Login { as_user, anonymous } = self.shared.login.fresh().await;
        let connected = self.connect_by(endpoint.clone(), as_user).await;
        if !connected.as_ref().is_err_and(asks_nobody) {
            return connected;
        }
        tracing::warn!(
            endpoint,
            user = self.shared.options.user.as_ref().map(|(user, _)| user),
            "etcd's authentication is not enabled: whoever reaches it may write; store.user is used once it is"
        );
        self.connect_by(endpoint, anonymous).await
    }

    /// A client leaves its connections to the runtime that it is made on.
    async fn connect_by(&self, endpoint: String, options: ConnectOptions) -> Result<Client, etcd_client::Error> {
        let connecting = async move { Client::connect([endpoint], Some(options)).await };
        let Some(runtime) = &self.shared.runtime else { return connecting.await };
        let connected = runtime.spawn(connecting).await;
        connected.unwrap_or_else(|error| Err(std::io::Error::other(error).into()))
    }

    /// Gives the client up and turns to the next endpoint, unless that has happened already.
    pub(crate) fn failed(&self, picked: &Picked) {
        self.give_up(picked.generation);
    }

    fn give_up(&self, generation: u64) {
        let mut inner = self.lock();
        if inner.generation == generation {
            inner.generation += 1;
            inner.client = None;
            inner.current = (inner.current + 1) % self.shared.options.endpoints.len();
        }
    }

    /// Makes one call, bounded by `request_timeout` with everything that belongs to it. An endpoint that it provably did not reach costs
    /// nothing but the attempt: the next one is tried, each once. A single one is tried twice: the client may have been at fault.
    pub(crate) async fn call<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        let until = Instant::now() + self.request_timeout();
        let mut failed = None;
        for _ in 0..self.shared.options.endpoints.len().max(2) {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            match self.attempt(&call, left).await {
                Err(not_sent @ Failure::NotSent(_)) => failed = Some(not_sent),
                answer => return answer,
            }
        }
        Err(failed.unwrap_or_else(|| Failure::NotSent("etcd: no time left for the call".into())))
    }

    async fn attempt<T, F>(&self, call: &impl Fn(Client) -> F, left: Duration) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        let Ok(picked) = timeout(left, self.client()).await else {
            let generation = self.lock().generation;
            self.give_up(generation);
            return Err(Failure::NotSent("etcd: not connected in time".into()));
        };
        let picked = picked?;
        let failed = match timeout(left, call(picked.client.clone())).await {
            Ok(Ok(answer)) => return Ok(answer),
            // Its client was made before etcd asked for users, or before the password changed.
            Ok(Err(error)) if self.shared.options.user.is_some() && needs_login(&error) => {
                Failure::NotSent(failure(&error).why().to_owned())
            }
            Ok(Err(error)) => failure(&error),
            Err(_) => Failure::Unknown(format!("etcd: no answer within {:?}", self.request_timeout())),
        };
        if failed.is_of_the_endpoint() {
            self.failed(&picked);
        }
        Err(failed)
    }

    /// Makes a call that writes nothing: however it fails, nothing was written.
    pub(crate) async fn read<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        self.call(call).await.map_err(|failed| Error::Unavailable(failed.why().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_harness::Etcd;
    use std::sync::mpsc;
    use tokio::runtime::Builder;

    /// R45
    #[test]
    fn a_connection_driven_by_a_runtime_of_its_own_answers_while_the_callers_workers_are_busy() {
        let one_worker = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (etcd, own, callers) = (Etcd::start(), one_worker(), one_worker());
        let options = EtcdOptions { endpoints: etcd.endpoints(), ..EtcdOptions::default() };
        let connection = EtcdConnection::driven_by(own.handle().clone(), options).unwrap();
        callers.block_on(async {
            connection.revision().await.unwrap();
            let (free, busy) = mpsc::channel::<()>();
            let working = tokio::spawn(async move { busy.recv().is_err() });
            let answer = connection.revision().await;
            drop(free);
            assert!(working.await.unwrap());
            assert!(answer.is_ok(), "{answer:?}");
        });
    }
}
