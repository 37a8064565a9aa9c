//! Tells the leader which shards this executor really serves.
//!
//! An executor's *claim* lists the shards that it holds, but one of them may still be loading, or be closed after a lapse.
//! So each registration and renewal carries a [`Progress`]. When that changes, the lease holder renews early.

use super::LeaseHolder;
use actix::{AsyncContext, Context, Handler, Message};
use leasehold_model::holder::{Attempt, Event};
use leasehold_model::progress::Progress;
use leasehold_model::protocol::Ending;
use leasehold_model::set::Holdings;
use leasehold_model::{ShardId, Tick};

/// Host to `LeaseHolder`: a load or a preparation has ended, or was dropped. The leader is told at once.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Progressed;

/// A lapse of the lease by this process's clock.
#[derive(Debug)]
pub(super) struct Lapse {
    pub at: Tick,
    /// The shards that were held at the lapse. They are kept here because they leave the claim once they are swept.
    pub shards: Holdings,
    /// Whether a call has reported the lapse. The grant that ends a lapse may answer a call that was sent before the
    /// lapse, and so did not report it.
    pub told: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reporting {
    /// Whether an early renewal has been asked for already. Shards that finish loading together then cause only one
    /// step of the core.
    is_renewal_due: bool,
    /// The last lapse. It is kept until there is a lease again and the leader has been told.
    pub lapse: Option<Lapse>,
    /// Whether the host was told that the process leaves.
    pub told_leaving: bool,
}

impl LeaseHolder {
    /// The progress at this instant, for a call that claims the shards `claimed`.
    pub(super) fn progress(&mut self, attempt: Attempt, claimed: &Holdings, ctx: &mut Context<Self>) -> Progress {
        self.reporting.is_renewal_due = false;
        let now = self.clock.now();
        let fence = self.keeper.fence();

        // A shard counts as loading if the fence does not admit it, or if it was closed by the last lapse.
        let lapse = self.reporting.lapse.as_ref();
        let lapsed_for_ms = lapse.map(|lapse| u64::try_from(now.since(lapse.at).as_millis()).unwrap_or(u64::MAX));
        let closed = claimed.iter().filter(|(shard, _)| fence.admit(now, *shard).is_err());
        let closed = closed.chain(lapse.into_iter().flat_map(|lapse| lapse.shards.iter()));
        let mut progress = Progress {
            number: attempt.number,
            loading: closed.map(|(shard, _)| (shard, lapsed_for_ms.unwrap_or(0))).collect(),
            lapsed: lapsed_for_ms.is_some(),
            stopping: self.core.is_stopping() || self.core.is_leaving(),
            ..Progress::default()
        };
        self.host.add_progress(claimed, &mut progress);

        if let Some(lapse) = &mut self.reporting.lapse {
            lapse.told = true;
            if now < fence.deadline() {
                // The lapse is over. Renew again soon, to say which of its shards are served again.
                self.reporting.lapse = None;
                ctx.notify(Progressed);
            }
        }
        progress
    }

    /// Removes from `open` the shards that the host is still loading, or all shards if the host's application has failed.
    pub(super) fn keep_served(&self, open: &mut Vec<ShardId>) {
        let claimed = self.core.claim().map(|claim| claim.shards).unwrap_or_default();
        let mut progress = Progress::default();
        self.host.add_progress(&claimed, &mut progress);
        open.retain(|shard| !progress.failed && !progress.loading.contains_key(shard));
    }

    /// How this process ends, for its deregistration. If its application has failed, the end counts as a crash. The
    /// leader may not know of that failure yet.
    pub(super) fn ending(&self) -> Ending {
        let mut progress = Progress::default();
        self.host.add_progress(&Holdings::default(), &mut progress);
        if progress.failed { Ending::Crash { interrupted: progress.interrupted } } else { Ending::Stop }
    }

    /// Returns the event that causes an early renewal, unless one is due already or the leader would ignore the progress.
    pub(super) fn report_soon(&mut self) -> Option<Event> {
        // Without advice there is no grant yet, and so nothing to renew.
        if self.core.advice().is_none() || self.reporting.is_renewal_due {
            return None;
        }
        self.reporting.is_renewal_due = true;
        Some(Event::RenewNow)
    }
}

impl Handler<Progressed> for LeaseHolder {
    type Result = ();

    fn handle(&mut self, _: Progressed, ctx: &mut Context<Self>) {
        if let Some(event) = self.report_soon() {
            self.step(event, ctx);
        }
    }
}
