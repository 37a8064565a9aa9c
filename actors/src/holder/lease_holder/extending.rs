//! The holder's calls to witnesses.

use super::{LeaseHolder, timed};
use crate::labels::Outcome;
use crate::throttle::Throttle;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use leasehold_model::Tick;
use leasehold_model::holder::{Event, WitnessCall};
use leasehold_model::witness::ExtensionRequest;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use std::time::Duration;

/// Connections to witnesses are closed by the first grant that comes this long after their last use.
const IDLE_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Extending {
    /// `None` if this process cannot call each manager at its own address.
    witnesses: Option<Arc<dyn Witnesses>>,
    used_at: Option<Tick>,
    failures: Throttle,
}

impl Extending {
    pub fn new(manager: &dyn Manager) -> Self {
        Self { witnesses: manager.witnesses(), used_at: None, failures: Throttle::default() }
    }

    pub const fn is_possible(&self) -> bool {
        self.witnesses.is_some()
    }

    pub fn close_if_idle(&mut self, now: Tick, manager: &dyn Manager) {
        if self.used_at.is_some_and(|at| now.since(at) > IDLE_AFTER) {
            *self = Self::new(manager);
        }
    }
}

impl LeaseHolder {
    pub(super) fn ask_witness(
        &mut self,
        call: WitnessCall,
        mut request: ExtensionRequest,
        within: Duration,
        ctx: &mut Context<Self>,
    ) {
        let Some(witnesses) = self.extending.witnesses.clone() else { return };
        self.extending.used_at = Some(call.noted);
        request.serving.iter_mut().for_each(|open| self.keep_served(open));
        let answer = timed(within, async move { witnesses.extend(request).await });
        ctx.spawn(answer.into_actor(self).map(move |answer, holder, ctx| {
            let (outcome, failure) = match &answer {
                Ok(answer) if answer.extended => ("extended", None),
                Ok(_) => ("refused", Some("refused: this executor must reach the leader".to_owned())),
                Err(error) => (error.reason(), Some(error.to_string())),
            };
            holder.metrics.extensions.get_or_create(&Outcome { outcome }).inc();
            if let Some(error) = failure
                && let Some(suppressed) = holder.extending.failures.admit(holder.clock.now())
            {
                let WitnessCall { witness, executor, .. } = &call;
                tracing::warn!(%executor, %witness, error, suppressed, "a witness did not extend the lease");
            }
            if let Ok(answer) = answer {
                holder.step(Event::Witnessed(call, answer), ctx);
            }
        }));
    }
}
