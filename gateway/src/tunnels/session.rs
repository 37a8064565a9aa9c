//! The life of one tunnel at the gateway: admits the executor's request, registers the tunnel for calls, and tells the
//! manager when it opens and ends.

use super::member::Status;
use super::{Shared, Stage};
use axum::http::{Request, Response};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use leasehold_model::membership::{Notice, TunnelRecord};
use leasehold_model::{ExecutorName, InvalidValue};
use leasehold_rpc::security::rules::Rule;
use leasehold_rpc::security::{HeldTokens, peer};
use leasehold_rpc::tunnel::{self, Body, Hello, Rejection, Tunnel};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

/// How long a request for a tunnel waits until the routing table shows that its executor has registered.
const TABLE_LAG: Duration = Duration::from_secs(2);
/// How long a tunnel whose join token was removed still takes calls, while its executor opens another.
const REPLACE_WITHIN: Duration = Duration::from_secs(5);

/// Admits or rejects an executor's request for a tunnel. If it is admitted, its session starts.
pub(super) async fn open(shared: &Arc<Shared>, request: Request<Body>) -> Result<Response<Body>, Rejection> {
    let hello = Hello::parse(request.headers())?;
    if matches!(*shared.status.borrow(), Status::Joining(_)) {
        return Err(Rejection::NoManager);
    }

    let record = timeout(TABLE_LAG, record_of(shared, &hello)).await.ok().flatten().ok_or(Rejection::NotAccepted)?;
    if hello.number <= record.number {
        let accepted = format!("a number above {}", record.number);
        return Err(Rejection::Invalid(InvalidValue::new("tunnel_number", hello.number, accepted)));
    }

    shared.check_serving()?;
    // While this gateway cannot reach the manager, it cannot announce a new tunnel. So it accepts the tunnel only if
    // the routing table already names this gateway for the executor.
    if *shared.status.borrow() != Status::Member && record.address.as_ref() != Some(&shared.registry.address) {
        return Err(Rejection::NoManager);
    }

    let _slot = Arc::clone(&shared.slots).try_acquire_owned().map_err(|_| Rejection::Full)?;
    let tokens = shared.access.held_tokens(Rule::Member, request.headers());
    let session = Session { tokens, shared: Arc::clone(shared), hello, name: record.name, _slot };
    shared.spawn(session.run(hyper::upgrade::on(request)));
    Ok(tunnel::accepted())
}

/// Waits until the routing table has the executor's record, with the secret of `hello`. A wrong secret waits just as an
/// unknown executor does, so the answer does not reveal which executors exist.
async fn record_of(shared: &Shared, hello: &Hello) -> Option<TunnelRecord> {
    let shown = peer::hash(&hello.secret.0);
    let mut tables = shared.router.subscribe();
    loop {
        if let Some(record) = shared.members().tunnels.get(&hello.executor)
            && peer::same(&record.secret_hash, &shown)
        {
            return Some(record.clone());
        }
        tables.changed().await.ok()?;
    }
}

struct Session {
    shared: Arc<Shared>,
    hello: Hello,
    name: ExecutorName,
    tokens: HeldTokens,
    _slot: OwnedSemaphorePermit,
}

/// Closes the tunnel when its session ends or is cancelled, even if calls still hold a clone of it.
struct CloseOnDrop(Tunnel);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Session {
    async fn run(self, upgrade: OnUpgrade) {
        let Hello { executor, number, .. } = &self.hello;
        let name = &self.name;

        // Boxed, so that an idle tunnel does not keep the handshake's memory.
        let guard = match Box::pin(self.start(upgrade)).await {
            Ok(tunnel) => CloseOnDrop(tunnel),
            Err(error) => return info!(%name, %executor, %number, %error, "a tunnel failed to open"),
        };
        let tunnel = &guard.0;

        let unused = self.shared.registry.insert(*executor, *number, tunnel.clone());
        info!(%name, %executor, %number, "tunnel opened");
        self.notify(false).await;

        let retired = async {
            tokio::select! {
                biased;
                _ = unused => {}
                () = self.leave(tunnel) => {}
            }
            tunnel.idle().await;
        };
        let why = tokio::select! {
            biased;
            why = tunnel.closed() => why,
            () = retired => "it was replaced, or the gateway is stopping".to_owned(),
            () = self.outlived_token(tunnel) => "its join token was removed".to_owned(),
        };

        self.shared.registry.remove(*executor, *number);
        info!(%name, %executor, %number, why, "tunnel ended");
        self.notify(true).await;
    }

    async fn start(&self, upgrade: OnUpgrade) -> io::Result<Tunnel> {
        let start = async {
            let upgraded = upgrade.await.map_err(io::Error::other)?;
            Tunnel::start(TokioIo::new(upgraded), self.hello.serves, self.shared.settings.timing).await
        };
        timeout(self.shared.settings.timing.step_deadline, start).await?
    }

    /// Once the tunnel's join token is removed, asks the executor for a new tunnel. Resolves if
    /// the executor opens none.
    async fn outlived_token(&self, tunnel: &Tunnel) {
        self.tokens.removed().await;

        // The executor gets the whole time, even if it answers early.
        let ask = async {
            let (answer, ()) = tokio::join!(timeout(REPLACE_WITHIN, tunnel.ask_to_move()), sleep(REPLACE_WITHIN));
            answer
        };
        let answer = Box::pin(ask).await;
        debug!(name = %self.name, ?answer, "an executor was asked to replace a tunnel whose token was removed");

        let Hello { executor, number, .. } = self.hello;
        if self.shared.members().tunnels.get(&executor).is_some_and(|record| record.number > number) {
            // The executor has shown a valid token for its new tunnel, so the calls under way in this one may finish.
            std::future::pending().await
        }
    }

    /// When the gateway stops, asks the executor to move, and later takes the tunnel out of use. Never resolves.
    async fn leave(&self, tunnel: &Tunnel) {
        self.shared.reached(Stage::Leaving).await;
        let ask = async {
            if self.shared.has_peer()
                && let Err(error) = Box::pin(tunnel.ask_to_move()).await
            {
                debug!(name = %self.name, %error, "an executor did not confirm its move");
            }
        };
        let unregister = async {
            self.shared.reached(Stage::Draining).await;
            self.shared.registry.remove(self.hello.executor, self.hello.number);
        };
        tokio::join!(ask, unregister, std::future::pending::<()>());
    }

    /// Queues the notice for the manager that this tunnel has opened, or has `ended`.
    async fn notify(&self, ended: bool) {
        let Hello { executor, number, secret, .. } = &self.hello;
        let notice = Notice { executor: *executor, number: *number, secret: secret.clone(), ended };
        // This fails only after the gateway has deregistered, which clears all its records.
        drop(self.shared.notices.send(notice).await);
    }
}
