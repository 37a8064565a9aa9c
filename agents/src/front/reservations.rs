//! Answers quota reservations that gateways send as invocations, which is the protocol of version 0.1.0.

use super::{ExecutorFront, MAX_WAIT};
use crate::quotas::Opening;
use leasehold_model::compat::reservation::{ReservationRequest, ReservationState};
use leasehold_model::error::Refusal;
use leasehold_model::fence::Admitted;
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::uses::Cost;
use leasehold_model::{InvalidValue, ShardEpoch};
use std::time::Duration;

impl ExecutorFront {
    pub(super) async fn reservation(&self, call: &Invocation, within: Duration) -> Result<InvocationAnswer, Refusal> {
        let invalid = |field, value: &str, accepted| Refusal::InvalidField(InvalidValue::new(field, value, accepted));
        let request = serde_json::from_slice(&call.payload).map_err(|_| {
            invalid("payload", &String::from_utf8_lossy(&call.payload), "what /v1/quotas/NAME/reservations sends")
        })?;
        let resource = call.agent.key();

        let (Admitted { shard, epoch }, state) = match request {
            ReservationRequest::Open { amount, ttl } => {
                let admitted = self.owns(&call.agent)?;
                let key = call.idempotency_key.as_deref();
                let opening = Opening {
                    cost: Cost { resource: resource.to_owned(), amount },
                    ttl,
                    idempotency_key: key.ok_or_else(|| invalid("idempotency_key", "", "1 to 128 bytes"))?,
                    deadline: self.clock.now().plus(within.min(MAX_WAIT)),
                };
                let admit = || self.owns(&call.agent).map(|_| self.life.read());
                (admitted, self.reservations.open(opening, &self.name, admit).await?)
            }
            // A reservation stays here when the shard moves. The answer must have an epoch, but no gateway uses it.
            ReservationRequest::Close { id, used } if id.executor == self.life.read() => {
                let epoch = ShardEpoch::owned(1).map_err(Refusal::InvalidField)?;
                (Admitted { shard: self.shard_of(&call.agent)?, epoch }, self.reservations.close(resource, id, used))
            }
            // The router asks the shard's owner when the reservation's executor has left the cluster.
            ReservationRequest::Close { .. } => (self.owns(&call.agent)?, ReservationState::Gone),
        };

        let payload = serde_json::to_vec(&state).expect("numbers and ids are valid JSON");
        Ok(InvocationAnswer { payload, shard, epoch, executor: self.name.clone(), replayed: false })
    }
}
