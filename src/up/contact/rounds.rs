//! Exchanges notes with the other units through the table `leasehold.units`.
//!
//! A *round* is one statement that writes this unit's note into its row and returns the rows of all live units. A unit is
//! *live* while it keeps renewing its row. Rounds are [`ROUND`] apart. The next one comes sooner if the core calls it
//! *urgent*: a note has changed, or this unit or one of its copies is starting and waits for a verdict.
//!
//! The rows also decide the [`Waiver`].
//!
//! Rounds are also the probe of the link to the database. Some networks lose only large packets, so some rounds are
//! *large*: they carry padding both ways.

use super::{STEP, Shared, padding};
use crate::up::secret;
use leasehold_model::contact::{LiveUnit, ROUND, Reading, Waiver};
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::UnitRow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause after a failed round, while the unit is still starting.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A round can fail although the database works, for example if the role may not use the table. After this many such
/// failures in a row, the unit goes on without the table.
const MAX_TABLE_FAILURES: u32 = 3;
/// The pause between rounds of a unit that has given up on the table without ever having read it.
const UNUSABLE_PAUSE: Duration = Duration::from_secs(30);
/// Each time that this many urgent rounds have run in a row, the pause between them grows by one [`STEP`].
const ROUNDS_PER_STEP: u32 = 10;
/// Rounds are large once the last large one has succeeded this long ago. Padding every round would cost several
/// gigabytes a month, which hosted databases charge for.
const LARGE_EVERY: Duration = Duration::from_secs(10);

/// Runs rounds until the task is aborted.
pub(super) async fn run(shared: Arc<Shared>, managers_have_other_store: bool) {
    let mut rounds = Rounds {
        shared,
        managers_have_other_store,
        table_failures: 0,
        urgent_rounds: 0,
        large_at: None,
        waiver: Waiver::default(),
    };
    loop {
        let began = Instant::now();
        match rounds.exchange_notes().await {
            Ok(()) => rounds.wait_for_next(began).await,
            Err(error) => {
                let pause = rounds.handle_failure(&error).await;
                sleep(pause).await;
            }
        }
    }
}

struct Rounds {
    shared: Arc<Shared>,
    /// Whether the managers keep their state elsewhere, so that the cluster can work without this database.
    managers_have_other_store: bool,
    /// The failed rounds in a row that count towards [`MAX_TABLE_FAILURES`].
    table_failures: u32,
    /// The urgent rounds in a row.
    urgent_rounds: u32,
    /// When the last large round succeeded. The first round is large, so this is `None` until any has succeeded.
    large_at: Option<Instant>,
    waiver: Waiver,
}

impl Rounds {
    /// Runs one round: writes this unit's note, and gives the core the notes of all live units.
    async fn exchange_notes(&mut self) -> Result<(), Error> {
        let corrupt = |what: String| Error::Corrupt { place: "table units".to_owned(), what };

        let mut own_note = self.shared.with_core(|core, now| core.note(now));
        own_note.is_protected = !self.shared.statuses.get().is_some_and(|all| all.any(|it| it.has_old_library));
        let own_note = serde_json::to_string(&own_note).expect("its keys are strings");
        let is_large = self.large_at.is_none_or(|at| at.elapsed() >= LARGE_EVERY);
        let padding = if is_large { padding() } else { Vec::new() };
        let began = Instant::now();
        let rows = self.shared.values.renew_unit(&self.shared.id, &own_note, &padding).await?;

        // The row that was just written shows the database's clock, and which session has answered.
        let Some(own_row) = rows.iter().find(|row| *row.id == *self.shared.id) else {
            return Err(corrupt("this unit's row was not written".to_owned()));
        };
        let reading = Reading { session: own_row.read_by, time_ms: own_row.seen_ms, took: began.elapsed() };

        let mut units = Vec::new();
        for UnitRow { id, note, .. } in rows {
            let note = serde_json::from_str(&note).map_err(|error| corrupt(error.to_string()))?;
            units.push(LiveUnit { id: id.into(), note });
        }
        let is_waived = self.shared.with_core(|core, now| {
            core.read(now, reading, &units);
            self.waiver.read(now, units.iter().map(|unit| &*unit.note))
        });
        if let Err(failure) = self.shared.files.waive(is_waived) {
            tracing::error!("{failure}");
        }

        self.table_failures = 0;
        if is_large {
            self.large_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Waits until the next round is urgent, or until [`ROUND`] has passed since the last one `began`.
    async fn wait_for_next(&mut self, began: Instant) {
        // Even an urgent round waits a little, and longer the more of them have come in a row.
        let shortest_pause = STEP * (1 + self.urgent_rounds / ROUNDS_PER_STEP);
        sleep(shortest_pause.min(ROUND)).await;
        self.urgent_rounds = self.urgent_rounds.saturating_add(1);

        while !self.shared.with_core(|core, now| core.is_round_urgent(now)) {
            self.urgent_rounds = 0;
            if began.elapsed() >= ROUND {
                return;
            }
            sleep(STEP).await;
        }
    }

    /// Tells the core that a round has failed, and returns the pause before the next one.
    ///
    /// If only the table fails, the unit soon goes on without it. A database role that may not create or use the table must
    /// not keep its unit from starting.
    async fn handle_failure(&mut self, error: &Error) -> Duration {
        // The debug level is enough, because the manager and the application log the database's failures.
        tracing::debug!(%error, "this unit's row was not renewed");
        let is_starting = self.shared.with_core(|core, now| {
            core.failed(now);
            self.waiver.failed(now);
            core.is_starting()
        });

        // The table is at fault if the database answers other statements. Skip those if the unit is starting and the
        // managers use another store. Such a unit can start without this database, so any failure counts.
        let can_start_without_database = is_starting && self.managers_have_other_store;
        if can_start_without_database || self.database_answers().await {
            self.table_failures = self.table_failures.saturating_add(1);
        } else {
            self.table_failures = 0;
        }
        if self.table_failures < MAX_TABLE_FAILURES {
            return if is_starting { RETRY_PAUSE } else { ROUND };
        }

        if self.table_failures == MAX_TABLE_FAILURES {
            tracing::warn!(%error, "the table leasehold.units cannot be used, so an unreachable unit is not kept out");
        }
        self.shared.with_core(|core, now| core.do_without_rows(now));

        // Each attempt costs a new database session, so a unit that has never read the table tries seldom. A unit that has
        // read it must renew its row soon, or the others no longer count it as live.
        if self.large_at.is_some() { ROUND } else { UNUSABLE_PAUSE }
    }

    /// Whether the database answers a large statement, and a read of another table.
    async fn database_answers(&self) -> bool {
        let values = &self.shared.values;
        values.echo(&padding()).await.is_ok() && values.read(secret::VALUE).await.is_ok()
    }
}
