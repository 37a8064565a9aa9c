//! Passes the managers' notes on timelines to the leader's core.

use super::Leader;
use actix::prelude::*;
use leasehold_model::leader::Event;
use leasehold_model::timeline::switchover::ManagerList;
use std::sync::Arc;
use tokio::sync::watch;

/// Steps the core with each new list, for as long as the leader lives.
pub(super) fn follow(mut lists: watch::Receiver<Option<Arc<ManagerList>>>, ctx: &mut Context<Leader>) {
    let changed = async move { lists.changed().await.map(|()| lists) };
    ctx.spawn(fut::wrap_future(changed).map(|changed, actor: &mut Leader, ctx| {
        let Ok(mut lists) = changed else { return };
        let list = lists.borrow_and_update().clone();
        if let Some(list) = list {
            actor.step(Event::ManagersListed(list), ctx);
        }
        follow(lists, ctx);
    }));
}
