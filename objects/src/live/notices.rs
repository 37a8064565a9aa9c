//! What an object tells its instance: the commits of turns, and that its row is in doubt.
//!
//! A turn leaves its notice before it gives the object up. So a save that has the turn has seen all earlier commits.

use super::closing::End;
use super::parts::Changed;
use crate::{Error, lock};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// The most bytes of events that wait for their instance.
const MAX_EVENT_BYTES: usize = 16 << 20;

/// What one commit means for an instance.
#[derive(Default)]
pub(crate) struct News {
    pub events: Vec<Arc<str>>,
    pub changed: Changed,
    pub is_deleted: bool,
}

/// The notices that the instance has not taken yet.
#[derive(Default)]
pub(super) struct Unread {
    pub events: Vec<Arc<str>>,
    event_bytes: usize,
    pub changed: Changed,
    /// Why the instance must end, after those events.
    pub end: Option<End>,
}

#[derive(Default)]
pub(crate) struct Notices {
    unread: Mutex<Unread>,
    arrived: Notify,
}

impl Notices {
    pub fn committed(&self, news: &News) {
        let mut unread = lock(&self.unread);
        if unread.end.is_some() {
            return;
        }

        unread.changed.add(&news.changed);
        unread.events.extend(news.events.iter().cloned());
        unread.event_bytes += news.events.iter().map(|it| it.len()).sum::<usize>();
        if news.is_deleted {
            unread.end = Some(End::deleted());
        } else if unread.event_bytes > MAX_EVENT_BYTES {
            unread.end = Some(End::of(Error::Overloaded("the instance cannot keep up with its events".to_owned())));
        }
        self.arrived.notify_one();
    }

    /// The database may have another row than the one that the instance knows.
    pub fn row_dropped(&self) {
        lock(&self.unread).end.get_or_insert_with(End::rewound);
        self.arrived.notify_one();
    }

    pub(super) async fn wait(&self) {
        self.arrived.notified().await;
    }

    /// Takes the events and the parts. An end stays, so that every later caller finds it too.
    pub(super) fn take(&self) -> Unread {
        let mut unread = lock(&self.unread);
        let rest = Unread { end: unread.end.clone(), ..Unread::default() };
        std::mem::replace(&mut unread, rest)
    }
}
