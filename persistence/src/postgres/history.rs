//! Keeps the pooled sessions of a store on one server, and off a former primary.
//!
//! After a failover, a former primary may still accept writes. Each grant of a lease names the timeline on which the
//! leader made it, so a store can refuse a server whose timeline is earlier.

use super::backend::Backend;
use super::primary::Primary;
use super::{Failed, Session, timeline};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::timeline::Timeline;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct History {
    /// A receiver for the timeline of this process's latest grant, and the era that `granted` last saw in it.
    grants: Mutex<Option<(watch::Receiver<Option<Timeline>>, u32)>>,
    /// [`Backend::started`] of the newest session.
    newest: AtomicI64,
}

impl History {
    pub fn follow(&self, grants: watch::Receiver<Option<Timeline>>) {
        *self.grants.lock().unwrap_or_else(abort_or_recover) = Some((grants, 0));
    }

    /// The timeline of the last grant.
    ///
    /// The *era* rises when an operator accepts an earlier timeline. The server with the later timeline, which
    /// `primary` remembers, has then been abandoned. So a new era makes `primary` forget that server.
    pub(super) fn granted(&self, primary: &Primary) -> Option<Timeline> {
        let mut grants = self.grants.lock().unwrap_or_else(abort_or_recover);
        let (grants, last_era) = grants.as_mut()?;
        let granted = (*grants.borrow())?;
        if granted.era > *last_era {
            primary.forget();
        }
        *last_era = granted.era;
        Some(granted)
    }

    /// Notes the server of a new session. The host's name may lead to another server now, while the former server still
    /// answers the older sessions.
    pub(super) fn note_new_session(&self, backend: Backend) {
        self.newest.store(backend.started, Ordering::Relaxed);
    }

    pub(super) fn is_on_newest_server(&self, backend: Backend) -> bool {
        self.newest.load(Ordering::Relaxed) == backend.started
    }
}

/// Fails if `session` is on an earlier timeline than `granted`.
///
/// Timelines are compared only within one system, which is a primary with its replicas. A server of another system, or
/// of an unknown one, passes.
pub(super) async fn check(session: &mut Session, granted: Option<Timeline>, limit: Duration) -> Result<(), Failed> {
    let Some(Timeline { server: granted, .. }) = granted else { return Ok(()) };
    if granted.number <= 1 || granted.system == 0 {
        return Ok(());
    }

    let Session { connection, endpoint, .. } = session;
    let Some(own) = timeline::read(connection, limit).await? else { return Ok(()) };
    if own >= granted.number || timeline::read_system(connection, limit).await? != Some(granted.system) {
        return Ok(());
    }

    let why = format!(
        "{endpoint} is a former primary: it is on timeline {own}, and leases were granted on timeline {}",
        granted.number
    );
    Err(Failed::NoPrimary { reasons: vec![why], cause: None, is_one_silent: false })
}
