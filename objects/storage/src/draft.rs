//! Collects what turns do beside changing their state, and checks it before it is committed.

use crate::error::too_large;
use crate::limits::{self, MAX_BACKLOG, MAX_DRAFT_BYTES, MAX_ENTRY_CHANGES, MAX_SENDS, MAX_SPARE_BACKLOG};
use crate::{Error, ObjectId};
use leasehold_persistence::objects::effects::{CallOutcome, Effects, Expiry};
use leasehold_persistence::objects::entries::EntryChanges;
use leasehold_persistence::objects::messages::NewMessage;
use leasehold_persistence::objects::outputs::{self, Offset, OutputStatus};
use leasehold_persistence::objects::tasks::METHOD_PREFIX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The id of a task. It is serialized as text, because a JavaScript number cannot hold 64 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TaskId(pub i64);

impl TryFrom<String> for TaskId {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        let invalid = || Error::InvalidField("id: expected the id of a task".to_owned());
        text.parse().ok().filter(|id| *id > 0).map(Self).ok_or_else(invalid)
    }
}

impl From<TaskId> for String {
    fn from(id: TaskId) -> Self {
        id.0.to_string()
    }
}

/// The output of a task that a turn starts.
#[derive(Debug, Clone, Deserialize)]
pub struct NewOutput {
    /// The task's id.
    pub id: TaskId,
    /// The name of its definition. A client may leave it out.
    pub task: Option<Arc<str>>,
    /// The name under which it is started.
    pub name: Option<Arc<str>>,
    /// How long it is kept after the task's end.
    pub keep_ms: i64,
}

impl NewOutput {
    /// Adds the writes that create the output: its status, and its first entry.
    pub(crate) fn add_to(&self, effects: &mut Effects) -> Result<(), Error> {
        limits::check_keep_output(self.keep_ms)?;
        if let Some(task) = &self.task {
            limits::check_name("task", task)?;
        }
        if let Some(name) = &self.name {
            limits::check_text("name", name, limits::MAX_TIMER_NAME_BYTES)?;
        }

        let TaskId(task) = self.id;
        let status = OutputStatus::open(self.name.clone(), self.keep_ms);
        let expiry = Expiry::After(status.first_check_ms());
        effects.outcomes.push(CallOutcome { id: outputs::status_id(task), outcome: status.text(), expiry });
        effects.entries.push(Offset { attempt: 1, number: 0 }.append(task, self.task.as_deref(), &[]));
        Ok(())
    }
}

/// A message, a timer or a task, as a turn sends it.
#[derive(Debug, Clone, Deserialize)]
pub struct Outgoing {
    /// The receiver's kind.
    pub kind: Arc<str>,
    /// The receiver's key.
    pub key: Arc<str>,
    /// The method to run.
    pub method: Arc<str>,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// The time of a timer, in Unix milliseconds.
    pub at: Option<i64>,
    /// The name of a timer.
    pub name: Option<Arc<str>>,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
    /// Whether a message or a timer began the sending turn. If so, the higher limit `MAX_SPARE_BACKLOG` applies to the
    /// number of messages that wait for this receiver.
    #[serde(default)]
    pub spare: bool,
    /// Whether `method` names a task of the sender. A task is stored as a timer, also if it has no time.
    #[serde(default)]
    pub task: bool,
    /// The id of a task, if its turn has already chosen one.
    pub id: Option<TaskId>,
}

impl Outgoing {
    /// # Errors
    /// Which of its fields is wrong.
    pub fn check(&self) -> Result<(), Error> {
        limits::check_call(&self.receiver(), &self.method, &self.args, self.trace.as_deref())?;
        match (&self.name, self.task || self.at.is_some()) {
            (Some(_), false) => Err(Error::InvalidField("name: only a timer has one; give it a time".to_owned())),
            (Some(name), true) => limits::check_text("name", name, limits::MAX_TIMER_NAME_BYTES),
            (None, _) => Ok(()),
        }
    }

    fn receiver(&self) -> ObjectId {
        ObjectId { kind: self.kind.clone(), key: self.key.clone() }
    }

    pub(crate) fn stored(self, now_ms: i64) -> NewMessage {
        let to = self.receiver();
        let Self { method, args, at, name, trace, spare, task, id, .. } = self;
        let method = if task { format!("{METHOD_PREFIX}{method}").into() } else { method };
        let due = at.unwrap_or(now_ms);
        let max_backlog = if spare { MAX_SPARE_BACKLOG } else { MAX_BACKLOG };
        let id = id.map_or_else(random_id, |it| it.0);
        NewMessage { id, to, method, args, due, is_timer: task || at.is_some(), name, trace, max_backlog }
    }
}

/// What one turn gives the user's tables: the text of the rows, by the declared name of their table.
pub type RowStep = BTreeMap<Arc<str>, Arc<str>>;

/// The entries, messages, timers, tasks and rows of the turns that share one commit.
#[derive(Debug, Clone, Default)]
pub struct Draft {
    /// The changed entries, with one element for each log or map.
    pub entries: Vec<EntryChanges>,
    /// The messages, timers and tasks, in the order of sending.
    pub sends: Vec<Outgoing>,
    /// The names of the timers that are cancelled.
    pub cancels: Vec<Arc<str>>,
    /// The outputs of new tasks, in order. That includes tasks which a later turn of this commit has cancelled.
    pub outputs: Vec<NewOutput>,
    /// The rows for the user's tables, with one step for each turn that has any. They are no effects, so
    /// [`into_effects`](Self::into_effects) leaves them out.
    pub rows: Vec<RowStep>,
}

impl Draft {
    /// Whether it stores nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
            && self.sends.is_empty()
            && self.cancels.is_empty()
            && self.outputs.is_empty()
            && self.rows.is_empty()
    }

    /// Checks the draft, and turns it into the effects of a commit. Its messages get their ids here.
    ///
    /// # Errors
    /// A field is wrong, or a limit is exceeded.
    pub fn into_effects(self, now_ms: i64) -> Result<Effects, Error> {
        self.check_names()?;
        self.check_amounts().map_err(Error::InvalidState)?;

        let sends = self.sends.into_iter().map(|send| send.stored(now_ms)).collect();
        let mut effects =
            Effects { receipt: random_id(), entries: self.entries, sends, cancels: self.cancels, ..Effects::default() };

        for output in &self.outputs {
            output.add_to(&mut effects)?;
        }
        let named_tasks = self.outputs.iter().filter_map(|it| Some((it.name.as_deref()?, it.id.0)));
        effects.entries.extend(outputs::naming(named_tasks));
        Ok(effects)
    }

    fn check_names(&self) -> Result<(), Error> {
        let twice = |field: &str, name: &str| Err(Error::InvalidField(format!("{field}: {name:?} is there twice")));
        self.sends.iter().try_for_each(Outgoing::check)?;
        self.cancels.iter().try_for_each(|name| limits::check_text("name", name, limits::MAX_TIMER_NAME_BYTES))?;

        let mut collections = HashSet::new();
        for changes in &self.entries {
            if !collections.insert(&changes.of) {
                return twice("entries", &changes.of.name);
            }
        }

        let mut timers = HashSet::new();
        for name in self.only_cancelled().chain(self.names()) {
            if !timers.insert(name) {
                return twice("name", name);
            }
        }
        Ok(())
    }

    /// The names of the timers that are set.
    fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.sends.iter().filter_map(|it| it.name.as_ref())
    }

    /// The names of the timers that are cancelled and not set again.
    fn only_cancelled(&self) -> impl Iterator<Item = &Arc<str>> {
        let mut set_again: HashSet<_> = self.names().collect();
        self.cancels.iter().filter(move |name| !set_again.remove(name))
    }

    fn check_amounts(&self) -> Result<(), String> {
        let changes = self.entries.iter().map(|it| it.changes.len()).sum::<usize>() + 2 * self.outputs.len();
        let sends = self.sends.len() + self.only_cancelled().count();
        if changes > MAX_ENTRY_CHANGES {
            return Err(too_large(format!("entries: a turn changes {changes}; the limit is {MAX_ENTRY_CHANGES}")));
        }
        if sends > MAX_SENDS {
            return Err(too_large(format!("sends: a turn has {sends} sends and cancels; the limit is {MAX_SENDS}")));
        }

        let args: usize = self.sends.iter().map(|it| it.args.len()).sum();
        let bytes = args + self.entries.iter().map(EntryChanges::bytes).sum::<usize>();
        limits::check_size("the entries and arguments of a turn", bytes, MAX_DRAFT_BYTES)
    }
}

/// A random number from 1 to `i64::MAX`.
#[must_use]
pub fn random_id() -> i64 {
    rand::random_range(1..=i64::MAX)
}
