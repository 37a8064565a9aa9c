//! Keyed records: the part of the cluster state that quotas and membership keep beside shards and executors.
//!
//! A command changes a typed [`Table`] of its draft. The difference from the committed state becomes [`RecordChanges`],
//! which a store writes in the same compare-and-swap as the rest. Stores see only keys and JSON text.
//!
//! The records of one write are stored all or none, however many they are.
//!
//! Records are not always atomic with the executors and shards of the same write, because a store may write those
//! separately. An older manager, which ignores records, also adds and removes executors without changing any record.
//!
//! That changes once a store holds a record that [excludes older managers](Record::EXCLUDES_OLDER_MANAGERS). From then
//! on, a write with records is atomic as a whole, including its executors and shards.

mod table;

pub use table::Table;

use crate::database_mark::DatabaseMark;
use crate::departures::{Forgotten, LifeDrain};
use crate::ids::ExecutorId;
use crate::quota::Ledger;
use crate::reachability::Probing;
use crate::state::ClusterState;
use crate::steering::{Parked, Pause, Pin};
use crate::timeline::switchover::Fork;
use crate::timeline::{Era, StoredTimeline};
use crate::witness::WitnessedLease;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

/// The value type of a [`Table`]. It is stored as JSON under the key `TABLE/KEY`.
pub trait Record: Clone + Debug + Eq + Hash + Serialize + DeserializeOwned {
    /// What names one record.
    type Key: RecordKey;
    /// The stored name of the table. It has no `/`.
    const TABLE: &'static str;
    /// Whether a manager that knows no records must refuse a store that has held one of these.
    const EXCLUDES_OLDER_MANAGERS: bool;
}

/// The key of a record, and its stored form.
pub trait RecordKey: Clone + Debug + Ord + Hash {
    /// The stored form. It must contain no NUL. A key that is the first half of a pair must also contain no `/`.
    fn to_text(&self) -> String;
    /// Reads the stored form.
    fn from_text(text: &str) -> Option<Self>;
}

impl RecordKey for ExecutorId {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl<A: RecordKey, B: RecordKey> RecordKey for (A, B) {
    fn to_text(&self) -> String {
        format!("{}/{}", self.0.to_text(), self.1.to_text())
    }

    fn from_text(text: &str) -> Option<Self> {
        let (first, second) = text.split_once('/')?;
        Some((A::from_text(first)?, B::from_text(second)?))
    }
}

/// What one write changes of the records. No key appears twice.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct RecordChanges {
    /// New and changed records: key and JSON text.
    pub put: Vec<(String, String)>,
    /// The keys of deleted records.
    pub delete: Vec<String>,
    /// From this write on, a manager that knows no records must refuse the store.
    pub excludes_older_managers: bool,
}

impl RecordChanges {
    /// How many records are put or deleted.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.put.len() + self.delete.len()
    }

    /// Whether no record changes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Applies the changes to records that are kept in a map.
    pub fn apply_to(&self, records: &mut BTreeMap<String, String>) {
        records.extend(self.put.iter().cloned());
        for key in &self.delete {
            records.remove(key);
        }
    }

    /// Adds what differs between two versions of a table.
    ///
    /// # Panics
    /// When the record's type has no JSON form.
    pub fn add<R: Record>(&mut self, before: &Table<R>, after: &Table<R>) {
        for (key, _, record) in after.changes_since(before) {
            let key = stored_key::<R>(key);
            match record {
                Some(record) => self.put.push((key, serde_json::to_string(record).expect("a record has a JSON form"))),
                None => self.delete.push(key),
            }
            self.excludes_older_managers |= R::EXCLUDES_OLDER_MANAGERS;
        }
    }
}

fn stored_key<R: Record>(key: &R::Key) -> String {
    format!("{}/{}", R::TABLE, key.to_text())
}

/// A stored record that cannot be read, or that is inconsistent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("record {key}: {what}")]
pub struct DamagedRecord {
    /// Its stored key.
    pub key: String,
    /// What is wrong with it.
    pub what: String,
}

impl DamagedRecord {
    /// Names the record of table `R` at `key`.
    pub fn at<R: Record>(key: &R::Key, what: impl Into<String>) -> Self {
        Self { key: stored_key::<R>(key), what: what.into() }
    }
}

impl<R: Record> Table<R> {
    /// Takes this table's records out of `stored`.
    ///
    /// # Errors
    /// The first record whose key or value cannot be read.
    pub fn load(stored: &mut BTreeMap<String, String>) -> Result<Self, DamagedRecord> {
        let mut table = Self::default();

        // `0` is the character after `/`, so this range has exactly the keys that begin with `TABLE/`.
        let keys = format!("{}/", R::TABLE)..format!("{}0", R::TABLE);
        for (key, value) in stored.extract_if(keys, |_, _| true) {
            let damaged = |what: String| DamagedRecord { key: key.clone(), what };

            // Reject a key that is not spelled exactly as `to_text` spells it. Writes use that spelling, so they could
            // never change or delete such a record.
            let text = &key[R::TABLE.len() + 1..];
            let typed_key = R::Key::from_text(text).filter(|typed_key| typed_key.to_text() == text);
            let typed_key = typed_key.ok_or_else(|| damaged("the key is not valid".into()))?;

            let record = serde_json::from_str(&value).map_err(|error| damaged(error.to_string()))?;
            table.insert(typed_key, record);
        }
        Ok(table)
    }
}

/// All records of a cluster. A copy shares them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct Records {
    pub(crate) quotas: Ledger,
    pub(crate) witnessed_leases: Table<WitnessedLease>,
    pub(crate) timeline: Table<StoredTimeline>,
    pub(crate) era: Table<Era>,
    pub(crate) fork: Table<Fork>,
    pub(crate) life_drains: Table<LifeDrain>,
    pub(crate) forgotten: Table<Forgotten>,
    pub(crate) probing: Table<Probing>,
    pub(crate) pins: Table<Pin>,
    pub(crate) pauses: Table<Pause>,
    pub(crate) parked: Table<Parked>,
    pub(crate) database_mark: Table<DatabaseMark>,
    /// Records of tables that only a newer manager knows. They stay as they are.
    unknown: Arc<BTreeMap<String, String>>,
    pub(crate) members: crate::membership::Members,
}

impl ClusterState {
    /// The same state with the records that were stored beside its rows: keys and JSON text, in any order.
    ///
    /// # Errors
    /// The first damaged record.
    pub fn with_records(mut self, stored: impl IntoIterator<Item = (String, String)>) -> Result<Self, DamagedRecord> {
        let stored: &mut BTreeMap<String, String> = &mut stored.into_iter().collect();
        self.records.quotas = Ledger::load(stored, &self)?;
        self.records.witnessed_leases = Table::load(stored)?;
        self.records.timeline = Table::load(stored)?;
        self.records.era = Table::load(stored)?;
        self.records.fork = Table::load(stored)?;
        self.records.life_drains = Table::load(stored)?;
        self.records.forgotten = Table::load(stored)?;
        self.records.probing = Table::load(stored)?;
        self.records.pins = Table::load(stored)?;
        self.records.pauses = Table::load(stored)?;
        self.records.parked = Table::load(stored)?;
        self.records.database_mark = Table::load(stored)?;
        self.records.members = crate::membership::Members::load(stored)?;

        // Each table has taken its records out of `stored`. The rest belong to tables of a newer manager.
        self.records.unknown = Arc::new(std::mem::take(stored));
        Ok(self)
    }

    /// Every record, as a store keeps it.
    #[must_use]
    pub fn stored_records(&self) -> BTreeMap<String, String> {
        let mut stored = BTreeMap::clone(&self.records.unknown);
        self.records.changes_since(&Records::default()).apply_to(&mut stored);
        stored
    }

    /// The changes that turn the records of `before` into those of this state.
    #[must_use]
    pub fn record_changes_since(&self, before: &Self) -> RecordChanges {
        self.records.changes_since(&before.records)
    }
}

impl Records {
    fn changes_since(&self, before: &Self) -> RecordChanges {
        let mut changes = RecordChanges::default();
        self.quotas.add_changes(&before.quotas, &mut changes);
        changes.add(&before.witnessed_leases, &self.witnessed_leases);
        changes.add(&before.timeline, &self.timeline);
        changes.add(&before.era, &self.era);
        changes.add(&before.fork, &self.fork);
        changes.add(&before.life_drains, &self.life_drains);
        changes.add(&before.forgotten, &self.forgotten);
        changes.add(&before.probing, &self.probing);
        changes.add(&before.pins, &self.pins);
        changes.add(&before.pauses, &self.pauses);
        changes.add(&before.parked, &self.parked);
        changes.add(&before.database_mark, &self.database_mark);
        changes.add(&before.members.gateways, &self.members.gateways);
        changes.add(&before.members.tunnels, &self.members.tunnels);

        changes
    }
}
