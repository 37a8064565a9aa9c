//! The `Leader`'s messages for operators who steer placement.

use super::{DoneReply, Leader, ReplyTo};
use actix::prelude::*;
use leasehold_model::leader::{Event, Previewer};
use leasehold_model::steering::Steer;

/// An operator moves, pins or unpins a shard, or pauses or resumes balancing.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SteerPlacement {
    /// The change that is asked for.
    pub steer: Steer,
    /// The operator who asked. This is recorded in the history.
    pub by: Option<String>,
    /// Where the answer goes.
    pub reply: DoneReply,
}

/// Asks for a copy of the planner. The caller computes a preview with it on its own thread, so the leader is not delayed.
#[derive(Debug, Message)]
#[rtype(result = "Previewer")]
pub struct AskPreviewer;

impl Handler<SteerPlacement> for Leader {
    type Result = ();
    fn handle(&mut self, SteerPlacement { steer, by, reply }: SteerPlacement, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::Steer { request, steer, by }, ctx);
    }
}

impl Handler<AskPreviewer> for Leader {
    type Result = MessageResult<AskPreviewer>;
    fn handle(&mut self, _: AskPreviewer, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.core.previewer(self.clock.now()))
    }
}
