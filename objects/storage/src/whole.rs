//! Checks the pieces of an object that is imported, stages them, and turns them into the effects of a commit.

use crate::draft::{NewOutput, Outgoing, TaskId, random_id};
use crate::entries::{Collection, EntryChanges, Logs, Place};
use crate::limits::{self, MAX_KEY_BYTES, MAX_LOGS, MAX_STATE_BYTES, MAX_VALUE_BYTES};
use crate::{Encoded, Error, ObjectId, Row, Stamp, Storage, StoreError};
use leasehold_persistence::objects::effects::Effects;
use leasehold_persistence::objects::outputs;
pub use leasehold_persistence::objects::whole::{Content, Entry, Head, Piece, Stage, Staged, TEXTS, Timer};
use leasehold_shards::Lease;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The timers and tasks of one imported object. One commit stores them all.
pub const MAX_TIMERS: usize = 100_000;
/// The total size of their arguments.
pub const MAX_TIMER_BYTES: usize = 16 << 20;
/// The highest version, and the highest number in a log. JavaScript counts exactly up to twice this.
const MAX_NUMBER: u64 = 1 << 52;

/// Checks the row of an object.
pub fn check_head(head: &Head) -> Result<(), Error> {
    limits::check_keys(&head.id, None)?;
    limits::check_count("version", head.version, MAX_NUMBER)?;
    match &head.state {
        Encoded::Json(text) => limits::check_json("state", text, MAX_STATE_BYTES),
        Encoded::Bytes(bytes) => limits::check_size("bytes", bytes.len(), MAX_STATE_BYTES),
    }
    .map_err(Error::InvalidState)?;
    if let Some(at) = head.alarm {
        limits::check_time("alarm", at)?;
    }
    check_logs(&head.logs)
}

/// Checks the last numbers of an object's logs.
pub fn check_logs(logs: &Logs) -> Result<(), Error> {
    if logs.len() > MAX_LOGS {
        return Err(Error::InvalidField(format!("logs: an object may have {MAX_LOGS}")));
    }
    for (name, last) in logs {
        limits::check_name("logs", name)?;
        if *last > MAX_NUMBER {
            return Err(Error::InvalidField(format!("logs: {name} ends at {last}; the limit is {MAX_NUMBER}")));
        }
    }
    Ok(())
}

/// Checks an entry.
pub fn check_entry(entry: &Entry) -> Result<(), Error> {
    if let Some(number) = entry.place.as_number() {
        limits::check_name("log", &entry.name)?;
        limits::check_count("number", number, MAX_NUMBER)?;
    } else {
        limits::check_name("map", &entry.name)?;
        limits::check_text("entry_key", entry.place.as_key().unwrap_or_default(), MAX_KEY_BYTES)?;
    }
    limits::check_json("value", &entry.value, MAX_VALUE_BYTES).map_err(Error::InvalidState)
}

/// Checks a timer or a task of `sender`.
pub fn check_timer(sender: &ObjectId, timer: &Timer) -> Result<(), Error> {
    outgoing(timer).check()?;
    limits::check_time("at", timer.at)?;
    if timer.is_task && (timer.to_kind != sender.kind || timer.to_key != sender.key) {
        return Err(Error::InvalidField("task: it can belong only to its own object".to_owned()));
    }
    match timer.keep_output_ms {
        Some(_) if !timer.is_task => Err(Error::InvalidField("keep_output_ms: only a task has an output".to_owned())),
        Some(ms) => limits::check_keep_output(ms),
        None => Ok(()),
    }
}

fn outgoing(timer: &Timer) -> Outgoing {
    let Timer { to_kind, to_key, method, is_task, args, at, name, .. } = timer.clone();
    Outgoing {
        kind: to_kind,
        key: to_key,
        method,
        args,
        at: Some(at),
        name,
        trace: None,
        spare: false,
        task: is_task,
        id: None,
    }
}

/// Adds to `effects` the `timers` of an imported object. They get new ids, and its tasks begin again.
pub fn add_timers(effects: &mut Effects, timers: &[Timer]) -> Result<(), Error> {
    let mut named_outputs = Vec::new();
    for timer in timers {
        let id = TaskId(random_id());
        effects.sends.push(Outgoing { id: Some(id), ..outgoing(timer) }.stored(timer.at));

        if let Some(keep_ms) = timer.keep_output_ms {
            NewOutput { id, task: Some(timer.method.clone()), name: timer.name.clone(), keep_ms }.add_to(effects)?;
            named_outputs.extend(timer.name.as_deref().map(|name| (name, id.0)));
        }
    }
    effects.entries.extend(outputs::naming(named_outputs));
    Ok(())
}

/// Adds to `effects` the last numbers of an imported object's `logs`, and its `entries`. It also removes the staged
/// `texts`, which the object must not keep.
pub fn add_entries(effects: &mut Effects, logs: &Logs, entries: Vec<Entry>, texts: Vec<Entry>) {
    let mut changes = BTreeMap::<Collection, BTreeMap<Place, _>>::new();
    for name in logs.keys() {
        changes.entry(Collection { is_log: true, name: name.clone() }).or_default();
    }
    for entry in entries {
        changes.entry(entry.collection()).or_default().insert(entry.place, Some(entry.value));
    }
    for text in texts {
        changes.entry(text.collection()).or_default().insert(text.place, None);
    }

    for (of, changes) in changes {
        let last = if of.is_log { logs.get(&of.name).copied().unwrap_or_default() } else { 0 };
        effects.entries.push(EntryChanges { of, last, changes });
    }
}

fn unavailable(error: StoreError) -> Error {
    Error::StoreUnavailable(format!("the parts of an import: {error}"))
}

/// None of these methods makes more than one attempt, and each may be repeated.
impl Storage {
    /// What a load gives for an object that is not stored. A commit that begins on it is refused if the object is stored.
    pub fn absent_row(self: &Arc<Self>, lease: &Lease) -> Row {
        let stamp = Stamp::of(&Row::default(), self.shard(lease).generation());
        Row { stamp: Some(stamp), ..Row::default() }
    }

    /// Stores `entries` as the part `number` of `stage`, in the partition of the shard that `lease` is for.
    pub async fn stage(&self, lease: &Lease, stage: Stage, number: u32, entries: &[Entry]) -> Result<(), Error> {
        match self.partition(lease.shard()).store.stage(&self.namespace, stage, number, entries).await {
            Err(StoreError::Invalid(why)) => Err(Error::InvalidState(format!("the database refuses entries: {why}"))),
            stored => stored.map_err(unavailable),
        }
    }

    /// Reads what `stage` has got.
    pub async fn staged(&self, lease: &Lease, stage: Stage) -> Result<Staged, Error> {
        self.partition(lease.shard()).store.staged(&self.namespace, stage).await.map_err(unavailable)
    }
}
