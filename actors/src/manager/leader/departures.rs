//! The `Leader`'s messages for executors that leave on purpose.

use super::{DoneReply, Leader, ReplyTo};
use crate::manager::persistence::Record;
use actix::prelude::*;
use leasehold_model::leader::Event;
use leasehold_model::{ExecutorId, ExecutorName};

/// An operator drains one registration of an executor, and not later ones of the same name.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct DrainLife {
    /// The registration's id.
    pub id: ExecutorId,
    /// The operator who asked. This is recorded in the history.
    pub by: Option<String>,
    /// Where the answer goes.
    pub reply: DoneReply,
}

/// An operator says that the executor of this name has left on purpose.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Forget {
    /// The executor's name.
    pub name: ExecutorName,
    /// Whether the history says that it left.
    pub in_history: bool,
    /// Where the answer goes.
    pub reply: DoneReply,
}

impl Handler<DrainLife> for Leader {
    type Result = ();
    fn handle(&mut self, DrainLife { id, by, reply }: DrainLife, ctx: &mut Self::Context) {
        if self.core.state().executor(id).is_some() {
            self.persistence.do_send(Record::DrainAsked(id, by));
        }
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::DrainLife(request, id), ctx);
    }
}

impl Handler<Forget> for Leader {
    type Result = ();
    fn handle(&mut self, Forget { name, in_history, reply }: Forget, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::Forget { request, name, in_history }, ctx);
    }
}
