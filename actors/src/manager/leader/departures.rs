//! The `Leader`'s messages for executors that leave on purpose.

use super::{DoneReply, Leader, ReplyTo};
use actix::prelude::*;
use leasehold_model::leader::{Event, Reply};
use leasehold_model::{ExecutorId, ExecutorName, InvalidValue, Refusal};

/// An operator drains one life.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct DrainLife {
    /// Which.
    pub id: ExecutorId,
    /// Who asks, for the history.
    pub by: Option<String>,
    /// Where the answer goes.
    pub reply: DoneReply,
}

/// An operator says that a name left on purpose.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Forget(pub ExecutorName, pub DoneReply);

impl Handler<DrainLife> for Leader {
    type Result = ();
    fn handle(&mut self, DrainLife { id, by, reply }: DrainLife, ctx: &mut Self::Context) {
        if self.core.state().executor(id).is_some() {
            self.history.lock().drain_asked(id, by);
        }
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::DrainLife(request, id), ctx);
    }
}

impl Handler<Forget> for Leader {
    type Result = ();
    fn handle(&mut self, Forget(name, reply): Forget, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        if self.core.knows(&name, &self.history.lock()) {
            self.step(Event::Forget(request, name), ctx);
        } else {
            let unknown =
                InvalidValue::new("name", name, "an executor that has left, as `shard-manager status` names it");
            self.reply(request, Reply::Refused(Refusal::InvalidField(unknown)));
        }
    }
}
