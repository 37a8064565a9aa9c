//! Renews this unit's row, and reads those of the live units.

use super::{STEP, Shared};
use crate::up::secret;
use leasehold_model::contact::{LiveUnit, ROUND, Reading};
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::UnitRow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause of a starting unit after the database has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often the table may fail while the database works. Then the unit goes on without it, and tries seldom.
const MAX_FAILURES: u32 = 3;
const UNUSABLE_PAUSE: Duration = Duration::from_secs(30);
/// Each so many urgent rounds in a row add a step to the pause between them.
const ROUNDS_PER_STEP: u32 = 10;

/// `elects_elsewhere` says that the managers have another store, so that they can work without this database.
pub(super) async fn run(shared: Arc<Shared>, elects_elsewhere: bool) {
    let mut rounds = Rounds { shared, elects_elsewhere, failures: 0, urgent: 0, has_read: false };
    loop {
        let began = Instant::now();
        match rounds.round().await {
            Ok(()) => rounds.await_next(began).await,
            Err(error) => sleep(rounds.pause_after(&error).await).await,
        }
    }
}

struct Rounds {
    shared: Arc<Shared>,
    elects_elsewhere: bool,
    /// Both count rounds in a row.
    failures: u32,
    urgent: u32,
    has_read: bool,
}

impl Rounds {
    async fn round(&mut self) -> Result<(), Error> {
        let corrupt = |what: String| Error::Corrupt { place: "table units".to_owned(), what };
        let note = serde_json::to_string(&self.shared.step(|core, now| core.note(now))).expect("its keys are strings");
        let rows = self.shared.values.renew_unit(&self.shared.id, &note).await?;
        let own = rows.iter().find(|it| *it.id == *self.shared.id);
        let own = own.ok_or_else(|| corrupt("this unit's row was not written".to_owned()))?;
        let reading = Reading { session: own.read_by, time_ms: own.seen_ms };
        let read = |UnitRow { id, note, .. }| Ok(LiveUnit { id: id.into(), note: serde_json::from_str(&note)? });
        let units: serde_json::Result<Vec<_>> = rows.into_iter().map(read).collect();
        let units = units.map_err(|error| corrupt(error.to_string()))?;
        self.shared.step(|core, now| core.read(now, reading, &units));
        (self.failures, self.has_read) = (0, true);
        Ok(())
    }

    async fn await_next(&mut self, began: Instant) {
        sleep((STEP * (1 + self.urgent / ROUNDS_PER_STEP)).min(ROUND)).await;
        self.urgent = self.urgent.saturating_add(1);
        while !self.shared.step(|core, now| core.is_round_urgent(now)) {
            self.urgent = 0;
            if began.elapsed() >= ROUND {
                return;
            }
            sleep(STEP).await;
        }
    }

    /// A role that may not make or use the table must not keep its unit from starting.
    async fn pause_after(&mut self, error: &Error) -> Duration {
        // The manager and the application log the database's failures.
        tracing::debug!(%error, "this unit's row was not renewed");
        let is_starting = self.shared.step(|core, now| {
            core.failed(now);
            core.is_starting()
        });
        let is_unusable =
            (is_starting && self.elects_elsewhere) || self.shared.values.read(secret::VALUE).await.is_ok();
        self.failures = if is_unusable { self.failures.saturating_add(1) } else { 0 };
        if self.failures < MAX_FAILURES {
            return if is_starting { RETRY_PAUSE } else { ROUND };
        }
        if self.failures == MAX_FAILURES {
            tracing::warn!(%error, "the table leasehold.units cannot be used, so an unreachable unit is not kept out");
        }
        self.shared.step(|core, now| core.do_without_rows(now));
        // Each attempt costs a new session. A unit that has used the table must be back soon, to count as live.
        if self.has_read { ROUND } else { UNUSABLE_PAUSE }
    }
}
