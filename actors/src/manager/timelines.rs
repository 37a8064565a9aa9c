//! Shares a manager's memory of PostgreSQL's timelines between its leaderships and the other managers.
//!
//! The rules are in `leasehold_model::timeline::memory`. This module holds the memory, and keeps the manager's note in
//! the database up to date.

use crate::clock::SharedClock;
use crate::throttle::Throttle;
use leasehold_model::leader::Leader;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::state::ClusterState;
use leasehold_model::timeline::Timeline;
use leasehold_model::timeline::memory::{KnownTimelines, TimelineMemory};
use leasehold_model::timeline::switchover::{ManagerList, RunId};
use leasehold_model::{Address, ManagerId};
use leasehold_persistence::cluster::Error as StoreError;
use leasehold_persistence::election::ManagerNotes;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The pause between two reads of the notes.
const CALM_PAUSE: Duration = Duration::from_secs(2);
/// The pause after a change of timeline until leases are granted on the new one, and while a leader lacks a note.
const QUICK_PAUSE: Duration = Duration::from_millis(250);
/// The pause after the notes could not be read or written.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// One process's memory of timelines.
pub struct Timelines {
    address: Address,
    clock: SharedClock,
    memory: Mutex<TimelineMemory>,
    granted: watch::Sender<Option<Timeline>>,
    list: watch::Sender<Option<Arc<ManagerList>>>,
    /// Cuts the pause short, because the note may have changed.
    news: Notify,
}

impl Timelines {
    /// The memory of the manager at `address`, which has just started. `clock` is that of its leaders.
    #[must_use]
    pub fn new(address: Address, run: RunId, clock: SharedClock) -> Arc<Self> {
        Arc::new(Self {
            memory: Mutex::new(TimelineMemory::new(address.clone(), run)),
            address,
            clock,
            granted: watch::Sender::new(None),
            list: watch::Sender::new(None),
            news: Notify::new(),
        })
    }

    /// Remembers that leases were granted on `timeline` before this process started.
    pub fn remember(&self, timeline: Timeline) {
        self.change(|memory| memory.remember(timeline));
    }

    /// The latest timeline on which leases were granted.
    #[must_use]
    pub fn granted(&self) -> watch::Receiver<Option<Timeline>> {
        self.granted.subscribe()
    }

    fn change<T>(&self, change: impl FnOnce(&mut TimelineMemory) -> T) -> T {
        let mut memory = self.memory.lock().unwrap_or_else(abort_or_recover);
        let awaited_runs = memory.awaits_runs();
        let result = change(&mut memory);

        if !awaited_runs && memory.awaits_runs() {
            self.news.notify_one();
        }
        if *self.granted.borrow() != memory.granted() {
            self.granted.send_replace(memory.granted());
            self.news.notify_one();
        }
        result
    }

    /// Reads the other managers' notes, and keeps this manager's note current, until the future is dropped.
    pub async fn exchange_notes(self: Arc<Self>, notes: Arc<dyn ManagerNotes>) {
        let mut failures = Throttle::default();
        loop {
            let pause = match self.exchange_once(notes.as_ref()).await {
                Ok(()) if self.awaits_notes() => QUICK_PAUSE,
                Ok(()) => CALM_PAUSE,
                Err(error) => {
                    if let Some(suppressed) = failures.admit(self.clock.now()) {
                        tracing::warn!(%error, suppressed, "the managers' notes on timelines were not exchanged; trying again");
                    }
                    RETRY_PAUSE
                }
            };
            timeout(pause, self.news.notified()).await.ok();
        }
    }

    fn awaits_notes(&self) -> bool {
        self.change(|memory| memory.awaits_grants(self.clock.now()) || memory.awaits_runs())
    }

    async fn exchange_once(&self, notes: &dyn ManagerNotes) -> Result<(), StoreError> {
        let Some(mut list) = notes.list(&self.address).await? else { return Ok(()) };
        let note = self.change(|memory| {
            memory.read(self.clock.now(), &list);
            memory.note()
        });

        let stored = list.notes.insert(self.address.clone(), Some(note.clone())).flatten();
        self.list.send_replace(Some(Arc::new(list)));
        if stored.as_ref() == Some(&note) {
            return Ok(());
        }
        notes.write(&self.address, &note).await
    }

    /// Records that the leadership `manager` takes over `state`. Also returns what that leadership must respect.
    pub(super) fn begin_leading(
        self: Arc<Self>,
        manager: ManagerId,
        state: &ClusterState,
    ) -> (Leading, KnownTimelines) {
        let known = self.change(|memory| memory.begin_leading(self.clock.now(), manager, state));
        self.news.notify_one();
        (Leading { timelines: self, manager }, known)
    }
}

/// A leadership's place in the memory. Until it is dropped, the manager appears on no other timeline.
pub(super) struct Leading {
    timelines: Arc<Timelines>,
    manager: ManagerId,
}

impl Leading {
    /// See [`TimelineMemory::follow`].
    pub fn follow(&self, leader: &Leader) {
        self.timelines.change(|memory| memory.follow(leader));
    }

    /// The lists that are read from now on.
    pub fn lists(&self) -> watch::Receiver<Option<Arc<ManagerList>>> {
        self.timelines.list.subscribe()
    }
}

impl Drop for Leading {
    fn drop(&mut self) {
        self.timelines.change(|memory| memory.stop_leading(self.manager));
        self.timelines.news.notify_one();
    }
}
