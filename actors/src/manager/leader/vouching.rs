//! The `Leader`'s message for `shard-manager dev`, which knows whether its executors' processes exist.

use super::Leader;
use actix::prelude::*;
use leasehold_model::ExecutorId;
use leasehold_model::leader::Event;

/// Lets an executor's lease run on as if it had renewed. See [`Event::Vouch`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Vouch(pub ExecutorId);

impl Handler<Vouch> for Leader {
    type Result = ();
    fn handle(&mut self, Vouch(executor): Vouch, ctx: &mut Self::Context) {
        self.step(Event::Vouch(executor), ctx);
    }
}
