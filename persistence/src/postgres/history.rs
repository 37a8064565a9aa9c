//! Keeps the pooled sessions of a store on one server, and off those that leases have left behind (K13).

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
    /// The grants of this process, and the era of the last one that was read.
    grants: Mutex<Option<(watch::Receiver<Option<Timeline>>, u32)>>,
    /// [`Backend::started`] of the newest session.
    newest: AtomicI64,
}

impl History {
    pub fn follow(&self, grants: watch::Receiver<Option<Timeline>>) {
        *self.grants.lock().unwrap_or_else(abort_or_recover) = Some((grants, 0));
    }

    /// The timeline of the last grant. With a new era, an operator has given up the server that `primary` remembers.
    pub(super) fn granted(&self, primary: &Primary) -> Option<Timeline> {
        let mut grants = self.grants.lock().unwrap_or_else(abort_or_recover);
        let (grants, era) = grants.as_mut()?;
        let granted = (*grants.borrow())?;
        if std::mem::replace(era, granted.era) < granted.era {
            primary.forget();
        }
        Some(granted)
    }

    /// A name may lead to another server now, while the former one still answers the older sessions.
    pub(super) fn note_new_session(&self, backend: Backend) {
        self.newest.store(backend.started, Ordering::Relaxed);
    }

    pub(super) fn is_on_newest_server(&self, backend: Backend) -> bool {
        self.newest.load(Ordering::Relaxed) == backend.started
    }
}

/// Fails if `session` is on an earlier timeline than `granted`. A system that is another, or is not known, is not compared.
pub(super) async fn check(session: &mut Session, granted: Option<Timeline>, limit: Duration) -> Result<(), Failed> {
    let Some(Timeline { server: granted, .. }) = granted.filter(|it| it.server.number > 1 && it.server.system != 0)
    else {
        return Ok(());
    };
    let Session { connection, endpoint, .. } = session;
    match timeline::read(connection, limit).await? {
        Some(own)
            if own < granted.number && timeline::read_system(connection, limit).await? == Some(granted.system) =>
        {
            Err(Failed::NoPrimary(
                vec![format!(
                    "{endpoint} is a former primary: it is on timeline {own}, and leases were granted on timeline {}",
                    granted.number
                )],
                None,
            ))
        }
        Some(_) | None => Ok(()),
    }
}
