//! Notices an application that awaits a call or a read before its server listens.
//!
//! A unit admits its application only once that listens. Such an *early* call therefore works in a rollout, where older
//! units answer it, and fails in a cold start, where nobody does. An early call in the background is harmless. To tell
//! the two apart, the answer is held back for a moment: an application that begins to listen meanwhile was not waiting
//! for it.

use crate::wire::Answer;
use leasehold_gateway::probe_service;
use leasehold_model::unit::LISTEN_FIRST;
use leasehold_objects_storage::{AnyShards, Error};
use leasehold_rpc::channel::Dialer;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{OnceCell, SetOnce};
use tokio::time::{sleep, timeout};

/// How long answers are held back, once in the life of a process. No call loses more than half of its timeout.
const LISTEN_WITHIN: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct EarlyCalls {
    /// Set once the application listens, or no longer waits to be admitted.
    listens: OnceCell<()>,
    reported: SetOnce<()>,
}

impl EarlyCalls {
    /// Runs `call`, whose timeout is `within`, for a process that is not admitted yet. Reports it if the application
    /// waits for it before it listens.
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
