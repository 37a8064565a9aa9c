//! What one manager process remembers about timelines, across its leaderships.
//!
//! A database that has gone back to an earlier timeline cannot know that it has. So each manager remembers the latest
//! timeline on which leases were granted, and tells it to the others in its note. It also remembers how far its own
//! last leadership has come, which lets the next leader recognise a [switchover](super::switchover).

use super::switchover::{ManagerList, ManagerNote, PastLeadership, RunId};
use super::{ServerTimeline, Timeline};
use crate::ids::{Address, ManagerId};
use crate::leader::Leader;
use crate::state::ClusterState;
use crate::time::Tick;
use std::time::Duration;

/// For how long after a new timeline has appeared a manager expects a leader to begin granting on it.
const GRANTS_EXPECTED_WITHIN: Duration = Duration::from_secs(120);

/// A manager's first sight of a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Appearance {
    pub server: ServerTimeline,
    pub at: Tick,
}

/// What a leadership inherits from its process. The default is that of a process which has seen no timeline.
#[derive(Debug, Clone, Copy, Default)]
pub struct KnownTimelines {
    pub(crate) granted: Option<Timeline>,
    pub(crate) latest_appearance: Option<Appearance>,
}

/// The memory of one manager process.
#[derive(Debug, Clone, Hash)]
pub struct TimelineMemory {
    address: Address,
    run: RunId,
    /// The latest timeline on which leases were granted.
    granted: Option<Timeline>,
    /// The server that this manager uses.
    appeared_on: Option<ServerTimeline>,
    /// Unlike `appeared_on`, this stays when the manager goes back to an earlier timeline.
    latest_appearance: Option<Appearance>,
    /// The leadership that runs, on the server `appeared_on`.
    leading: Option<ManagerId>,
    /// The last leadership that could grant.
    led: Option<PastLeadership>,
}

impl TimelineMemory {
    /// The memory of a process that has just started.
    #[must_use]
    pub const fn new(address: Address, run: RunId) -> Self {
        Self { address, run, granted: None, appeared_on: None, latest_appearance: None, leading: None, led: None }
    }

    /// The latest timeline on which leases were granted.
    #[must_use]
    pub const fn granted(&self) -> Option<Timeline> {
        self.granted
    }

    /// Remembers that leases were granted on `timeline`. The timeline of another system is forgotten.
    pub fn remember(&mut self, timeline: Timeline) {
        self.granted = Some(match self.granted {
            Some(known) if known.server.system == timeline.server.system => known.merge(timeline),
            Some(_) | None => timeline,
        });
    }

    fn appear(&mut self, now: Tick, server: ServerTimeline) {
        let before = self.appeared_on.replace(server);
        let is_new = before.is_none_or(|before| before != server && !before.is_later_than(server));
        if is_new {
            self.latest_appearance = Some(Appearance { server, at: now });
        }
    }

    /// Records that the leadership `manager` takes over `state`, and returns what that leadership must respect.
    pub fn begin_leading(&mut self, now: Tick, manager: ManagerId, state: &ClusterState) -> KnownTimelines {
        self.leading = Some(manager);
        if let Some(server) = state.server_timeline {
            self.appear(now, server);
        }
        KnownTimelines { granted: self.granted, latest_appearance: self.latest_appearance }
    }

    /// Records how far `leader` has come. Call it before anybody hears of a state that the leader has published.
    pub fn follow(&mut self, leader: &Leader) {
        let Some(timeline) = leader.granting_timeline() else { return };
        if self.leading != Some(leader.manager()) {
            return;
        }
        self.remember(timeline);

        // Until the timeline is stored, the leader moves no shard. And its successor may still need to hear of this
        // process's leadership on the timeline before.
        let state = leader.state();
        if !state.has_stored(&timeline) {
            return;
        }
        let on_this_server = self.led.take().filter(|led| led.server == timeline.server);
        let knew = on_this_server.and_then(|led| led.knew);
        self.led = Some(PastLeadership { server: timeline.server, revision: state.revision, knew });
    }

    /// Records that the leadership `manager` can neither grant nor push any more.
    pub fn stop_leading(&mut self, manager: ManagerId) {
        self.leading.take_if(|leading| *leading == manager);
    }

    /// Learns from the other managers' notes, and appears on their server unless this process leads on another.
    pub fn read(&mut self, now: Tick, list: &ManagerList) {
        for timeline in list.granted() {
            self.remember(timeline);
        }
        if self.leading.is_none() {
            return self.appear(now, list.server);
        }

        if let Some(led) = &mut self.led
            && led.server == list.server
        {
            let mut knew = list.runs();
            knew.insert(self.address.clone(), Some(self.run));
            led.knew = Some(knew);
        }
    }

    /// What this manager tells the others.
    #[must_use]
    pub fn note(&self) -> ManagerNote {
        let led = self.led.clone().filter(|led| Some(led.server) != self.appeared_on);
        ManagerNote { run: self.run, granted: self.granted, appeared_on: self.appeared_on, led }
    }

    /// Whether this manager leads, and has yet to read the run of some manager. Until it has, no switchover can be
    /// proved.
    #[must_use]
    pub fn awaits_runs(&self) -> bool {
        let Some(led) = &self.led else { return false };
        let is_current = self.leading.is_some() && self.appeared_on == Some(led.server);
        is_current && led.knew.as_ref().is_none_or(|knew| knew.values().any(Option::is_none))
    }

    /// Whether this manager is new on its timeline, and has not yet heard that leases are granted there.
    #[must_use]
    pub fn awaits_grants(&self, now: Tick) -> bool {
        let Some(Appearance { server, at }) = self.latest_appearance else { return false };
        now.since(at) < GRANTS_EXPECTED_WITHIN && self.granted.is_some_and(|it| server.is_later_than(it.server))
    }
}
