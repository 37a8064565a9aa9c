//! Which `Leader` a handle talks to.
//!
//! A manager that runs alone replaces a failed leadership, and its handles must then switch to the new `Leader`. A
//! request to end the manager is kept here too, because it would otherwise be lost with the failed leader's mailbox.

use super::leader::{Abandon, Leader, LeadershipEnd, Stop};
use super::members::MembersReader;
use super::routing_feed::RoutingFeeds;
use actix::Addr;
use leasehold_model::leader::Published;
use leasehold_model::poison::abort_or_recover;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// What a handle uses of one leadership.
pub(super) struct LeaderAccess {
    pub leader: Addr<Leader>,
    pub members: MembersReader,
    pub feeds: RoutingFeeds,
    published: watch::Receiver<Arc<Published>>,
}

impl LeaderAccess {
    pub fn new(leader: Addr<Leader>, published: watch::Receiver<Arc<Published>>, members: MembersReader) -> Self {
        let feeds = RoutingFeeds::new(published.clone(), members.clone());
        Self { leader, members, feeds, published }
    }

    pub fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published.borrow())
    }
}

/// The newest leadership of a manager.
pub(super) struct CurrentLeader(Mutex<State>);

struct State {
    access: Arc<LeaderAccess>,
    wanted_end: Option<LeadershipEnd>,
}

impl CurrentLeader {
    pub fn new(access: LeaderAccess) -> Self {
        Self(Mutex::new(State { access: Arc::new(access), wanted_end: None }))
    }

    pub fn get(&self) -> Arc<LeaderAccess> {
        Arc::clone(&self.state().access)
    }

    /// Notes that the manager is to end, and returns the leadership to which the caller must send that request.
    pub fn ask_to_end(&self, end: LeadershipEnd) -> Arc<LeaderAccess> {
        let mut state = self.state();
        state.wanted_end.get_or_insert(end);
        Arc::clone(&state.access)
    }

    /// The first end that a handle has asked for.
    pub fn wanted_end(&self) -> Option<LeadershipEnd> {
        self.state().wanted_end.clone()
    }

    /// Makes the handles follow a new leadership. If a handle has asked to end the manager while that leadership was
    /// loading, the leadership ends at once.
    pub fn replace(&self, access: LeaderAccess) {
        let mut state = self.state();
        match &state.wanted_end {
            Some(LeadershipEnd::Stopped) => access.leader.do_send(Stop),
            Some(LeadershipEnd::Lost(why)) => access.leader.do_send(Abandon(why.clone())),
            None => {}
        }
        state.access = Arc::new(access);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }
}
