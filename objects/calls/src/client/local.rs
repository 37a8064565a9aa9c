//! Takes over a [local call](crate::local) after its first attempt.

use super::Client;
use super::attempts::Attempts;
use crate::local::{CallId, Tried};
use crate::outcome;
use crate::owner::repeatable;
use crate::wire::{Answer, Request, Wants};
use leasehold_gateway::retry::Deadline;
use leasehold_objects_storage::{Error, ObjectId};

impl Client {
    /// Answers the call, or repeats it if that can help.
    pub(super) async fn take_over(&self, to: ObjectId, wants: Wants, tried: Tried) -> Result<Answer, Error> {
        let Tried { run, ended, id } = tried;
        if let Some(owner) = &self.0.local {
            owner.count_local_run(&to, &run, ended.as_deref());
        }

        let refusal = match ended {
            Ok(outcome) => return Ok(Answer::Outcome(outcome)),
            Err(Error::ConstraintViolated(violation)) => return Ok(Answer::Outcome(outcome::of_violation(&violation))),
            Err(refusal) => repeatable(refusal),
        };

        let time_left = run.time_left();
        let key = to.key.clone();
        let mut request = Request::new(to, wants, time_left);
        if let Some(CallId { random, expires }) = id {
            request.id = random;
            request.expires = expires;
        }

        let mut attempts = Attempts::new(&self.0, &key, request);
        attempts.tried = Some(refusal);
        let answer = self.0.calls.run(&mut attempts, &Deadline::after(time_left)).await;
        answer.map_err(|unanswered| attempts.error(&unanswered, run.timeout))
    }
}
