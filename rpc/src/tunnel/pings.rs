//! The HTTP/2 pings by which each end of a tunnel notices that the other is gone.

use super::Timing;
use h2::{Ping, PingPong};
use std::convert::Infallible;
use tokio::sync::{Notify, SetOnce};
use tokio::time::{Instant, sleep, timeout};

/// A check of the tunnel ahead of its next ping. A failed check does not end the tunnel, which may only be slow.
#[derive(Default)]
pub(super) struct Check {
    /// Asks for a ping now.
    pub(super) wanted: Notify,
    /// Set if that ping was not answered within [`Timing::check_deadline`].
    pub(super) failed: SetOnce<()>,
}

/// Pings until the peer has not answered for two intervals. Returns why it stopped.
pub(super) async fn keep_alive(mut pings: PingPong, timing: Timing, check: &Check) -> String {
    let interval = timing.ping_interval;
    loop {
        let answered_at = Instant::now();
        let is_check = timeout(interval, check.wanted.notified()).await.is_ok();

        // A check may also be asked for while a regular ping is under way. That ping then serves as the check.
        let fail_check_if_late = async {
            if !is_check {
                check.wanted.notified().await;
            }
            sleep(timing.check_deadline).await;
            check.failed.set(()).ok();
            std::future::pending::<Infallible>().await
        };

        let patience = interval + interval.saturating_sub(answered_at.elapsed());
        let answer = tokio::select! {
            biased;
            answer = timeout(patience, pings.ping(Ping::opaque())) => answer,
            never = fail_check_if_late => match never {},
        };
        match answer {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return error.to_string(),
            Err(_) => return format!("no ping was answered for {:?}", interval * 2),
        }
    }
}
