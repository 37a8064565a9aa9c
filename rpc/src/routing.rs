//! The updates of the routing table that a manager streams to its watchers.
//!
//! A stream begins with a whole table, and goes on with differences. The server encodes each update once for all
//! watchers. A client applies the differences to get whole tables again.

use crate::client::unusable;
use crate::{encode, wire};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use leasehold_model::InvalidValue;
use leasehold_model::error::CallError;
use leasehold_model::membership::Routing;
use leasehold_model::routing::{Difference, Update};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The most updates that are applied in one step. Only those that have arrived already are taken.
const MAX_BATCH: usize = 1024;

/// A table, then differences. Another table may come at any time.
pub type Updates = BoxStream<'static, Result<SharedUpdate, CallError>>;

/// Whole tables, each with its *members*: the gateways and the tunnel records.
pub type Routings = BoxStream<'static, Result<Routing, CallError>>;

/// The last table that a manager knows. It is stale: a leader may have changed it since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastRouting {
    /// The table and its members.
    pub routing: Routing,
    /// How long ago a leader gave it out.
    pub age: Duration,
}

/// An update whose clones share its encoding.
#[derive(Debug, Clone)]
pub struct SharedUpdate(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    update: Update,
    /// The encoding without members, and the one with them. Each is made on first use.
    encoded: [OnceLock<wire::WatchRoutingTableResponse>; 2],
}

impl From<Update> for SharedUpdate {
    fn from(update: Update) -> Self {
        Self(Arc::new(Shared { update, encoded: Default::default() }))
    }
}

impl SharedUpdate {
    /// The update itself.
    #[must_use]
    pub fn update(&self) -> &Update {
        &self.0.update
    }

    pub(crate) fn encoded(&self, members: bool) -> wire::WatchRoutingTableResponse {
        self.0.encoded[usize::from(members)].get_or_init(|| encode::routing::update(self.update(), members)).clone()
    }
}

/// Leaves out the reports of failed executors, so that only tables and differences remain.
pub(crate) fn without_failures(updates: Updates) -> Updates {
    updates.try_filter(|it| future::ready(!matches!(it.update(), Update::Failures(_)))).boxed()
}

/// Applies `updates` and yields whole tables. Updates that arrive together yield one table.
///
/// The stream ends after its first error. A gap between revisions is an error too. Watch again to get a fresh table.
#[must_use]
pub fn tables(updates: Updates) -> Routings {
    let batches = without_failures(updates).ready_chunks(MAX_BATCH);
    let steps = stream::unfold(Some((batches, None)), |state| async move {
        // The state is `None` after an error.
        let (mut batches, mut current) = state?;

        let batch = batches.next().await?;
        let mut received = Vec::new();
        let mut stream_error = None;
        for update in batch {
            match update {
                Ok(update) => received.push(update),
                Err(error) => {
                    stream_error = Some(error);
                    break;
                }
            }
        }

        // The updates before an error still yield their table.
        let applied = apply(&mut current, &received).map_err(|invalid| unusable(invalid.within("difference")));
        let table = if applied.is_ok() && !received.is_empty() { current.clone() } else { None };
        let error = applied.err().or(stream_error);
        let state = if error.is_none() { Some((batches, current)) } else { None };
        Some((stream::iter([table.map(Ok), error.map(Err)]), state))
    });
    steps.flatten().filter_map(future::ready).boxed()
}

/// Applies `updates` to `current`. Differences in a row are merged first, so that only one new table is built.
fn apply(current: &mut Option<Routing>, updates: &[SharedUpdate]) -> Result<(), InvalidValue> {
    let mut sum: Option<Difference> = None;
    for update in updates {
        match (update.update(), &mut sum) {
            (Update::Table(table), _) => {
                *current = Some(table.clone());
                sum = None;
            }
            (Update::Difference(next), Some(sum)) => sum.append(next)?,
            (Update::Difference(first), None) => sum = Some(first.clone()),
            (Update::Failures(_), _) => {}
        }
    }

    if let Some(sum) = sum {
        let no_table = || InvalidValue::new("base_revision", sum.base.0, "a table before the first difference");
        *current = Some(sum.apply(current.as_ref().ok_or_else(no_table)?)?);
    }
    Ok(())
}
