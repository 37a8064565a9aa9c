//! Decides whether another turn's change makes a model without `reload` stale (N3).
//!
//! A *part* is an object's state, or one of its logs or maps. The instance learns which parts its model shows by watching
//! its load and its saves. A part is *foreign* once another turn has changed it, and no save may then write it.

use leasehold_objects_storage::entries::Collection;
use std::collections::BTreeSet;
use std::fmt;

/// The most parts that an instance remembers, of its own and of other turns.
pub(crate) const MAX_PARTS: usize = 256;

/// Something of an object that a turn can change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    State,
    Entries(Collection),
}

/// What some turns have changed.
#[derive(Default)]
pub(crate) struct Changed {
    pub parts: BTreeSet<Part>,
    /// The logs and maps among them that a turn has changed without publishing an event.
    pub unpublished: BTreeSet<Part>,
}

impl Changed {
    pub(super) fn add(&mut self, later: &Self) {
        self.parts.extend(later.parts.iter().cloned());
        self.unpublished.extend(later.unpublished.iter().cloned());
    }
}

/// Why a model is stale.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Conflict {
    Written(Part),
    Loaded(Part),
    TooManyParts,
}

pub(super) enum Verdict {
    GoOn,
    /// Only a save can show whether the model writes the state.
    Probe,
    Obsolete(Conflict),
}

#[derive(Default)]
pub(super) struct Parts {
    /// The logs and maps that `load` has opened.
    loaded: BTreeSet<Part>,
    /// What the saves have written.
    written: BTreeSet<Part>,
    foreign: BTreeSet<Part>,
    /// Whether the model has an `event` handler, which can keep it current.
    has_event: bool,
    has_stopped_probing: bool,
    /// Why the model is obsolete, if it is.
    conflict: Option<Conflict>,
}

impl Parts {
    pub fn new(opened: BTreeSet<Collection>, has_event: bool) -> Self {
        Self { loaded: opened.into_iter().map(Part::Entries).collect(), has_event, ..Self::default() }
    }

    pub fn changed_by_others(&mut self, changed: Changed) -> Verdict {
        self.foreign.extend(changed.parts.iter().cloned());
        let unheard = if self.has_event { &changed.unpublished } else { &changed.parts };

        let conflict = if let Some(part) = changed.parts.intersection(&self.written).next() {
            Conflict::Written(part.clone())
        } else if let Some(part) = unheard.intersection(&self.loaded).next() {
            Conflict::Loaded(part.clone())
        } else if self.foreign.len() > MAX_PARTS {
            Conflict::TooManyParts
        } else if changed.parts.contains(&Part::State) && !self.has_stopped_probing {
            return Verdict::Probe;
        } else {
            return Verdict::GoOn;
        };

        self.conflict = Some(conflict.clone());
        Verdict::Obsolete(conflict)
    }

    /// A probe has written something. Such a save might cause itself, as through a task whose end changes the state.
    pub const fn stop_probing(&mut self) {
        self.has_stopped_probing = true;
    }

    /// Fails if a save must not delete the object. An obsolete model would erase a change that it has not seen.
    pub fn check_delete(&self) -> Result<(), Conflict> {
        self.conflict.clone().map_or(Ok(()), Err)
    }

    /// Fails if the save must not be committed.
    pub fn written_by_save(&mut self, written: BTreeSet<Part>) -> Result<(), Conflict> {
        if let Some(part) = written.intersection(&self.foreign).next() {
            return Err(Conflict::Written(part.clone()));
        }

        // A part that is forgotten here is still protected: the save that writes it again finds it in `foreign`.
        if self.written.len() > MAX_PARTS {
            self.written.retain(|part| *part == Part::State);
        }
        self.written.extend(written);
        Ok(())
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State => f.write_str("the state"),
            Self::Entries(Collection { is_log: true, name }) => write!(f, "the log {name}"),
            Self::Entries(Collection { is_log: false, name }) => write!(f, "the map {name}"),
        }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Written(part) => write!(f, "another turn has changed {part}, which `save` writes"),
            Self::Loaded(part) => write!(f, "another turn has changed {part}, which `load` has opened"),
            Self::TooManyParts => write!(f, "other turns have changed more than {MAX_PARTS} logs and maps"),
        }
    }
}
