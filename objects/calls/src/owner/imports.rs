//! Stores an object that an operator imports, in the place of the one that the operator has seen.

use super::Owner;
use crate::Calls;
use crate::import::{Import, Part, PartContent, Unstaged};
use crate::wire::CLOCK_MARGIN;
use leasehold_objects_storage::entries::Place;
use leasehold_objects_storage::whole::{self, Entry, Head, Stage, TEXTS};
use leasehold_objects_storage::{Change, Commit, Draft, Error, ObjectId, Row, unix_ms};
use leasehold_shards::Lease;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::time::Instant;

/// Refuses a stage that the database may be removing.
fn check_expiry(stage: Stage) -> Result<(), Error> {
    if unix_ms(SystemTime::now() + 2 * CLOCK_MARGIN) > stage.expires {
        return Err(Error::InvalidState("its parts have expired, because its import has taken hours".to_owned()));
    }
    Ok(())
}

fn damaged(why: serde_json::Error) -> Error {
    Error::InvalidField(format!("import: {why}"))
}

/// How an import has ended in its object's turn.
pub(super) struct Tried {
    /// The object's row before the import.
    pub row: Row,
    /// The result of [`Owner::replace`].
    pub replaced: Result<Option<Row>, Error>,
}

impl Owner {
    pub(super) async fn stage(&self, lease: &Lease, Part { stage, number, content }: Part) -> Result<(), Error> {
        check_expiry(stage)?;
        let entries = match content {
            PartContent::Entries(entries) => {
                entries.iter().try_for_each(whole::check_entry)?;
                entries
            }
            PartContent::Text(text) => {
                let place = Place::key(&format!("{number:010}"));
                let value = serde_json::Value::from(&*text).to_string().into();
                [Entry { name: TEXTS.into(), place, value }].into()
            }
        };
        self.storage.stage(lease, stage, number, &entries).await
    }

    /// Tries to store the imported object. Call it in the object's turn. It fails only if the row cannot be loaded.
    pub(super) async fn try_import(
        &self,
        calls: &Calls,
        lease: &Lease,
        id: &ObjectId,
        import: &Import,
        deadline: Instant,
    ) -> Result<Tried, Error> {
        // All attempts of a staged import have the same receipt. So a repeat must see the row before it commits.
        if !import.expected.is_absent() || import.staged.is_some() {
            let row = self.storage.load(lease, id, deadline).await?;
            let replaced = self.replace(calls, lease, (id, &row), import, deadline).await;
            return Ok(Tried { row, replaced });
        }

        // The commit that creates an object also checks that it has no row. So the row is loaded only after a refusal.
        let absent = self.storage.absent_row(lease);
        let refusal = match self.replace(calls, lease, (id, &absent), import, deadline).await {
            replaced @ (Ok(_) | Err(Error::OutcomeUnknown(_))) => return Ok(Tried { row: absent, replaced }),
            Err(refusal) => refusal,
        };

        // If the load fails too, the refusal tells the operator more.
        let Ok(row) = self.storage.load(lease, id, deadline).await else { return Err(refusal) };
        let replaced = if import.expected.fits(&row) { Err(refusal) } else { Ok(None) };
        Ok(Tried { row, replaced })
    }

    /// Replaces `row` by the imported object, and returns the new row. `None` if `row` is not the one that the operator
    /// has seen (X8).
    async fn replace(
        &self,
        calls: &Calls,
        lease: &Lease,
        (id, row): (&ObjectId, &Row),
        import: &Import,
        deadline: Instant,
    ) -> Result<Option<Row>, Error> {
        if !import.expected.fits(row) {
            return Ok(None);
        }

        let texts = self.staged_texts(lease, import).await?;
        let mut text = String::new();
        for piece in &texts {
            text += &serde_json::from_str::<String>(&piece.value).map_err(damaged)?;
        }
        text += &import.text;
        let Unstaged { version, state, alarm, logs, timers, entries } = serde_json::from_str(&text).map_err(damaged)?;

        let state = state.encoded()?.ok_or_else(|| Error::InvalidField("state: it is missing".to_owned()))?;
        let head = Head { id: id.clone(), version, changed: None, state, alarm, logs, entries: None };
        whole::check_head(&head)?;
        timers.iter().try_for_each(|timer| whole::check_timer(id, timer))?;
        entries.iter().try_for_each(whole::check_entry)?;

        // Neither the version nor the number of a log goes back.
        let Head { state, mut logs, .. } = head;
        let version = version.max(row.version + 1);
        for (name, used) in &row.logs {
            let last = logs.entry(Arc::clone(name)).or_default();
            *last = (*last).max(*used);
        }

        let mut effects = self.effects_of(Draft::default())?;
        if let Some((stage, _)) = import.staged {
            effects.receipt = stage.life;
        }
        whole::add_timers(&mut effects, &timers)?;
        whole::add_entries(&mut effects, &logs, entries, texts);

        let commit = Commit {
            base: row.stamp,
            effects: Some(Arc::new(effects)),
            tables: self.derived_rows(id, &state, deadline).await?.map(Arc::new),
            ..Commit::new(id.clone(), row.version, Change::Replace { state, alarm, version })
        };
        let stamp = calls.commit(lease, &commit, deadline).await?;

        if row.version > 0 {
            // This line is the only record of the command. A holder logs nothing below a warning by default.
            tracing::warn!(kind = &*id.kind, key = &*id.key, "an operator has replaced an object");
        }
        Ok(Some(Row { stamp, ..commit.applied_to(row) }))
    }

    /// The staged pieces of the import's text. Fails unless the stage has all its parts.
    async fn staged_texts(&self, lease: &Lease, import: &Import) -> Result<Vec<Entry>, Error> {
        let Some((stage, parts)) = import.staged else { return Ok(Vec::new()) };
        check_expiry(stage)?;

        let staged = self.storage.staged(lease, stage).await?;
        if staged.parts != u64::from(parts) {
            let why = format!("the database has {} of its {parts} parts, as after a failover; try again", staged.parts);
            return Err(Error::InvalidState(why));
        }
        Ok(staged.texts)
    }
}
