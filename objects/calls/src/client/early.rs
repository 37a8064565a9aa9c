//! Notices an application that awaits a call or a read before its server listens.
//!
//! A unit (`shard-manager up` or `dev`) lets its application take shards only once the application listens on its port.
//! A call that is made before then is *early*. In a rollout, the older processes answer it. But when the whole service
//! starts at once, no process has shards, and the call fails.
//!
//! An early call is harmless if it runs in the background. It is a mistake only if the application waits for it before
//! it listens. To find out which it is, the answer is held back for a moment. If the application begins to listen
//! meanwhile, it was not waiting for the answer.

use crate::wire::Answer;
use leasehold_gateway::probe_service;
use leasehold_model::unit::LISTEN_FIRST;
use leasehold_objects_storage::{AnyShards, Error};
use leasehold_rpc::channel::Dialer;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{OnceCell, SetOnce};
use tokio::time::{sleep, timeout};

/// The longest that an answer is held back, and never more than half of its call's timeout. Once an early call has been
/// reported, the process holds back no further answers.
const LISTEN_WITHIN: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct EarlyCalls {
    /// Set once the application listens, or no longer waits to be admitted.
    listens: OnceCell<()>,
    reported: SetOnce<()>,
}

impl EarlyCalls {
    /// Runs `call`, whose timeout is `within`, for a process that may not take shards yet. If the application does not
    /// begin to listen while the answer is held back, the early call is reported to the unit.
    pub async fn watch(
        &self,
        shards: &AnyShards,
        dialer: &Dialer,
        call: impl Future<Output = Result<Answer, Error>>,
        within: Duration,
    ) -> Result<Answer, Error> {
        // All calls share one prober. An open port proves nothing, since a server may bind it long before it serves.
        let listening = || self.listens.get_or_init(|| probe_until_answered(shards, dialer));
        let hold_back = async {
            if !self.reported.initialized() && timeout(LISTEN_WITHIN.min(within / 2), listening()).await.is_err() {
                self.reported.set(()).ok();
                shards.report_early_call();
            }
        };

        let mut held = pin!(async { tokio::join!(call, hold_back).0 });
        tokio::select! {
            biased;
            () = listening() => held.await,
            answer = &mut held => match answer {
                Err(Error::Unreachable(why)) => Err(Error::Unreachable(format!("{why}; {LISTEN_FIRST}"))),
                answer => answer,
            },
        }
    }
}

/// Returns once the application answers a probe, or no longer waits to be admitted.
async fn probe_until_answered(shards: &AnyShards, dialer: &Dialer) {
    while let Some(own) = shards.awaiting_admission()
        && probe_service(dialer, &own).await.is_err()
    {
        sleep(PROBE_PAUSE).await;
    }
}
