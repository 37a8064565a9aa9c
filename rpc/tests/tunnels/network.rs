//! A network whose hosts can be cut off, with the least that a gateway must do.

use futures::StreamExt;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use leasehold_model::message::LeaseKey;
use leasehold_model::{Address, ExecutorId};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::tunnel::{
    self, Body, Carrier, Hello, Rejection, Tunnel, TunnelClient, TunnelLife, TunnelService, TunnelStatus,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::Bytes;
use tonic::codegen::http::{Request, Response};

pub const SECOND: Duration = Duration::from_secs(1);
pub const MIB: usize = 1024 * 1024;

pub fn addresses(list: &[&str]) -> Vec<Address> {
    list.iter().map(|text| text.parse().unwrap()).collect()
}

pub fn life(number: u8) -> TunnelLife {
    TunnelLife { executor: ExecutorId::from_u128(number.into()), secret: LeaseKey([number; 32]), manager_losses: 0 }
}

pub async fn within<T>(seconds: u32, work: impl Future<Output = T>) -> T {
    timeout(SECOND * seconds, work).await.unwrap()
}

pub fn post(path: &str, bytes: usize) -> Request<Body> {
    Request::post(path).body(Body::new("x".repeat(bytes))).unwrap()
}

pub async fn read(response: Response<Body>) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

#[derive(Clone, Default)]
pub struct Network {
    state: Arc<Mutex<State>>,
    cut: watch::Sender<BTreeSet<String>>,
}

#[derive(Default)]
pub struct State {
    listeners: BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>,
    pub lookups_hang: bool,
    pub dialled: Vec<(Instant, String)>,
    /// What the gateways answer to the next requests.
    pub rejections: VecDeque<Rejection>,
    pub carrier: Option<Carrier>,
    pub opened: VecDeque<Opened>,
    /// Requests that the executor has begun.
    pub begun: usize,
}

pub struct Opened {
    pub gateway: &'static str,
    pub hello: Hello,
    pub tunnel: Tunnel,
}

pub struct Executor {
    pub lives: watch::Sender<Option<TunnelLife>>,
    pub status: watch::Receiver<TunnelStatus>,
    pub task: JoinHandle<()>,
}

impl Network {
    pub fn with_gateways(gateways: &[&'static str]) -> Self {
        let network = Self::default();
        gateways.iter().for_each(|gateway| network.start_gateway(gateway));
        network
    }

    /// Gateways, an executor, and its first tunnel.
    pub async fn connected(gateways: &[&'static str]) -> (Self, Executor, Opened) {
        let network = Self::with_gateways(gateways);
        let executor = network.start_executor(gateways);
        let opened = within(1, network.next_tunnel()).await;
        (network, executor, opened)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// From now on exactly these hosts are cut off. A connection that was cut stays silent for good.
    pub fn cut(&self, hosts: &[&str]) {
        self.cut.send_replace(hosts.iter().map(ToString::to_string).collect());
    }

    pub fn listen(&self, address: &str) -> UnboundedReceiverStream<DuplexStream> {
        let (sender, connections) = mpsc::unbounded_channel();
        self.state().listeners.insert(address.to_owned(), sender);
        connections.into()
    }

    pub fn dialer(&self) -> Dialer {
        let network = self.clone();
        Dialer::with_connector(move |address| network.clone().connect(address.into()))
    }

    async fn connect(self, address: String) -> io::Result<DuplexStream> {
        self.state().dialled.push((Instant::now(), address.clone()));
        if self.state().lookups_hang {
            return std::future::pending().await;
        }
        let ((client, mut near), (mut far, server)) = (duplex(65_536), duplex(65_536));
        let accepted = self.state().listeners.get(&address).and_then(|listener| listener.send(server).ok());
        accepted.ok_or(io::ErrorKind::ConnectionRefused)?;
        let mut cut = self.cut.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = cut.wait_for(|cut| cut.contains(&address)) => {}
                _ = copy_bidirectional(&mut near, &mut far) => return,
            }
            std::future::pending().await
        });
        Ok(client)
    }

    pub fn start_gateway(&self, gateway: &'static str) {
        let network = self.clone();
        let service = hyper::service::service_fn(move |request| {
            let answer = network.clone().upgrade(gateway, request);
            async { Ok::<_, Infallible>(answer.await.unwrap_or_else(Rejection::into_response)) }
        });
        let mut connections = self.listen(gateway);
        tokio::spawn(async move {
            while let Some(io) = connections.next().await {
                let server = hyper::server::conn::http1::Builder::new();
                tokio::spawn(server.serve_connection(TokioIo::new(io), service.clone()).with_upgrades());
            }
        });
    }

    async fn upgrade(
        self,
        gateway: &'static str,
        mut request: Request<hyper::body::Incoming>,
    ) -> Result<Response<Body>, Rejection> {
        self.state().rejections.pop_front().map_or(Ok(()), Err)?;
        let upgraded = hyper::upgrade::on(&mut request);
        let io = async { TokioIo::new(upgraded.await.unwrap()) };
        if request.uri() == tunnel::MANAGER_PATH {
            let carrier = self.state().carrier.clone().unwrap();
            let carried = carrier.connect(request.headers()).await?;
            let response = carried.response();
            tokio::spawn(async { carried.run(io.await).await });
            return Ok(response);
        }
        let hello = Hello::parse(request.headers())?;
        tokio::spawn(async move {
            let tunnel = Tunnel::start(io.await, hello.serves, Default::default()).await.unwrap();
            self.state().opened.push_back(Opened { gateway, hello, tunnel });
        });
        Ok(tunnel::accepted())
    }

    pub async fn next_tunnel(&self) -> Opened {
        loop {
            sleep(SECOND / 100).await;
            if let Some(opened) = self.state().opened.pop_front() {
                return opened;
            }
        }
    }

    /// An executor that echoes bodies, except on the paths below.
    pub fn start_executor(&self, gateways: &[&str]) -> Executor {
        let network = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            network.state().begun += 1;
            async move {
                match request.uri().path().to_owned().as_str() {
                    "/large" => return Ok(Response::new(Body::new("x".repeat(MIB)))),
                    "/never" => std::future::pending().await,
                    "/slow" => sleep(SECOND * 4).await,
                    _ => {}
                }
                Ok(Response::new(request.into_body()))
            }
        });
        self.serve(gateways, TunnelService::http(service))
    }

    pub fn serve(&self, gateways: &[&str], service: TunnelService) -> Executor {
        let client = TunnelClient::new(self.dialer(), addresses(gateways), 7);
        let (lives, receiver) = watch::channel(Some(life(1)));
        Executor { lives, status: client.status(), task: tokio::spawn(client.run(receiver, service)) }
    }
}
