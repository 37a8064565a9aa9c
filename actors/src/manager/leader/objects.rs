//! The `Leader`'s messages about objects.

use super::{DoneReply, Leader, ReplyTo};
use actix::prelude::*;
use leasehold_model::StoreMark;
use leasehold_model::leader::Event;
use leasehold_model::problem::ObjectName;

/// An operator retries an object's work that its owner has stopped.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct RetryObject {
    /// The object.
    pub object: ObjectName,
    /// Where the answer goes.
    pub reply: DoneReply,
}

/// An executor offers the mark of its database of objects.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct OfferDatabaseMark {
    /// The mark.
    pub mark: StoreMark,
    /// Where the answer goes.
    pub reply: DoneReply,
}

impl Handler<RetryObject> for Leader {
    type Result = ();
    fn handle(&mut self, RetryObject { object, reply }: RetryObject, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::RetryObject(request, object), ctx);
    }
}

impl Handler<OfferDatabaseMark> for Leader {
    type Result = ();
    fn handle(&mut self, OfferDatabaseMark { mark, reply }: OfferDatabaseMark, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::OfferDatabaseMark(request, mark), ctx);
    }
}
