//! The lease holder's calls to witnesses. A *witness* is a manager that extends a lease while no leader grants one.

use super::{LeaseHolder, timed};
use crate::labels::Outcome;
use crate::throttle::Throttle;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use leasehold_model::Tick;
use leasehold_model::error::CallError;
use leasehold_model::holder::{Event, WitnessCall};
use leasehold_model::witness::{ExtensionAnswer, ExtensionRequest};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use std::time::Duration;

/// Connections to witnesses are closed by the first grant that comes this long after their last use.
const IDLE_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Extending {
    /// `None` if this process cannot call each manager at its own address.
    witnesses: Option<Arc<dyn Witnesses>>,
    /// When a witness was last called.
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

    /// Closes idle connections to the witnesses, by replacing the client that has them.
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
        self.keep_served(&mut request.serving);

        let answer = timed(within, async move { witnesses.extend(request).await });
        ctx.spawn(answer.into_actor(self).map(move |answer, holder, ctx| {
            holder.count_extension(&call, &answer);
            if let Ok(answer) = answer {
                holder.step(Event::Witnessed(call, answer), ctx);
            }
        }));
    }

    /// Counts a witness's answer, and warns unless the witness has extended the lease.
    fn count_extension(&mut self, call: &WitnessCall, answer: &Result<ExtensionAnswer, CallError>) {
        let (outcome, failure) = match answer {
            Ok(answer) if answer.extended => ("extended", None),
            Ok(_) => ("refused", Some("refused: this executor must reach the leader".to_owned())),
            Err(error) => (error.reason(), Some(error.to_string())),
        };
        self.metrics.extensions.get_or_create(&Outcome { outcome }).inc();

        if let Some(error) = failure
            && let Some(suppressed) = self.extending.failures.admit(self.clock.now())
        {
            let WitnessCall { witness, executor, .. } = call;
            tracing::warn!(%executor, %witness, error, suppressed, "a witness did not extend the lease");
        }
    }
}
