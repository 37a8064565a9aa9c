//! The progress that goes with each registration and renewal, and the early renewal when it has changed.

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
    /// They leave the claim once they are swept.
    pub shards: Holdings,
    /// The grant that ends a lapse can answer a call from before it, which did not tell.
    pub told: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reporting {
    /// A renewal with the news is due already. So many shards that load together cost one step.
    due: bool,
    /// Kept until there is a lease again and the leader was told.
    pub lapse: Option<Lapse>,
    /// Whether the host was told that the process leaves.
    pub told_leaving: bool,
}

impl LeaseHolder {
    /// The progress at this instant, to go with a claim of these shards.
    pub(super) fn progress(&mut self, attempt: Attempt, claimed: &Holdings, ctx: &mut Context<Self>) -> Progress {
        self.reporting.due = false;
        let (now, fence) = (self.clock.now(), self.keeper.fence());
        let lapse = self.reporting.lapse.as_ref();
        let lapsed_for = lapse.map(|lapse| u64::try_from(now.since(lapse.at).as_millis()).unwrap_or(u64::MAX));
        let closed = claimed.iter().filter(|(shard, _)| fence.admit(now, *shard).is_err());
        let closed = closed.chain(lapse.into_iter().flat_map(|lapse| lapse.shards.iter()));
        let mut progress = Progress {
            number: attempt.number,
            loading: closed.map(|(shard, _)| (shard, lapsed_for.unwrap_or(0))).collect(),
            lapsed: lapsed_for.is_some(),
            stopping: self.core.is_stopping() || self.core.is_leaving(),
            ..Progress::default()
        };
        self.host.add_progress(claimed, &mut progress);
        self.reporting.lapse.iter_mut().for_each(|lapse| lapse.told = true);
        if self.reporting.lapse.take_if(|_| now < fence.deadline()).is_some() {
            // The next renewal says which of these shards are served again.
            ctx.notify(Progressed);
        }
        progress
    }

    /// Takes out of `open` what the host is still loading, and everything if its application has failed.
    pub(super) fn keep_served(&self, open: &mut Vec<ShardId>) {
        let mut progress = Progress::default();
        self.host.add_progress(&self.core.claim().map(|claim| claim.shards).unwrap_or_default(), &mut progress);
        open.retain(|shard| !progress.failed && !progress.loading.contains_key(shard));
    }

    /// A process whose application has failed leaves as a crashed one. No renewal may have said so yet.
    pub(super) fn ending(&self) -> Ending {
        let mut progress = Progress::default();
        self.host.add_progress(&Holdings::default(), &mut progress);
        if progress.failed { Ending::Crash { interrupted: progress.interrupted } } else { Ending::Stop }
    }

    /// The event that brings an early renewal about, unless one is due or the leader would not listen.
    pub(super) fn report_soon(&mut self) -> Option<Event> {
        (self.core.advice().is_some() && !std::mem::replace(&mut self.reporting.due, true)).then_some(Event::RenewNow)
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
