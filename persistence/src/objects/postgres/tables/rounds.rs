//! Divides the steps of a batch into *rounds*, each of which is one statement.
//!
//! The first round has the first step of each commit, the second round the second, and so on. A hot key would thus need
//! a statement for each call. So a step joins the one before it if nothing could tell the difference: no trigger sees
//! the earlier rows, and no constraint could refuse them where it accepts the later ones.

use super::describe::Described;
use super::statement::Parameters;
use crate::objects::tables::column_type::Cell;
use crate::objects::tables::shape::Converted;
use crate::objects::tables::{RowError, Rows};
use crate::objects::{Commit, Write};
use std::sync::Arc;

/// The tables of one batch.
pub(super) struct Tables(pub Vec<Arc<Described>>);

/// The parameters of one statement: those of each of [`Tables`].
pub(super) type Round = Vec<Parameters>;

/// One commit's rows in each of [`Tables`].
type Step = Vec<Option<Converted>>;

pub(super) fn steps(commit: &Commit) -> &[Vec<Rows>] {
    commit.tables.as_ref().map_or(&[], |changes| &changes.steps)
}

impl Tables {
    pub fn no_rows(&self) -> Round {
        self.0.iter().map(|table| Parameters::new(&table.shape)).collect()
    }

    pub fn rounds(&self, writes: &[&Write]) -> Result<Vec<Round>, RowError> {
        let mut rounds = Vec::new();
        for (_, commit) in writes {
            for (number, step) in self.joined_steps(commit)?.into_iter().enumerate() {
                if number == rounds.len() {
                    rounds.push(self.no_rows());
                }
                for (parameters, rows) in rounds[number].iter_mut().zip(step) {
                    parameters.add(&rows.unwrap_or_default());
                }
            }
        }
        Ok(rounds)
    }

    fn joined_steps(&self, commit: &Commit) -> Result<Vec<Step>, RowError> {
        let mut joined = Vec::<Step>::new();
        for given in steps(commit) {
            let mut step = Step::new();
            for table in &self.0 {
                let rows = given.iter().find(|rows| rows.table == table.shape.table);
                step.push(rows.map(|rows| table.shape.convert(&commit.id.key, rows)).transpose()?);
            }

            match joined.last_mut() {
                Some(earlier) if self.may_join(earlier, &step) => self.join(earlier, step),
                Some(_) | None => joined.push(step),
            }
        }
        Ok(joined)
    }

    fn may_join(&self, earlier: &Step, later: &Step) -> bool {
        // The parent of an earlier row might be inserted only by the later step.
        let takes_inserts = |name| self.0.iter().any(|it| !it.shape.table.is_derived() && it.shape.table.name == name);
        if self.0.iter().any(|table| table.has_triggers || table.parents.iter().cloned().any(takes_inserts)) {
            return false;
        }

        self.0.iter().zip(earlier).zip(later).all(|((table, earlier), later)| match (earlier, later) {
            _ if !table.shape.table.is_derived() => true,
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(earlier), Some(later)) => differs_only_in_free_cells(table, earlier, later),
        })
    }

    fn join(&self, earlier: &mut Step, later: Step) {
        for ((table, earlier), later) in self.0.iter().zip(earlier).zip(later) {
            match later {
                Some(rows) if table.shape.table.is_derived() => *earlier = Some(rows),
                Some(rows) => earlier.get_or_insert_default().written.extend(rows.written),
                None => {}
            }
        }
    }
}

/// Whether the database accepts the `earlier` rows of a derived table if it accepts the `later` ones.
fn differs_only_in_free_cells(table: &Described, earlier: &Converted, later: &Converted) -> bool {
    let is_harmless =
        |((earlier, later), is_free): ((&Cell, &Cell), &bool)| earlier == later || (*is_free && *earlier != Cell::Null);
    let mut rows = earlier.written.iter().zip(&later.written);

    earlier.untouched == later.untouched
        && earlier.written.len() == later.written.len()
        && rows.all(|(earlier, later)| earlier.iter().zip(later).zip(&table.are_free).all(is_harmless))
}
