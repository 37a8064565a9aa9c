//! Which database a cluster keeps its objects in.
//!
//! The database holds a *mark*, a random id. The cluster remembers the first mark that an executor offers, and never
//! changes it. So an executor can tell a database that has lost its objects from that of a new cluster.

use crate::command::Outcome;
use crate::ids::StoreMark;
use crate::records::Record;
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};

/// The mark of the database of objects.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct DatabaseMark {
    mark: StoreMark,
}

impl Record for DatabaseMark {
    type Key = ();
    const TABLE: &'static str = "database_mark";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl ClusterState {
    /// The mark of the cluster's database of objects, once an executor has offered one.
    #[must_use]
    pub fn database_mark(&self) -> Option<StoreMark> {
        self.records.database_mark.get(&()).map(|record| record.mark)
    }

    /// Remembers `mark`, unless the cluster has one.
    pub(crate) fn offer_database_mark(&mut self, mark: StoreMark) -> Outcome {
        if self.database_mark().is_some() {
            return Outcome::Unchanged;
        }
        self.records.database_mark.insert((), DatabaseMark { mark });
        Outcome::Changed
    }
}
