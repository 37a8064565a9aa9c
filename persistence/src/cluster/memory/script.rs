//! The faults that tests can inject into the calls of a store in memory.

use super::Snapshot;
use crate::cluster::{Error, Transaction};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

/// A kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    /// [`crate::StateStore::load`]
    Load,
    /// [`crate::StateStore::commit`]
    Commit,
    /// [`crate::StateStore::outcome`]
    Outcome,
    /// [`crate::StateStore::confirm_leadership`]
    Confirm,
    /// [`crate::StateStore::compact`]
    Compact,
}

impl Op {
    /// The error for a call of this kind that got no answer. Only a commit has an unknown outcome.
    pub(super) fn unknown(self, why: String) -> Error {
        match self {
            Self::Commit => Error::Unknown(why),
            Self::Load | Self::Outcome | Self::Confirm | Self::Compact => Error::Unavailable(why),
        }
    }
}

/// A fault of one call. A call can have several faults. Those that change the store are applied in the order of the
/// list. The order of the others does not matter.
#[derive(Debug, Clone)]
pub enum Fault {
    /// The call waits this long, on tokio's clock, before it is applied.
    DelayBefore(Duration),
    /// The call is applied, and its answer is delayed this long on tokio's clock.
    DelayAfter(Duration),
    /// The call is refused with [`Error::Unavailable`], and nothing is applied.
    Refuse(String),
    /// The call never arrives. A commit fails with [`Error::Unknown`], and any other call with [`Error::Unavailable`].
    LoseRequest,
    /// The call is applied, but fails as with [`Fault::LoseRequest`].
    LoseAnswer,
    /// Just before the call, a writer that ignores the ownership raises the store's revision by one.
    ForeignWrite,
    /// Just before the call, the store is wiped.
    Wipe,
    /// Just before the call, a backup is restored.
    Restore(Snapshot),
    /// Just before the call, another process takes the store over.
    Depose,
}

/// A call that is about to be applied.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// What is called.
    pub op: Op,
    /// How many calls of that kind there were before, over all handles.
    pub number: u64,
    /// Which handle calls, from 1.
    pub handle: u64,
    /// What is to be written.
    pub write: Option<&'a Transaction>,
}

type Choose = Box<dyn FnMut(&Call<'_>) -> Vec<Fault> + Send>;

#[derive(Default)]
pub(super) struct Script {
    queued: BTreeMap<Op, VecDeque<Vec<Fault>>>,
    choose: Option<Choose>,
    calls: BTreeMap<Op, u64>,
}

impl fmt::Debug for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Script").field("queued", &self.queued).field("calls", &self.calls).finish_non_exhaustive()
    }
}

/// What will happen to one call.
#[derive(Debug, Default)]
pub(super) struct CallPlan {
    /// The delay before the call is applied.
    pub before: Duration,
    /// The delay of its answer.
    pub after: Duration,
    /// The faults that change the store just before the call.
    pub events: Vec<Fault>,
    pub refuse: Option<String>,
    pub lose_request: bool,
    pub lose_answer: bool,
}

impl CallPlan {
    pub const fn takes_time(&self) -> bool {
        !self.before.is_zero() || !self.after.is_zero()
    }

    fn from_faults(faults: Vec<Fault>) -> Self {
        let mut plan = Self::default();
        for fault in faults {
            match fault {
                Fault::DelayBefore(span) => plan.before += span,
                Fault::DelayAfter(span) => plan.after += span,
                Fault::Refuse(why) => plan.refuse = Some(why),
                Fault::LoseRequest => plan.lose_request = true,
                Fault::LoseAnswer => plan.lose_answer = true,
                Fault::ForeignWrite | Fault::Wipe | Fault::Restore(_) | Fault::Depose => plan.events.push(fault),
            }
        }
        plan
    }
}

impl Script {
    pub fn queue(&mut self, op: Op, faults: Vec<Fault>) {
        self.queued.entry(op).or_default().push_back(faults);
    }

    pub fn choose(&mut self, choose: Choose) {
        self.choose = Some(choose);
    }

    pub fn clear(&mut self) {
        self.queued.clear();
        self.choose = None;
    }

    /// Counts a call and picks its faults: the next queued ones, or else those that `choose` returns.
    pub fn plan_call(&mut self, op: Op, handle: u64, write: Option<&Transaction>) -> CallPlan {
        let calls = self.calls.entry(op).or_default();
        let call = Call { op, number: *calls, handle, write };
        *calls += 1;
        let queued = self.queued.get_mut(&op).and_then(VecDeque::pop_front);
        let faults = queued.or_else(|| self.choose.as_mut().map(|choose| choose(&call)));
        CallPlan::from_faults(faults.unwrap_or_default())
    }
}
