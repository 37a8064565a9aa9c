//! Remembers which of the user's tables cannot be written.

use super::{Table, TableFault, TableName, Trouble};
use crate::lock;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// A fault that nobody has met for this long is forgotten. Only a commit can show that a trigger works again.
const KEPT_FOR: Duration = Duration::from_secs(60);

struct Known {
    fault: TableFault,
    first_met: Instant,
    last_met: Instant,
}

/// The latest fault of each table, unless a write has succeeded since.
#[derive(Default)]
pub(super) struct Faults(Mutex<HashMap<TableName, Known>>);

impl Faults {
    pub fn note(&self, fault: &TableFault) {
        let now = Instant::now();
        let first_met = self.of(&fault.table).map_or(now, |(_, age)| now - age);
        lock(&self.0).insert(fault.table.clone(), Known { fault: fault.clone(), first_met, last_met: now });
    }

    pub fn note_success(&self, tables: &[Arc<Table>]) {
        let mut faults = lock(&self.0);
        for table in tables {
            faults.remove(&table.name);
        }
    }

    /// A check writes no row, so it says nothing of the faults that only rows cause.
    pub fn note_passed_check(&self, table: &TableName) {
        let mut faults = lock(&self.0);
        if faults.get(table).is_some_and(|it| matches!(it.fault.trouble, Trouble::Unusable | Trouble::Locked)) {
            faults.remove(table);
        }
    }

    /// The fault of `table`, and for how long that has failed.
    pub fn of(&self, table: &TableName) -> Option<(TableFault, Duration)> {
        let faults = lock(&self.0);
        let known = faults.get(table).filter(|it| it.last_met.elapsed() < KEPT_FOR)?;
        Some((known.fault.clone(), known.first_met.elapsed()))
    }

    pub fn of_any(&self, tables: &[Arc<Table>]) -> Option<TableFault> {
        tables.iter().find_map(|table| self.of(&table.name)).map(|(fault, _)| fault)
    }
}
