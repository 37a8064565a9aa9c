//! The executor's client for tunnels: it keeps one open, and replaces it when it ends or its gateway leaves.
//!
//! A tunnel belongs to one *life* of the executor, which is one registration with its id and secret. When the executor
//! registers anew, the old tunnels are closed and a new one is opened.

use super::dial::{in_turn, race, step, upgrade};
use super::service::{self, Connection, Signals};
use super::{Hello, TUNNEL_PATH, Timing, TunnelService};
use crate::channel::Dialer;
use leasehold_model::backoff::Backoff;
use leasehold_model::membership::{Secret, TunnelNumber};
use leasehold_model::{Address, ExecutorId};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{SetOnce, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// A leaving gateway waits about this long for its executors to move. They do not back off meanwhile, because a load
/// balancer may lead back to that gateway several times.
const MOVE_WITHIN: Duration = Duration::from_secs(5);
/// The longest pause between attempts during that time.
const MOVE_PAUSE: Duration = Duration::from_millis(200);

/// A registered life of an executor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelLife {
    /// Its id.
    pub executor: ExecutorId,
    /// The secret whose hash it registered.
    pub secret: Secret,
    /// How often the executor has lost its connection to the manager. The same fault may have broken the tunnel, so
    /// each loss makes the client check the tunnel.
    pub manager_losses: u64,
}

/// The state of a [`TunnelClient`], for readiness and metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TunnelStatus {
    /// The dialled address of the newest tunnel, while that is open.
    pub gateway: Option<Address>,
    /// Why the last attempt failed or the last tunnel ended.
    pub last_error: Option<String>,
    /// Tunnels that were opened.
    pub opened: u64,
    /// Attempts that failed.
    pub failed: u64,
    /// Tunnels that ended before another one was open.
    pub lost: u64,
}

impl TunnelStatus {
    /// Why callers cannot reach the executor, if they cannot.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        let why = self.last_error.as_deref().unwrap_or("the first tunnel is not open yet");
        self.gateway.is_none().then(|| format!("not connected to a gateway: {why}"))
    }
}

/// Opens an executor's tunnels. It uses only the dialer's network, tokio's clock and its seed.
#[derive(Debug)]
pub struct TunnelClient {
    dialer: Dialer,
    gateways: Vec<Address>,
    /// The index of the gateway to try first.
    next: usize,
    timing: Timing,
    random: StdRng,
    status: watch::Sender<TunnelStatus>,
    tunnels: JoinSet<()>,
}

impl TunnelClient {
    /// A client of `gateways`: each is a gateway or a load balancer. `seed` chooses the first one and all jitter.
    ///
    /// # Panics
    /// When there are no gateways.
    #[must_use]
    pub fn new(dialer: Dialer, gateways: impl Into<Vec<Address>>, seed: u64) -> Self {
        let gateways: Vec<Address> = gateways.into();
        let mut random = StdRng::seed_from_u64(seed);
        let next = random.random_range(0..gateways.len());
        Self {
            dialer,
            gateways,
            next,
            timing: Timing::default(),
            random,
            status: watch::Sender::default(),
            tunnels: JoinSet::new(),
        }
    }

    /// The same client with other times.
    #[must_use]
    pub fn timing(self, timing: Timing) -> Self {
        Self { timing, ..self }
    }

    /// Subscribes to the client's state.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<TunnelStatus> {
        self.status.subscribe()
    }

    /// Keeps a tunnel open for the executor's current life, which `lives` provides, and serves `service` through it.
    /// Returns when the sender of `lives` is gone and the open calls have ended. Dropping the future cuts all tunnels.
    pub async fn run(mut self, mut lives: watch::Receiver<Option<TunnelLife>>, service: TunnelService) {
        let _names = self.dialer.keep_gateway_names(&self.gateways);
        while let Ok(Some(life)) = lives.wait_for(Option::is_some).await.map(|life| life.clone()) {
            let stop = Arc::new(SetOnce::new());
            let losses = lives.clone();
            let is_over = |now: &Option<TunnelLife>| now.as_ref().is_none_or(|it| it.executor != life.executor);
            let executor_ended = tokio::select! {
                biased;
                changed = lives.wait_for(is_over) => changed.is_err(),
                never = self.stay_connected(&life, losses, &service, &stop) => match never {},
            };

            stop.set(()).ok();
            self.status.send_modify(|status| {
                status.gateway = None;
                status.last_error = Some("the registration has ended".to_owned());
            });
            if executor_ended {
                break;
            }
        }

        while self.tunnels.join_next().await.is_some() {}
    }

    /// Opens another tunnel whenever the newest one ends, is asked to move, or fails a check. Older
    /// tunnels serve until they end.
    async fn stay_connected(
        &mut self,
        life: &TunnelLife,
        mut lives: watch::Receiver<Option<TunnelLife>>,
        service: &TunnelService,
        stop: &Arc<SetOnce<()>>,
    ) -> Infallible {
        let TunnelLife { executor, secret, .. } = life.clone();
        let mut hello = Hello { executor, number: TunnelNumber(0), secret, serves: service.serves };
        let mut backoff = Backoff::new(self.timing.first_pause, self.timing.longest_pause);
        let mut connection = self.open(&mut hello, &mut backoff, Duration::ZERO).await;

        loop {
            let signals = Arc::new(Signals::default());
            let opened_at = Instant::now();
            let status = self.status.clone();

            // Forget the tasks of tunnels that have ended, and start one for the new tunnel.
            while self.tunnels.try_join_next().is_some() {}
            self.tunnels.spawn(service::serve(
                connection,
                service.clone(),
                Arc::clone(&signals),
                Arc::clone(stop),
                self.timing,
            ));

            let replace = async {
                let moving = tokio::select! {
                    biased;
                    _ = signals.asked_to_move.wait() => true,
                    _ = signals.ended.wait() => false,
                    _ = signals.check.failed.wait() => {
                        tracing::warn!(%executor, "the gateway does not answer; opening another tunnel");
                        false
                    }
                    never = request_checks(&mut lives, &signals) => match never {},
                };

                if opened_at.elapsed() >= self.timing.stable_after {
                    backoff.reset();
                }
                if moving {
                    tracing::info!(%executor, "the gateway asks for another tunnel; opening one");
                    return self.open(&mut hello, &mut backoff, MOVE_WITHIN).await;
                }
                sleep(backoff.next(self.random.random())).await;
                self.open(&mut hello, &mut backoff, Duration::ZERO).await
            };

            connection = tokio::select! {
                biased;
                never = report_loss(executor, &signals, &status) => match never {},
                connection = replace => connection,
            };
            signals.replaced.set(()).ok();
        }
    }

    /// Dials until a gateway accepts a tunnel. Until `hurry` has passed, the pauses between attempts stay short. After
    /// that they follow `backoff`.
    async fn open(&mut self, hello: &mut Hello, backoff: &mut Backoff, hurry: Duration) -> Connection {
        let began = Instant::now();
        loop {
            if let Some(connection) = self.try_each_gateway(hello).await {
                return connection;
            }
            if began.elapsed() < hurry {
                sleep(MOVE_PAUSE.mul_f64(self.random.random_range(0.5..1.0))).await;
                continue;
            }

            let pause = backoff.next(self.random.random());
            let error = self.status.borrow().last_error.clone();
            tracing::warn!(executor = %hello.executor, error, ?pause, "no gateway accepted a tunnel; dialling again");
            sleep(pause).await;
        }
    }

    async fn try_each_gateway(&mut self, hello: &mut Hello) -> Option<Connection> {
        let within = self.timing.step_deadline;
        let mut untried = in_turn(self.next, self.gateways.len());
        loop {
            let client = &*self;
            let connect = |index: usize| async move {
                let gateway = &client.gateways[index];
                let connected = client.dialer.connect_http1(gateway, within).await;
                connected.inspect_err(|error| client.report_failure(gateway, error))
            };
            // Only the connecting is done in parallel. If two upgrades ran at once, the abandoned one could have the
            // higher number, and would then count as the newer tunnel.
            let (index, io) = race(&untried, connect).await.ok()?;
            untried.retain(|other| *other != index);
            let gateway = &self.gateways[index];

            // No number is used twice. Even if its answer was lost, an attempt may have been
            // recorded as opened and ended.
            hello.number = hello.number.next();
            let opened = step("answer", within, async {
                let (_, io) = upgrade(&self.dialer, io, gateway, TUNNEL_PATH, hello.headers()).await?;
                service::handshake(io).await
            });

            match opened.await {
                Ok(connection) => {
                    tracing::info!(executor = %hello.executor, %gateway, number = hello.number.0, "tunnel open");
                    self.status.send_modify(|status| {
                        status.gateway = Some(gateway.clone());
                        status.opened += 1;
                    });
                    // When the next tunnel is needed, this gateway has failed or is leaving. So it comes last.
                    self.next = index + 1;
                    return Some(connection);
                }
                Err(error) => self.report_failure(gateway, &error),
            }
        }
    }

    fn report_failure(&self, gateway: &Address, error: &io::Error) {
        let error = crate::status::with_causes(error.to_string(), error);
        tracing::debug!(%gateway, error, "a tunnel was not opened");
        self.status.send_modify(|status| {
            status.last_error = Some(format!("{gateway}: {error}"));
            status.failed += 1;
        });
    }
}

/// Asks for a check of the tunnel after each loss of the connection to the manager.
async fn request_checks(lives: &mut watch::Receiver<Option<TunnelLife>>, signals: &Signals) -> Infallible {
    let losses = |life: &Option<TunnelLife>| life.as_ref().map(|life| life.manager_losses);
    let mut seen = losses(&lives.borrow());
    while let Ok(now) = lives.wait_for(|life| losses(life) != seen).await.map(|life| losses(&life)) {
        seen = now;
        signals.check.wanted.notify_one();
    }
    std::future::pending().await
}

/// Logs and publishes the end of the newest tunnel.
async fn report_loss(executor: ExecutorId, signals: &Signals, status: &watch::Sender<TunnelStatus>) -> Infallible {
    let why = signals.ended.wait().await;
    if signals.asked_to_move.initialized() {
        // If the same gateway accepts the next tunnel, it closes this one at once. The close may reach us before the
        // acceptance does. That is not a loss, so wait briefly: this future is dropped once the next tunnel is open.
        sleep(MOVE_PAUSE).await;
    }
    status.send_modify(|status| {
        let gateway = status.gateway.take().map(String::from);
        tracing::warn!(%executor, gateway, why, "not connected: the tunnel has ended; dialling again");
        status.last_error = Some(format!("the tunnel has ended: {why}"));
        status.lost += 1;
    });
    std::future::pending().await
}
