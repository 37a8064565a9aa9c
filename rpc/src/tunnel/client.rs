//! Keeps a tunnel open for each life of an executor.

use super::dial::{in_turn, race, step, upgrade};
use super::service::{self, Connection, Signals};
use super::{Hello, TUNNEL_PATH, Timing, TunnelService};
use crate::backoff::Backoff;
use crate::channel::Dialer;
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
    /// How often it has lost its manager connection. The tunnel may share the cause, so each loss has it checked.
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
    /// The gateway to try first.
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
        let (gateways, mut random) = (gateways.into(), StdRng::seed_from_u64(seed));
        let next = random.random_range(0..gateways.len());
        let (timing, status, tunnels) = Default::default();
        Self { dialer, gateways, next, timing, random, status, tunnels }
    }

    /// The same client with other times.
    #[must_use]
    pub fn timing(self, timing: Timing) -> Self {
        Self { timing, ..self }
    }

    /// Follows its state.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<TunnelStatus> {
        self.status.subscribe()
    }

    /// Serves `service` through a tunnel of whichever life `lives` holds. Returns when the sender of `lives` is gone and
    /// the open calls have ended. Dropping the future cuts all tunnels.
    pub async fn run(mut self, mut lives: watch::Receiver<Option<TunnelLife>>, service: TunnelService) {
        let _names = self.dialer.keep_gateway_names(&self.gateways);
        while let Ok(Some(life)) = lives.wait_for(Option::is_some).await.map(|life| life.clone()) {
            let (stop, losses) = (Arc::new(SetOnce::new()), lives.clone());
            let executor_ended = tokio::select! {
                biased;
                changed = lives.wait_for(|current| current.as_ref().is_none_or(|it| it.executor != life.executor)) => changed.is_err(),
                never = self.stay_connected(&life, losses, &service, &stop) => match never {},
            };
            stop.set(()).ok();
            self.status.send_modify(|status| {
                (status.gateway, status.last_error) = (None, Some("the registration has ended".to_owned()));
            });
            if executor_ended {
                break;
            }
        }
        while self.tunnels.join_next().await.is_some() {}
    }

    /// G11: opens another tunnel whenever the newest ends, must move or fails a check. Older ones serve until they end.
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
            let (signals, opened_at, status) = (Arc::new(Signals::default()), Instant::now(), self.status.clone());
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

    /// Dials until a gateway accepts. It backs off only after `hurry`.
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
            let (pause, error) = (backoff.next(self.random.random()), self.status.borrow().last_error.clone());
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
            // Only connections race. Of two upgrades at once, the loser's number could be the higher one.
            let (index, io) = race(&untried, connect).await.ok()?;
            untried.retain(|other| *other != index);
            let gateway = &self.gateways[index];
            // An attempt whose answer was lost may have been claimed and cleaned up, so no number is used twice.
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

/// Has the tunnel checked after each loss of the manager connection.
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
        // A gateway that accepts the next tunnel closes this one at once, and that news can arrive first.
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
