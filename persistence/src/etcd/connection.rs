//! A connection to one or several etcd endpoints.
//!
//! One endpoint is used until it fails, and then the next. The client of a failed endpoint is dropped, and a new one is
//! made when that endpoint's turn comes again. So a connection that loses its packets is never used twice, and a dead
//! endpoint delays only one call.

use super::options::Login;
use super::{EtcdOptions, Failure, LeaderKey, failure, has_no_authentication, head_key, needs_login, prefix};
use crate::cluster::Error;
use etcd_client::{Client, ConnectOptions, GetOptions};
use leasehold_credentials::Reread;
use leasehold_model::ClusterName;
use leasehold_model::poison::abort_or_recover;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

/// A connection to etcd. It is cheap to clone, and clones share their client.
#[derive(Clone)]
pub struct EtcdConnection {
    shared: Arc<Shared>,
}

struct Shared {
    options: EtcdOptions,
    login: Reread<Login>,
    /// The runtime that drives the connections. With `None`, it is the runtime of the call that connects.
    runtime: Option<Handle>,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The endpoint in use.
    current: usize,
    /// Its client, once it was connected.
    client: Option<Client>,
    /// Rises whenever the client is dropped, so that a call which fails late does not drop the next client.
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
    /// Connects to the first endpoint that answers. For tests and tools: the user must be allowed to read
    /// `/leasehold/`.
    ///
    /// # Errors
    /// As [`EtcdConnection::lazy`] and [`EtcdConnection::reach`].
    pub async fn open(options: EtcdOptions) -> Result<Self, Error> {
        let connection = Self::lazy(options)?;
        connection.probe("/leasehold/").await?;
        Ok(connection)
    }

    /// Does not connect yet. Each call connects if there is no connection.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the options are invalid.
    pub fn lazy(options: EtcdOptions) -> Result<Self, Error> {
        Self::driven(options, None)
    }

    /// As [`EtcdConnection::lazy`], but `runtime` drives the connections, so that other work of the callers' runtime
    /// delays no answer.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the options are invalid.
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

    /// Switches to the first endpoint that answers a read of the head of `cluster`. Each gets one `request_timeout`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when none answers, naming each with its reason; [`Error::Incompatible`] when the server
    /// refuses the credentials.
    pub async fn reach(&self, cluster: &ClusterName) -> Result<(), Error> {
        self.probe(&head_key(cluster)).await
    }

    /// Tries the endpoints with a read of `key`. etcd's call `Status` cannot be used for this: etcd 3.4.42, 3.5.28, 3.6
    /// and later answer it only for root.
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

    /// The options with which the connection was opened.
    #[must_use]
    pub fn options(&self) -> &EtcdOptions {
        &self.shared.options
    }

    /// How long a call may take.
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

    /// The error for a refused user, with what to check. It is not worth a retry, because a person must change
    /// something.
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

    /// The [`LeaderKey`] for `key`, if that exists. It is for tests and tools that lead without an election.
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
        self.shared.inner.lock().unwrap_or_else(abort_or_recover)
    }

    /// The client of the endpoint in use, which this makes if there is none.
    ///
    /// Only long-lived streams use it directly, and must call [`EtcdConnection::failed`] when they break. Everything
    /// else goes through [`EtcdConnection::call`].
    ///
    /// # Errors
    /// The endpoint did not answer, or refused the credentials. The next call then uses the next endpoint.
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
            // Connecting sends only the credentials, so the caller's own request was certainly not sent.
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

    /// Makes a client that logs in, or an anonymous one if etcd has no authentication yet.
    ///
    /// Credentials may be rolled out before authentication is enabled. Once it is, etcd refuses the anonymous client's
    /// calls, and a new client is made.
    async fn connect(&self, endpoint: String) -> Result<Client, etcd_client::Error> {
        let Login { as_user, anonymous } = self.shared.login.fresh().await;
        let connected = self.connect_by(endpoint.clone(), as_user).await;
        if !connected.as_ref().is_err_and(has_no_authentication) {
            return connected;
        }

        tracing::warn!(
            endpoint,
            user = self.shared.options.user.as_ref().map(|(user, _)| user),
            "etcd's authentication is not enabled: whoever reaches it may write; store.user is used once it is"
        );
        self.connect_by(endpoint, anonymous).await
    }

    /// Makes the client on the chosen runtime, because a client's connections stay with the runtime on which it was
    /// made.
    async fn connect_by(&self, endpoint: String, options: ConnectOptions) -> Result<Client, etcd_client::Error> {
        let connecting = async move { Client::connect([endpoint], Some(options)).await };
        let Some(runtime) = &self.shared.runtime else { return connecting.await };
        let connected = runtime.spawn(connecting).await;
        connected.unwrap_or_else(|error| Err(std::io::Error::other(error).into()))
    }

    /// Drops the client and switches to the next endpoint, unless another call has done so already.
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

    /// Makes one call, which takes at most `request_timeout`, connecting included.
    ///
    /// If the call certainly did not reach an endpoint, it is sent to the next one, until each has been tried once. If
    /// there is only one endpoint, it is tried twice, because a new client may succeed where the old one failed.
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
            // The client was made before authentication was enabled, or before the password changed. A new one may
            // succeed.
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

    /// Makes a call that writes nothing, so that every failure is [`Error::Unavailable`].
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
