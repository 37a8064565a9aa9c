//! Starts and stops a whole service, so that its `main` need not know the steps or their order.
//!
//! The database and the port come first, because a process must take no shard that it cannot serve. Then the process
//! joins the cluster, and serves its methods.

use crate::testkit::TestService;
use crate::{Client, Error, Methods, Object, Options, Store, connect_from_env};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use leasehold_shards::{Builder, RequestBody, ShardLayer, Shards, join_from_env};
use std::convert::Infallible;
use std::{env, fmt, io};
use tokio::net::TcpListener;
use tower::{BoxError, Layer};

/// A service of objects.
///
/// ```no_run
/// # use leasehold_objects::{Client, Service, ServiceError, object};
/// # #[derive(Default, serde::Serialize, serde::Deserialize)] struct Account;
/// # #[object] impl Account {}
/// # async fn run(routes: axum::Router<Client>, mailer: String) -> Result<(), ServiceError> {
/// Service::new("bank").object::<Account>().with(mailer).serve(|client| routes.with_state(client)).await
/// # }
/// ```
///
/// By default it takes its cluster, its database and its port from the `shard-manager up` or `dev` that has started the
/// process. If the program has set no subscriber of `tracing`, warnings and errors go to the standard error.
#[derive(Debug)]
#[must_use = "nothing happens until `serve` is awaited"]
pub struct Service {
    name: String,
    methods: Methods,
    cluster: Builder,
    database: Options,
    /// `None` stands for the environment variables `HOST` and `PORT`.
    listen: Option<String>,
    key_sources: Vec<String>,
    open_paths: Vec<String>,
}

/// Why a [`Service`] could not start, or could not go on. `{:?}` shows its text, so `main` can return it.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The process could not join the cluster, or could not stay in it.
    #[error(transparent)]
    Cluster(#[from] leasehold_shards::Error),
    /// The database cannot be used, or a kind, a method or a task is declared wrongly.
    #[error(transparent)]
    Objects(#[from] Error),
    /// Any other failure of the system, such as a port that is in use.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl fmt::Debug for ServiceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Service {
    /// A service without objects. `name` has 1 to 128 letters, digits, `.`, `_` or `-`. All processes of a cluster give
    /// the same name, in whichever language they are written.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            methods: Methods::new(),
            cluster: join_from_env(),
            database: connect_from_env(),
            listen: None,
            key_sources: Vec::new(),
            open_paths: Vec::new(),
        }
    }

    /// Adds the kind `T`, with all that its [`object`](crate::object) attribute declares.
    pub fn object<T: Object>(self) -> Self {
        Self { methods: self.methods.object::<T>(), ..self }
    }

    /// Adds methods and tasks that are defined by constants.
    pub fn methods(self, methods: Methods) -> Self {
        Self { methods: self.methods.merge(methods), ..self }
    }

    /// Shares `value` with methods and tasks. See [`Methods::with`].
    pub fn with<V: Send + Sync + 'static>(self, value: V) -> Self {
        Self { methods: self.methods.with(value), ..self }
    }

    /// Sets the cluster and the options for joining it, such as `join_from_env().zone("a")` or
    /// `join("m1:7470").address("10.0.0.7:8080")`.
    pub fn cluster(self, cluster: Builder) -> Self {
        Self { cluster, ..self }
    }

    /// Sets the database and its options, such as `connect_from_env().cache_objects(1000)` or `connect("sqlite:app.db")`.
    pub fn database(self, database: Options) -> Self {
        Self { database, ..self }
    }

    /// Sets the `host:port` to listen on. Under `up` and `dev`, leave it unset.
    pub fn listen(self, address: impl Into<String>) -> Self {
        Self { listen: Some(address.into()), ..self }
    }

    /// Lets a request with a key reach its route only at the key's owner. See [`ShardLayer::key_from`]. Routes that only
    /// use a [`Client`] do not need it.
    pub fn key_from(mut self, source: impl Into<String>) -> Self {
        self.key_sources.push(source.into());
        self
    }

    /// Serves this path also to callers that have not come through a gateway. See [`ShardLayer::open_path`].
    pub fn open_path(mut self, path: impl Into<String>) -> Self {
        self.open_paths.push(path.into());
        self
    }

    /// Starts the service, serves the result of `routes` until SIGTERM or SIGINT, and then stops in order.
    ///
    /// `routes` returns an axum `Router` or another tower service. It needs no layer of Leasehold.
    ///
    /// # Errors
    /// As [`start`](Self::start) and [`Running::serve`].
    pub async fn serve<S, B>(self, routes: impl FnOnce(Client) -> S) -> Result<(), ServiceError>
    where
        S: tower::Service<Request<RequestBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + 'static,
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let running = self.start().await?;
        let routes = routes(running.client());
        running.serve(routes).await
    }

    /// Only starts the service. Use it in place of [`serve`](Self::serve) if your routes need more than a [`Client`].
    ///
    /// # Errors
    /// The database, the port or the cluster cannot be used, or an option or a declaration is wrong.
    pub async fn start(self) -> Result<Running, ServiceError> {
        log_unless_subscribed();
        let database = self.database.await?;
        let listener = listen(self.listen).await?;
        let shards = self.cluster.service(self.name).start(()).await?;
        let store = database.start(&shards).await?;

        match prepare(&shards, &store, self.methods, &self.key_sources, &self.open_paths) {
            Ok(layer) => Ok(Running { shards, store, layer, listener }),
            Err(error) => {
                if let Err(error) = shards.leave().await {
                    tracing::warn!(%error, "the cluster was not left in order");
                }
                Err(error)
            }
        }
    }

    /// Starts the service in memory, for a test. Its cluster, database and port are not used.
    ///
    /// # Errors
    /// A declaration is wrong, or a shared value is missing.
    pub async fn test(self) -> Result<TestService, Error> {
        TestService::start(self.methods).await
    }
}

/// A [`Service`] that has joined its cluster. Other processes reach it only once [`serve`](Self::serve) is awaited.
#[derive(Debug)]
#[must_use = "nobody reaches it until `serve` is awaited"]
pub struct Running {
    shards: Shards<()>,
    store: Store,
    layer: ShardLayer<()>,
    listener: TcpListener,
}

impl Running {
    /// Calls and reads any object of the cluster.
    #[must_use]
    pub fn client(&self) -> Client {
        self.store.client()
    }

    /// The objects of this process, for [`Objects::open`](crate::Objects::open) and `watch`.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// The shards of this process, for quotas, new keys and metrics.
    #[must_use]
    pub const fn shards(&self) -> &Shards<()> {
        &self.shards
    }

    /// Serves `routes` until SIGTERM or SIGINT, and then stops as [`Shards::serve_until_signal`] does.
    ///
    /// # Errors
    /// The process cannot stay in the cluster.
    pub async fn serve<S, B>(self, routes: S) -> Result<(), ServiceError>
    where
        S: tower::Service<Request<RequestBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + 'static,
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let routes = self.layer.layer(self.store.layer().layer(routes));
        Ok(self.shards.serve_until_signal(self.listener, routes).await?)
    }
}

/// Serves the methods, and returns the layer for the routes.
fn prepare(
    shards: &Shards<()>,
    store: &Store,
    methods: Methods,
    key_sources: &[String],
    open_paths: &[String],
) -> Result<ShardLayer<()>, ServiceError> {
    let mut layer = shards.layer();
    for source in key_sources {
        layer = layer.key_from(source)?;
    }
    for path in open_paths {
        layer = layer.open_path(path)?;
    }

    store.serve(methods)?;
    Ok(layer)
}

/// Without a subscriber, a method's failure would be logged nowhere.
fn log_unless_subscribed() {
    let warnings = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(io::stderr);
    // This fails only if the program has a subscriber already, which is then kept.
    tracing::subscriber::set_global_default(warnings.with_ansi(false).finish()).ok();
}

async fn listen(address: Option<String>) -> io::Result<TcpListener> {
    let address = match address {
        Some(address) => address,
        None => address_from_env()?,
    };
    let bound = TcpListener::bind(&address).await;
    bound.map_err(|why| io::Error::new(why.kind(), format!("listen: cannot listen on {address}: {why}")))
}

fn address_from_env() -> io::Result<String> {
    let variable = |name| {
        let advice = "start this program by `shard-manager up` or `dev`, or call `Service::listen`";
        env::var(name).map_err(|_| io::Error::other(format!("listen: {name} is not set; {advice}")))
    };
    let host = variable("HOST")?;
    let port = variable("PORT")?;

    let is_ipv6 = host.contains(':');
    Ok(if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}
